"""Tests of deletes on a simulated cluster: nothing comes back, and tombstones are purged."""

from random import Random
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.record import RETRIED_MS
from dynamo.kernel.repair.purge_rounds import PurgeRounds
from dynamo.kernel.storage.records import tombstone_index
from dynamo.kernel.storage.records.record_rows import decode_stored
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.standing import Standing
from sim.world.world import World
from tests.support.cluster import Body
from tests.support.messages import decode_ops
from tests.support.random_seeds import make_seeds
from tests.support.simulated import delete, finish, make_bucket, put, read, stall, start_world

SETTINGS: dict[str, Any] = {"cluster": {"partitions": 64}, "repair": {"interval": 60}}


def started(seed: int, size: int = 4) -> World:
    world = start_world(seed, size, **SETTINGS)
    make_bucket(world)
    return world


def records(world: World) -> dict[str, int]:
    """Return the number of rows on each disk, own records and copies for others."""
    return {
        name: sum(1 for table in ("records", "held") for _ in host.drive.view().scan(table, b""))
        for name, host in world.hosts.items()
    }


def tombstones(world: World) -> int:
    return sum(tombstone_index.count_tombstones(host.drive.view()) for host in world.hosts.values())


def alive(world: World) -> set[bytes]:
    """Return the rows, one for each key, that have a live version on any disk."""
    found = set()
    for host in world.hosts.values():
        for table in ("records", "held"):
            for row, data in host.drive.view().scan(table, b""):
                if decode_stored(table, row, data).record.siblings():
                    found.add(row)
    return found


def purge(world: World, seconds: float) -> None:
    """Let time pass until no tombstone is left, but not more than so many seconds."""
    deadline = world.schedule.now + seconds
    while tombstones(world):
        assert world.schedule.now < deadline
        world.run_for(5)


def seen(world: World, name: str, key: str) -> set[tuple[str, int]]:
    """Return the dots of the versions that a node shows of a key."""
    found = finish(world, world.node(name).coordinator.get("b", key, options=RequestOptions()))
    return {(version.actor, version.counter) for version in found.record.versions}


@pytest.mark.long
def test_tombstones_stay_until_a_member_that_was_down_is_back() -> None:
    """The member still has the thousand deleted files, and would bring them back.

    Once it is back, everything is purged.
    """
    world = started(11)
    keys = [f"k{i}" for i in range(1000)]
    for i, key in enumerate(keys):
        put(world, f"n{i % 4 + 1}", key, key.encode())
    world.run_for(3)
    world.cut_power("n4")
    world.run_for(30)
    for i, key in enumerate(keys):
        delete(world, f"n{i % 3 + 1}", key)
    world.run_for(3600)
    assert sum(world.node(name).tombstone_responder.purged_count for name in world.running()) == 0
    why = "n4 must be up, because all members have to agree"
    assert world.node("n1").background.tombstone_collector.wait_reason == why
    assert len(alive(world)) > 500, "what n4 holds is old"
    world.start("n4")
    world.run_for(120)
    assert not alive(world)
    assert all(not read(world, name, key) for name in world.names for key in keys[::97])
    world.run_for(600)
    assert tombstones(world) == 0
    assert set(records(world).values()) == {0}


def eavesdrop(world: World, name: str, sent: list[tuple[str, bytes]]) -> None:
    """Copy every batch with merges that a node sends to `sent`, with the name of the receiver."""
    for known in world.node(name).view.peers.by_name.values():
        link = known.replica.link

        def ask(
            method, path, body=b"", *more, to=known.member.name, onwards=link.request, **options
        ):
            if path == "/peer/ops" and any(
                isinstance(o, peer_messages.Merge) for o in decode_ops(body)
            ):
                sent.append((to, body))
            return onwards(method, path, body, *more, **options)

        link.request = ask


def send(world: World, name: str, to: str, body: bytes) -> None:
    """Deliver a batch a second time."""
    link = world.node(name).view.replica(to).link
    finish(world, type(link).request(link, "POST", "/peer/ops", body, 5.0))


def reaped(world: World, key: str) -> list[tuple[str, bytes]]:
    """Return the merges by which `n1` wrote a key whose tombstone has been purged since."""
    sent: list[tuple[str, bytes]] = []
    eavesdrop(world, "n1", sent)
    put(world, "n1", key, b"old")
    world.run_for(1)
    old = list(sent)
    assert old
    delete(world, "n1", key)
    world.run_for(30)
    assert tombstones(world) == 0
    assert not any(records(world).values())
    return old


@pytest.fixture
def without_generations(monkeypatch) -> None:
    """Leave late messages to the fences, as in a cluster with a release before 0.7.0."""
    monkeypatch.setattr(Standing, "is_behind", lambda self, other: False)


@pytest.mark.usefixtures("without_generations")
def test_a_late_message_does_not_resurrect_a_purged_file() -> None:
    """It was in the network until the key was deleted and its tombstone purged."""
    world = started(3, 3)
    for to, body in reaped(world, "k"):
        send(world, "n1", to, body)
    assert not alive(world)
    assert (
        sum(world.node(name).tombstone_responder.fences.refused_count for name in world.names) > 0
    )
    put(world, "n1", "k", b"new")
    world.run_for(1)
    assert read(world, "n3", "k") == {b"new"}


@pytest.mark.usefixtures("without_generations")
def test_a_late_message_from_before_a_restart_does_not_resurrect_a_purged_file() -> None:
    world = started(4, 3)
    sent: list[tuple[str, bytes]] = []
    eavesdrop(world, "n1", sent)
    put(world, "n1", "k", b"old")
    world.run_for(1)
    world.kill("n1")
    world.start("n1")
    world.run_for(10)
    delete(world, "n2", "k")
    world.run_for(30)
    assert tombstones(world) == 0
    assert sent
    for to, body in sent:
        send(world, "n1", to, body)
    assert not alive(world)


def replay_without_fences() -> World:
    world = started(3, 3)
    sent = reaped(world, "k")
    for name in world.names:
        world.node(name).tombstone_responder.fences.by_name.clear()
    for to, body in sent:
        send(world, "n1", to, body)
    return world


@pytest.mark.usefixtures("without_generations")
def test_without_fences_a_late_message_would_bring_back_a_purged_file() -> None:
    assert alive(replay_without_fences())


def test_a_late_message_is_also_rejected_for_its_generation() -> None:
    assert not alive(replay_without_fences())


def test_a_node_that_was_paused_does_not_resurrect_deleted_files() -> None:
    """The writes of these files are still in its sockets when it goes on.

    So the tombstones have to wait for it.
    """
    world = started(5)
    keys = [f"k{i}" for i in range(30)]
    world.hosts["n4"].machine.pause()
    for i, key in enumerate(keys):
        put(world, f"n{i % 3 + 1}", key, key.encode())
    for key in keys:
        delete(world, "n1", key)
    world.run_for(120)
    assert sum(world.node(name).tombstone_responder.purged_count for name in world.names[:3]) == 0
    world.hosts["n4"].machine.resume()
    purge(world, 300)
    assert not alive(world)
    assert set(records(world).values()) == {0}


@pytest.mark.parametrize(
    "step", [0.0005, 0.003, *(pytest.param(s, marks=pytest.mark.long) for s in (0.0015, 0.02))]
)
def test_a_power_cut_during_a_purge_brings_nothing_back(step: float) -> None:
    """Some owners have purged the tombstones and others have not. In the end all have."""
    world = started(6, 3)
    keys = [f"k{i}" for i in range(20)]
    for key in keys:
        put(world, "n1", key, key.encode())
    for key in keys:
        delete(world, "n2", key)
    buried = [world.node(name).tombstone_responder for name in world.names]
    assert world.schedule.run_while(
        lambda: not any(keeper.purged_count for keeper in buried), world.schedule.now + 60
    )
    world.run_for(step)
    world.cut_power("n2")
    world.run_for(20)
    world.start("n2")
    purge(world, 150)
    assert not alive(world)


@pytest.mark.long
@pytest.mark.parametrize("seed", make_seeds(range(8), 1, in_ci=1))
def test_deleted_versions_never_come_back_under_random_faults(seed: int) -> None:
    """Writes, deletes, crashes, pauses and stalled links come in any order."""
    world = started(100 + seed)
    rng = Random(seed)
    gone: set[tuple[str, str, int]] = set()
    for number in range(120):
        fault(world, rng)
        up = [n for n in world.running() if not world.hosts[n].machine.paused]
        work = change(world, rng.choice(up), f"k{rng.randrange(8)}", number, gone)
        Deferred.fromCoroutine(work).addErrback(lambda failure: failure.trap(DynamoError))
        world.run_for(rng.choice([0.01, 0.1, 0.5, 3]))
    for name, host in world.hosts.items():
        if host.node is None:
            world.start(name)
        elif host.machine.paused:
            host.machine.resume()
    for path in world.network.paths(*[[h.machine.ip for h in world.hosts.values()]] * 2):
        world.network.open(path)
    # A tombstone stays as long as a client may repeat a write that it remembers.
    purge(world, RETRIED_MS / 1000 + 400)
    for name in world.names:
        for key in [f"k{number}" for number in range(8)]:
            assert not gone & {(key, *dot) for dot in seen(world, name, key)}
    assert sum(world.node(name).tombstone_responder.purged_count for name in world.names) > 0


def fault(world: World, rng: Random) -> None:
    """Break something with a small probability, or end a fault."""
    up = [n for n in world.running() if not world.hosts[n].machine.paused]
    name = rng.choice(world.names)
    host = world.hosts[name]
    chance = rng.random()
    if host.node is None:
        if chance < 0.5:
            world.start(name)
    elif host.machine.paused:
        if chance < 0.5:
            host.machine.resume()
    elif len(up) > 3 and chance < 0.1:
        rng.choice([world.kill, world.cut_power, lambda n: host.machine.pause()])(name)
    elif chance < 0.2:
        other = world.hosts[rng.choice(world.names)].machine.ip
        stall(world, world.network.path(host.machine.ip, other), rng.uniform(0, 15))


async def change(
    world: World, name: str, key: str, number: int, gone: set[tuple[str, str, int]]
) -> None:
    """Write a key, or read it and delete the versions found."""
    coordinator = world.node(name).coordinator
    if number % 2:
        upload = Upload(body=Body(b"%d" % number), meta={})
        await coordinator.put(PutRequest("b", key, upload, context=None, options=RequestOptions()))
        return
    found = await coordinator.get("b", key, options=RequestOptions())
    context = found.record.context
    await coordinator.delete("b", key, context=context, options=RequestOptions())
    # Versions are not compared by their bodies. A write that was tried again at another
    # coordinator may have created two versions with the same body.
    gone.update((key, version.actor, version.counter) for version in found.record.versions)


@pytest.mark.long
def test_the_members_of_a_large_cluster_share_their_purge_rounds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One round settles the tombstones of all primary owners, and a second one removes them."""
    world, run, batches = start_world(1, 8, **SETTINGS), PurgeRounds.run, []

    def count_round(self: PurgeRounds, names: Any, batch: Any, *phases: Any) -> Any:
        batches.append(len(batch))
        return run(self, names, batch, *phases)

    monkeypatch.setattr(PurgeRounds, "run", count_round)
    make_bucket(world, conflicts="latest")
    for number in range(20):
        put(world, "n1", f"k{number}", b"x")
        delete(world, "n1", f"k{number}")
    purge(world, 60)
    assert batches == [20, 20]
