"""Tests of a node that lost its disk: it reports no file as missing, and recovers everything."""

from collections.abc import Coroutine
from typing import Any

import pytest
from twisted.python.failure import Failure

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.record import Record
from dynamo.kernel.rebalance import partition_pull
from dynamo.kernel.storage.records.chunk_references import count_references
from dynamo.kernel.storage.row_codec import RECORD_ROWS
from sim.world.world import World
from tests.support.cluster import body_of
from tests.support.simulated import (
    delete,
    deleting,
    finish,
    finish_all,
    make_bucket,
    put,
    putting,
    reading,
    start_world,
)
from tests.support.tasks import slow_down_pulls

VICTIM = "n2"
SMALL = 40
BIG = 3
SETTINGS: dict[str, Any] = {"cluster": {"partitions": 32}}

Bodies = dict[str, set[bytes]]
"""The bodies that a read of each key has to return."""


def world_of(seed: int, size: int = 5) -> World:
    world = start_world(seed, size, seconds=8, **SETTINGS)
    make_bucket(world, quorum="strict")
    return world


def fill(world: World) -> Bodies:
    """Store objects of all kinds on all of their owners. Return the expected bodies."""
    expected: Bodies = {}
    first: list[Coroutine[Any, Any, Any]] = []
    then: list[Coroutine[Any, Any, Any]] = []
    for i in range(SMALL):
        name = world.names[i % 5]
        key = f"k{i:03}"
        expected[key] = {b"one %d" % i}
        first.append(putting(world, name, key, b"one %d" % i, w=3))
        if i % 5 == 1:
            then.append(putting(world, name, key, b"sibling %d" % i, {}, w=3))
            expected[key].add(b"sibling %d" % i)
        if i % 5 == 2:
            then.append(putting(world, name, key, b"two %d" % i, w=3))
            expected[key] = {b"two %d" % i}
        if i % 5 == 3:
            then.append(deleting(world, name, key, w=3))
            expected[key] = set()
    for i in range(BIG):
        body = body_of(CHUNK_BYTES + i)
        first.append(putting(world, world.names[i % 5], f"big{i}", body, w=3))
        expected[f"big{i}"] = {body}
    for works in (first, then):
        failed = [result for result in finish_all(world, works) if isinstance(result, Failure)]
        assert failed == []
    world.run_for(2)
    return expected


def check_reads(
    world: World, expected: Bodies, *, may_fail: bool = False, part: int = 0, of: int = 1
) -> None:
    """Read everything, or a part of it, through every node.

    A read also repairs the record. So reading only a part leaves something to recover.
    """
    serving = [name for name in world.running() if world.node(name).view.joined]
    asked = [
        (key, name, 1 + (number + place) % 3)
        for number, key in enumerate(sorted(expected)[part::of])
        for place, name in enumerate(serving)
    ]
    told = finish_all(world, [reading(world, name, key, r=r) for key, name, r in asked])
    for (key, name, r), seen in zip(asked, told, strict=True):
        if isinstance(seen, Failure):
            # The bucket is strict. An emptied disk only counts if all other owners are up, and if
            # its node has joined again.
            assert seen.check(QuorumNotMet), (key, name, r, seen)
            assert may_fail or (r > 1 and len(serving) < 5), (key, name, r)
        else:
            assert seen == expected[key], (key, name, r)


def lose(world: World, name: str = VICTIM) -> None:
    world.kill(name)
    world.run_for(5)
    world.hosts[name].drive.wipe()
    world.start(name)


def refilling(world: World, name: str = VICTIM) -> bool:
    return world.hosts[name].node is not None and world.node(name).node_state.is_refilling


def until_whole(world: World, seconds: float = 300) -> None:
    deadline = world.schedule.now + seconds
    assert world.schedule.run_while(lambda: refilling(world), deadline), "it never ends"


def records(world: World, name: str) -> dict[bytes, Record]:
    table = world.hosts[name].drive.view().scan("records", b"")
    return {row: RECORD_ROWS["records"].decode(row, data) for row, data in table}


def check_whole(world: World, expected: Bodies) -> None:
    """Check that every record is equal on all of its owners, and that they have its chunks."""
    ring = world.node("n1").view.ring
    bucket_id = world.node("n1").buckets.get("b").bucket_id
    held = {name: records(world, name) for name in world.names}
    for key in expected:
        row = bucket_id + key.encode()
        owners = ring.owners(ring.partition(bucket_id, key.encode()), 3)
        copies = [held[name].get(row) for name in owners]
        assert copies[0] == copies[1] == copies[2], (key, owners)
        if copies[0] is None:
            assert not expected[key], "only the tombstone of what was deleted may have gone"
            continue
        for name in owners:
            picture = world.hosts[name].drive.view()
            for digest in copies[0].chunk_digests():
                assert digest in world.hosts[name].drive.chunks_durable, (key, name)
                assert count_references(picture, digest) > 0


@pytest.fixture(params=[1, pytest.param(2, marks=pytest.mark.long)])
def world(request: Any, monkeypatch: Any) -> World:
    """Five nodes that recover slowly and in small steps, so that the tests can watch them."""
    slow_down_pulls(monkeypatch, 2)
    monkeypatch.setattr(partition_pull, "ROUND_MIN", 2)
    monkeypatch.setattr(partition_pull, "ROUND_MAX", 2)
    return world_of(request.param)


def test_a_node_with_a_wiped_disk_never_reports_a_file_as_missing(world: World) -> None:
    expected = fill(world)
    lose(world)
    check_reads(world, expected, of=5)  # The recovery has not begun yet.
    assert world.schedule.run_while(lambda: not refilling(world), world.schedule.now + 5)
    lefts: list[Any] = []
    state = world.node(VICTIM).background.disk_recovery.puller.state
    while refilling(world) and len(lefts) < 4:
        lefts.append(state.version)
        check_reads(world, expected, part=1 + len(lefts), of=10)
        world.schedule.run_while(lambda: state.version == lefts[-1], world.schedule.now + 10)
    assert len(set(lefts)) > 2, "it was read in the middle of it"
    until_whole(world)
    check_reads(world, expected)
    check_whole(world, expected)


@pytest.mark.long
def test_the_time_left_of_a_disk_recovery_is_estimated(world: World) -> None:
    """The estimate is right within 50 % once a quarter of the partitions is complete.

    All places that show the progress show the same one. The recovery has a guaranteed share of the
    time.
    """
    fill(world)
    lose(world)
    while not refilling(world):
        world.run_for(0.25)
    told: list[tuple[int, float]] = []
    turns = 0
    while refilling(world):
        turns += 1
        background = world.node(VICTIM).background
        standing = background.runner.status("refill")
        if standing.left and 3 * standing.done >= standing.left:
            assert standing.guaranteed > 0
            assert standing.seconds_left is not None
            assert (
                background.disk_recovery.puller.state.progress(0.0).seconds_left
                == standing.seconds_left
            )
            told.append((turns, standing.seconds_left))
        world.run_for(0.25)
    assert len(told) > 20
    for turn, left in told:
        assert left == pytest.approx(0.25 * (turns - turn), rel=0.5, abs=3.0)


def test_listings_are_complete_while_a_node_recovers_its_disk(world: World) -> None:
    expected = fill(world)
    there = sorted(key for key, bodies in expected.items() if bodies)
    lose(world)
    for r in (1, 2, 3):
        for name in world.running():
            if not world.node(name).view.joined:
                continue
            coordinator = world.node(name).coordinator
            page = finish(
                world,
                coordinator.list(
                    "b",
                    prefix="",
                    delimiter="",
                    start_after="",
                    limit=1000,
                    options=RequestOptions(r=r),
                ),
            )
            assert [listed.key for listed in page.objects] == there, (name, r)
    assert refilling(world)


@pytest.mark.long
def test_an_interrupted_disk_recovery_continues_after_a_restart(world: World) -> None:
    expected = fill(world)
    lose(world)
    for end in (world.cut_power, world.kill, world.cut_power):
        world.run_for(2)
        assert refilling(world)
        end(VICTIM)
        world.run_for(1)
        world.start(VICTIM)
        check_reads(world, expected, may_fail=True, of=10)
    until_whole(world)
    check_reads(world, expected)
    check_whole(world, expected)
    world.kill(VICTIM)
    world.start(VICTIM)
    world.run_for(3)
    assert not refilling(world), "once is enough"


@pytest.mark.long
def test_a_disk_recovery_waits_for_an_owner_that_is_down(world: World) -> None:
    expected = fill(world)
    world.kill("n4")
    world.run_for(5)
    lose(world)
    world.run_for(1)
    for part in range(3):
        check_reads(world, expected, part=part, of=3)
        world.run_for(5)
    assert refilling(world), "what n4 has is not known yet"
    world.start("n4")
    until_whole(world)
    check_reads(world, expected)
    check_whole(world, expected)


@pytest.mark.long
def test_a_disk_recovery_ends_although_another_owner_is_killed_meanwhile(world: World) -> None:
    expected = fill(world)
    lose(world)
    world.run_for(3)
    assert refilling(world)
    world.kill("n1")
    world.run_for(5)
    check_reads(world, expected)
    world.start("n1")
    until_whole(world)
    check_reads(world, expected)
    check_whole(world, expected)


@pytest.mark.long
def test_a_write_without_context_replaces_versions_that_its_coordinator_lost(world: World) -> None:
    expected = fill(world)
    lose(world)
    world.run_for(1)
    assert refilling(world)
    for i in range(0, SMALL, 3):
        key = f"k{i:03}"
        if i % 2:
            put(world, VICTIM, key, b"new %d" % i, w=3)
            expected[key] = {b"new %d" % i}
        else:
            delete(world, VICTIM, key, w=3)
            expected[key] = set()
    assert refilling(world)
    check_reads(world, expected)
    until_whole(world)
    check_reads(world, expected)
    check_whole(world, expected)


@pytest.mark.long
def test_a_node_with_a_restored_disk_gets_everything_that_it_lost(world: World) -> None:
    put(world, "n1", "first", b"x", w=3)
    world.kill(VICTIM)
    old = world.hosts[VICTIM].drive.snapshot()
    world.start(VICTIM)
    world.run_for(5)
    expected = fill(world)
    world.kill(VICTIM)
    world.run_for(5)
    world.hosts[VICTIM].drive.roll_back(old)
    world.start(VICTIM)
    check_reads(world, expected, of=3)
    assert refilling(world)
    world.cut_power(VICTIM)
    world.start(VICTIM)
    world.run_for(3)
    assert refilling(world), "it goes on"
    check_reads(world, expected, may_fail=True, part=1, of=3)
    until_whole(world)
    check_reads(world, expected)
    check_whole(world, expected)


def test_returning_disk_gets_the_data_of_its_temporary_replacement() -> None:
    """For example, the node was started once while its disk was not mounted."""
    world = world_of(1, 3)
    drive = world.hosts[VICTIM].drive
    world.kill(VICTIM)
    old = drive.snapshot()
    drive.wipe()
    world.start(VICTIM)
    world.run_for(5)
    put(world, "n1", "k", b"new", w=3)
    world.kill(VICTIM)
    drive.roll_back(old)
    world.start(VICTIM)
    assert world.run_until(lambda: refilling(world), 0.001, 5)
    check_reads(world, {"k": {b"new"}})
    until_whole(world)
    check_whole(world, {"k": {b"new"}})


def test_the_nodes_of_a_new_cluster_recover_nothing() -> None:
    world = World(3, 5, settings=SETTINGS)
    for name in world.names:
        world.start(name)
    for _ in range(80):
        world.run_for(0.1)
        assert not any(world.node(name).node_state.is_refilling for name in world.names)
    assert all(world.node(name).view.joined for name in world.names)


@pytest.mark.long
def test_an_operator_sees_the_progress_of_a_disk_recovery(world: World) -> None:
    expected = fill(world)
    lose(world)
    world.run_for(4)
    finish(world, world.node("n1").view.refresh())
    told = {m.name: m.refill for m in world.node("n1").view.members()}
    seen = told.pop(VICTIM)
    assert seen is not None
    assert seen.partitions_left > 0
    assert seen.bytes > 0
    assert seen.bytes_per_second > 0
    assert seen.seconds_left is None or seen.seconds_left > 0
    assert set(told.values()) == {None}
    assert b"dynamo_refill_partitions_left" in b"".join(world.node(VICTIM).metrics.iter_text())
    until_whole(world)
    finish(world, world.node("n1").view.refresh())
    assert [m.refill for m in world.node("n1").view.members()] == [None] * 5
    check_whole(world, expected)
