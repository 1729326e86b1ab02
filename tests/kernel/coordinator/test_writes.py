"""Writes: the client gets W acknowledgements or a clear error, and every owner gets the record in
the end."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred

from dynamo.errors import BadRequest, NotReady, QuorumNotMet, StorageFull
from dynamo.kernel.coordinator.writes import FEW_WRITES
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.replica.transfer import NOTIFY_RETRY_S
from dynamo.kernel.wire.peer_messages import Merge, Reserve
from tests.support.cluster import TestCluster

BIG = bytes(range(256)) * 8192


def names_of(cluster: TestCluster, key: str = "k") -> tuple[str, ...]:
    return cluster.ranking(key)


def test_a_write_reaches_all_owners() -> None:
    """The client gets its answer after W of them."""
    cluster = TestCluster(3)
    written = cluster.put("n1", "k", b"hello")
    assert len(written.replicas) >= 2
    assert all(dict(clock) == dict(written.context) for clock in written.clocks.values())
    cluster.pass_time(1)
    assert {node.owned("k").siblings()[0].body for node in cluster.nodes.values()} == {b"hello"}
    assert cluster.hints() == {}


def test_a_write_is_answered_after_w_acknowledgements() -> None:
    """With W=3 the slowest of three owners decides, and with W=1 the coordinator alone (invariant
    I10)."""
    cluster = TestCluster(3)
    for name in ("n2", "n3"):
        cluster.link("n1", name).delay = 0.1
    before = cluster.clock.seconds()
    assert cluster.put("n1", "k", options={"w": 1}).replicas == ("n1",)
    assert cluster.clock.seconds() - before < 0.05
    assert len(cluster.put("n1", "k", options={"w": 3}).replicas) == 3
    assert cluster.clock.seconds() - before > 0.2


def test_a_lone_write_does_not_wait_for_the_disk_of_its_coordinator() -> None:
    """The node crashes without the version, and does not give its dot to the next one."""
    cluster = TestCluster(3, conflicts="latest")
    cluster.put("n1", "other")
    cluster.nodes["n1"].records.committer.submit = lambda *_, **__: Deferred()
    first = cluster.put("n1", "k", b"first")
    assert set(first.replicas) == {"n2", "n3"}
    assert not cluster.restart("n1").owned("k").has_history()
    assert cluster.put("n1", "k", b"second").version.id != first.version.id
    assert cluster.bodies("n2", "k") == [b"second"]


def test_a_node_with_many_writes_reserves_no_dots_for_itself() -> None:
    cluster = TestCluster(3, conflicts="latest")
    cluster.link("n1", "n2").delay = 0.01
    writes = [cluster.begin(cluster.put_later("n1", f"k{n}")) for n in range(FEW_WRITES + 3)]
    actors = [cluster.wait(write).version.actor for write in writes]
    assert [actor == "n1" for actor in actors] == [False] * FEW_WRITES + [True] * 3


def test_a_fallback_keeps_the_replica_of_a_dead_owner_with_a_hint() -> None:
    """It counts towards W."""
    cluster = TestCluster(5)
    a, b, c, d, _ = names_of(cluster)
    cluster.cut(b)
    cluster.cut(c)
    written = cluster.put(a, "k", options={"w": 3})
    assert set(written.replicas) == {a, d, names_of(cluster)[4]}
    assert cluster.nodes[d].owned("k").siblings() == ()
    assert cluster.hints() == {d: {b: 1}, names_of(cluster)[4]: {c: 1}}
    for name in (b, c):
        cluster.heal(name)
    cluster.hand_off()
    assert cluster.hints() == {}
    owners = [cluster.nodes[name].owned("k") for name in (a, b, c)]
    assert owners[0] == owners[1] == owners[2]
    assert not cluster.nodes[d].held("k").has_history()


def test_the_coordinator_keeps_the_hint_if_there_is_no_fallback() -> None:
    """This is so in a cluster of three."""
    cluster = TestCluster(3)
    cluster.put_without("n3", "n1", "k")
    assert cluster.hints() == {"n1": {"n3": 1}}
    cluster.heal("n3")
    cluster.hand_off()
    assert cluster.nodes["n3"].owned("k") == cluster.nodes["n1"].owned("k")


@pytest.mark.parametrize("fault", ["down", "hang", "deaf"])
def test_a_fallback_is_asked_as_soon_as_an_owner_does_not_respond(fault: str) -> None:
    """No node knows yet that the owner is down. The client sees no error and waits for no timeout
    (invariant I15)."""
    cluster = TestCluster(4)
    a, b, c, d = names_of(cluster)
    for name in (b, c):
        setattr(cluster.link(a, name), fault, True)
    before = cluster.clock.seconds()
    written = cluster.put(a, "k", options={"w": 2})
    assert cluster.clock.seconds() - before < 0.5
    assert set(written.replicas) == {a, d}
    cluster.pass_time(15)
    kept = {target for hints in cluster.hints().values() for target in hints}
    assert kept == {b, c}, "one by the fallback, the other by the coordinator"
    for name in (b, c):
        cluster.heal(name)
    cluster.hand_off()
    assert cluster.nodes[a].owned("k") == cluster.nodes[b].owned("k")
    assert cluster.nodes[b].owned("k") == cluster.nodes[c].owned("k")


def test_another_node_keeps_the_hint_if_a_fallback_fails() -> None:
    """Every owner has the record, or some node has a hint for it."""
    cluster = TestCluster(4)
    a, b, c, d = names_of(cluster)
    cluster.link(a, c).hang = True
    cluster.link(a, d).down = True
    cluster.put(a, "k")
    cluster.pass_time(15)
    kept = {target for hints in cluster.hints().values() for target in hints}
    assert c in kept
    cluster.heal(c)
    cluster.heal(d)
    cluster.hand_off()
    assert cluster.nodes[c].owned("k") == cluster.nodes[b].owned("k")


@pytest.mark.parametrize("arrives", [True, False])
def test_a_write_that_nobody_acknowledged_reaches_all_owners_or_none(arrives: bool) -> None:
    """Anti-entropy does not run. The links fail after an owner has given the dot."""
    cluster = TestCluster(4)
    a, b, c, entry = names_of(cluster)
    writing = cluster.begin(cluster.put_later(entry, "k", options={"quorum": "strict"}))
    cluster.schedule.run_while(
        lambda: not any(isinstance(op, Merge) for _, _, op in cluster.sent),
        cluster.schedule.now + 1,
    )
    cluster.link(entry, a).deaf = True
    for name in (b, c) if arrives else (a, b, c):
        cluster.link(entry, name).hang = True
    with pytest.raises(QuorumNotMet):
        cluster.wait(writing)
    cluster.pass_time(60)
    cluster.heal()
    cluster.pass_time(NOTIFY_RETRY_S + 10)
    cluster.hand_off()
    assert [len(cluster.nodes[name].owned("k").versions) for name in (a, b, c)] == [arrives] * 3
    assert cluster.hints() == {}


def test_the_coordinator_keeps_the_hint_if_the_fallback_lacks_the_chunks() -> None:
    cluster = TestCluster(4)
    a, b, c, d = names_of(cluster)
    cluster.link(a, c).hang = True
    cluster.put(a, "k", BIG)
    cluster.pass_time(15)
    assert cluster.hints().get(a, {}).get(c) == 1
    cluster.heal(c)
    cluster.hand_off()
    assert cluster.nodes[c].owned("k") == cluster.nodes[b].owned("k")
    assert cluster.nodes[c].chunks.stored == cluster.nodes[b].chunks.stored
    assert cluster.nodes[d].chunks.stored == {}


def test_a_write_reaches_all_owners_though_its_client_disconnects() -> None:
    """The client disconnects while the coordinator's disk is still writing."""
    cluster = TestCluster(3)
    a, b, c = names_of(cluster)
    disk: list[Callable[[], object]] = []
    node = cluster.nodes[a]

    def slow(call: Callable[[], Any]) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        disk.append(lambda: run(call).chainDeferred(done))
        return done

    run = node.committer.replace_executor(slow)
    waiting = Deferred.fromCoroutine(cluster.put_later(a, "k", b"x"))
    cluster.pass_time(0.1)
    waiting.addErrback(lambda f: f.trap(CancelledError) and None)
    waiting.cancel()
    while disk:
        disk.pop(0)()
        cluster.pass_time(0.1)
    for name in (a, b, c):
        assert cluster.nodes[name].owned("k").siblings(), name
    assert node.in_flight.has_passed(node.in_flight.advance_epoch()), (
        "no work is in progress any more"
    )


def test_a_failed_write_says_how_many_replicas_answered() -> None:
    """It fails as soon as W cannot be reached any more."""
    cluster = TestCluster(3)
    cluster.cut("n2", known=False)
    cluster.cut("n3", known=False)
    before = cluster.clock.seconds()
    with pytest.raises(QuorumNotMet) as caught:
        cluster.put("n1", "k")
    assert (caught.value.responded, caught.value.needed) == (1, 2)
    assert "n2: refused" in caught.value.reason
    assert cluster.clock.seconds() - before < 0.1


def test_a_write_without_responses_fails_after_the_timeout_of_the_request() -> None:
    cluster = TestCluster(3)
    for name in ("n2", "n3"):
        cluster.link("n1", name).hang = True
    before = cluster.clock.seconds()
    with pytest.raises(QuorumNotMet):
        cluster.put("n1", "k", options={"timeout": 1.0})
    assert 0.9 < cluster.clock.seconds() - before < 1.2


def test_a_strict_write_is_stored_by_owners_only() -> None:
    """If fewer than W owners are up, it fails before anything is stored."""
    cluster = TestCluster(5)
    a, b, c, *others = names_of(cluster)
    cluster.cut(b)
    cluster.cut(c)
    with pytest.raises(QuorumNotMet):
        cluster.put(a, "k", options={"quorum": "strict"})
    with pytest.raises(QuorumNotMet):
        cluster.put(others[0], "k", options={"quorum": "strict"})
    cluster.heal(b)
    written = cluster.put(others[0], "k", options={"quorum": "strict"})
    assert set(written.replicas) <= {a, b, c}
    cluster.pass_time(1)
    assert not any(cluster.nodes[name].held("k").has_history() for name in others)


def test_quorum_above_the_replication_factor_is_rejected_immediately() -> None:
    cluster = TestCluster(3)
    with pytest.raises(BadRequest):
        cluster.put("n1", "k", options={"n": 1, "w": 2})
    with pytest.raises(BadRequest):
        cluster.get("n1", "k", n=1, r=2)


def test_a_coordinator_that_is_no_owner_has_an_owner_reserve_a_dot() -> None:
    """The entry node keeps no copy."""
    cluster = TestCluster(5)
    *owners, entry, _ = names_of(cluster)
    written = cluster.put(entry, "k")
    assert written.coordinator == owners[0]
    assert dict(written.context) == {f"{owners[0]}~1~1~2": 1}
    cluster.pass_time(1)
    assert not cluster.nodes[entry].held("k").has_history()
    assert all(cluster.nodes[name].owned("k").siblings() for name in owners)


@pytest.mark.parametrize("fault", ["down", "hang", "deaf"])
@pytest.mark.parametrize("context", [None, {}])
def test_a_write_that_is_sent_to_a_second_owner_makes_one_version(
    fault: str, context: dict[str, int] | None
) -> None:
    """The first owner may have reserved a dot, and only its answer was lost (invariant I11)."""
    cluster = TestCluster(5)
    *owners, entry, _ = names_of(cluster)
    setattr(cluster.link(entry, owners[0]), fault, True)
    written = cluster.put(entry, "k", b"once", context=context)
    assert written.coordinator == owners[1]
    cluster.pass_time(15)
    cluster.heal(entry)
    for name in cluster.names:
        assert cluster.bodies(name, "k", r=3) == [b"once"]


def test_an_owner_that_is_stopping_is_replaced_by_the_next_one() -> None:
    """The client does not see its refusal."""
    cluster = TestCluster(5)
    *owners, entry, _ = names_of(cluster)
    cluster.link(entry, owners[0]).refuse = lambda op: NotReady("This node is stopping.")
    assert cluster.put(entry, "k").coordinator == owners[1]


def test_an_owner_without_an_actor_issues_no_dots() -> None:
    """It has just joined with an empty disk."""
    cluster = TestCluster(5)
    owner, *_, outsider = names_of(cluster)
    cluster.nodes[owner].view.joined = False
    written = cluster.put(outsider, "k")
    assert written.coordinator != owner
    assert all(version.actor for version in cluster.live(outsider, "k"))


def test_the_timestamp_of_a_write_is_the_time_of_its_request() -> None:
    """A write that takes long must not count as newer than one that was sent after it."""
    cluster = TestCluster(5)
    *owners, outsider, _ = names_of(cluster)
    for owner in owners:
        cluster.link(outsider, owner).delay = 0.9
    began = cluster.wall_ms()
    cluster.put(outsider, "k")
    (version,) = cluster.live(owners[0], "k")
    assert cluster.wall_ms() - began > 1800
    assert wall_ms_of(version.stamp) == began


def test_another_node_coordinates_a_write_if_the_disk_is_full() -> None:
    cluster = TestCluster(3)
    cluster.nodes["n1"].engine.bytes_max = 0
    written = cluster.put("n1", "k")
    assert written.coordinator in ("n2", "n3")
    assert cluster.bodies("n1", "k") == [b"x"]


def test_a_write_fails_as_storage_full_if_all_disks_are_full() -> None:
    """After a missing quorum a client may try again, but here that would not help."""
    cluster = TestCluster(3)
    for node in cluster.nodes.values():
        node.engine.bytes_max = 0
    with pytest.raises(StorageFull):
        cluster.put("n1", "k")
    with pytest.raises(StorageFull):
        cluster.put("n1", "k", BIG)


def test_a_write_fails_as_storage_full_if_full_disks_prevent_the_quorum() -> None:
    """The entry node has space and has already issued a dot, so it asks no other node for one."""
    cluster = TestCluster(3)
    for name in ("n2", "n3"):
        cluster.nodes[name].engine.bytes_max = 0
    with pytest.raises(StorageFull):
        cluster.put("n1", "k")
    assert not [op for _, _, op in cluster.sent if isinstance(op, Reserve)]


def test_a_delete_succeeds_on_full_disks() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k", bytes(1000))
    cluster.pass_time(1)
    for node in cluster.nodes.values():
        node.engine.bytes_max = 0
    cluster.delete("n1", "k")
    assert cluster.live("n2", "k") == ()


def test_concurrent_writes_through_two_coordinators_become_siblings() -> None:
    """A write with the merged context replaces both."""
    cluster = TestCluster(3)
    cluster.link("n1", "n2").hang = cluster.link("n2", "n1").hang = True
    cluster.put("n1", "k", b"one", context={})
    cluster.put("n2", "k", b"two", context={})
    cluster.heal("n1")
    cluster.pass_time(15)
    assert sorted(cluster.bodies("n3", "k")) == [b"one", b"two"]
    context = cluster.get("n3", "k").record.context
    cluster.put("n1", "k", b"three", context=context)
    assert cluster.bodies("n2", "k", r=3) == [b"three"]


def test_a_write_without_a_context_replaces_the_coordinators_versions() -> None:
    cluster = TestCluster(3)
    for n in range(5):
        cluster.put("n1", "k", b"%d" % n)
    assert cluster.bodies("n3", "k", r=3) == [b"4"]


@pytest.mark.parametrize("first", [3, 1])
def test_a_node_issues_no_dot_twice_as_owner_and_as_fallback_of_a_key(first: int) -> None:
    """With another `n` or another ring, a node may be an owner of a key once and a fallback another
    time (invariant I5)."""
    cluster = TestCluster(3)
    a, b, _ = names_of(cluster)
    ids = set()
    for n in (first, 4 - first, first):
        cluster.cut(a)
        written = cluster.put(b, "k", b"%d" % n, context={}, options={"n": n, "w": 1})
        ids.add(written.version.id)
    assert len(ids) == 3
    cluster.heal(a)
    cluster.pass_time(1)
    cluster.hand_off()
    assert len(cluster.live(a, "k", r=3)) == 3


def test_a_replica_without_the_chunks_of_a_sibling_still_gets_a_new_write() -> None:
    """It takes the record as soon as it has got the chunks."""
    cluster = TestCluster(3)
    cluster.cut("n3")
    cluster.put("n1", "k", BIG, context={})
    cluster.heal("n3")
    cluster.put("n1", "k", b"small", context={})
    cluster.pass_time(1)
    cluster.hand_off()
    assert cluster.nodes["n3"].owned("k") == cluster.nodes["n1"].owned("k")
    assert len(cluster.live("n3", "k", r=1)) == 2


def test_two_fallbacks_for_the_same_owner_count_once() -> None:
    """Otherwise the write could be acknowledged before the other owners have it, and a read that
    asks only these would not find the file."""
    cluster = TestCluster(5)
    a, b, c, _, entry = names_of(cluster)
    cluster.nodes[entry].view.believed[a] = "suspect"
    cluster.link(entry, a).down = True
    for name in (b, c):
        cluster.link(entry, name).delay = 0.05
    written = cluster.put(entry, "k", options={"w": 2})
    assert {b, c} & set(written.replicas)
