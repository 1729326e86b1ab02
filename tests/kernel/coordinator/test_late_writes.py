"""A write takes effect once, even if a node hears of it late or several times."""

from typing import Any

import pytest

from dynamo.errors import BadRequest, QuorumNotMet
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.wire.peer_messages import Merge, Reserve, ReserveReply
from tests.support.cluster import TestCluster
from tests.support.disk import record


def wake(cluster: TestCluster, name: str) -> None:
    """Wake the node, and bring it what it missed."""
    cluster.wake(name)
    cluster.hand_off()
    cluster.compare_all()


def write(cluster: TestCluster, at: str, body: bytes | None, **more: Any) -> None:
    if body is None:
        cluster.delete(at, "k", **more)
    else:
        cluster.put(at, "k", body, **more)


def after_all(cluster: TestCluster) -> list[list[bytes]]:
    """Return the bodies that each owner holds."""
    return [
        [version.body for version in cluster.nodes[name].owned("k").siblings()]
        for name in cluster.ranking("k")[:3]
    ]


@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
@pytest.mark.parametrize("last", [b"new", None], ids=["replaced", "deleted"])
@pytest.mark.parametrize("late", [b"old", None], ids=["put", "delete"])
@pytest.mark.parametrize("entry", [1, 4], ids=["owner", "outsider"])
def test_an_old_write_that_reaches_an_owner_late_does_not_undo_a_newer_one(
    entry: int, late: bytes | None, last: bytes | None, conflicts: str
) -> None:
    cluster = TestCluster(5, conflicts=conflicts)
    ranking = cluster.ranking("k")
    cluster.put(ranking[1], "k", b"first")
    cluster.put_to_sleep(ranking[0])
    write(cluster, ranking[entry], late)
    write(cluster, ranking[entry], last)
    wake(cluster, ranking[0])
    assert after_all(cluster) == [[] if last is None else [last]] * 3


@pytest.mark.parametrize("quorum", ["sloppy", "strict"])
@pytest.mark.parametrize("last", [b"new", None], ids=["replaced", "deleted"])
@pytest.mark.parametrize("through", [0, 4], ids=["owner", "outsider"])
def test_a_write_through_an_owner_that_missed_the_last_one_replaces_it(
    through: int, last: bytes | None, quorum: str
) -> None:
    """The client sends no context, so it means whatever version there is."""
    cluster = TestCluster(5, quorum=quorum)
    ranking = cluster.ranking("k")
    cluster.cut(ranking[0])
    cluster.put(ranking[1], "k", b"old")
    cluster.heal(ranking[0])
    assert cluster.nodes[ranking[0]].owned("k") == EMPTY
    write(cluster, ranking[through], last)
    cluster.hand_off()
    cluster.compare_all()
    assert after_all(cluster) == [[] if last is None else [last]] * 3


def test_a_delete_succeeds_with_a_sloppy_quorum_if_too_few_nodes_can_be_read() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.cut("n2")
    cluster.cut("n3")
    cluster.delete("n1", "k", options={"w": 1})
    assert cluster.nodes["n1"].owned("k").is_tombstone()


def test_a_paused_owner_does_not_block_a_write() -> None:
    cluster = TestCluster(5)
    first, *_, outsider = cluster.ranking("k")
    cluster.put_to_sleep(first)
    before = cluster.clock.seconds()
    cluster.put(outsider, "k")
    assert cluster.clock.seconds() - before < 0.5


def test_a_dot_that_is_reserved_late_changes_nothing() -> None:
    """The write may already be complete, or it may never have been made."""
    cluster = TestCluster(5)
    first, second, *_, outsider = cluster.ranking("k")
    written = cluster.put(outsider, "k", b"1")
    bucket_id = cluster.nodes[first].buckets.get("b").bucket_id
    before = [cluster.nodes[name].owned("k") for name in (first, second)]
    for id_ in (written.version.write, b"another"):
        for name in (first, second):
            reply = cluster.nodes[outsider].view.replica(name)
            cluster.wait(reply.call(Reserve(bucket_id, b"k", id_, None)))
    assert [cluster.nodes[name].owned("k") for name in (first, second)] == before
    cluster.put(outsider, "k", b"2", context=written.context)
    assert cluster.bodies(second, "k") == [b"2"]


def test_a_reserved_dot_is_not_given_out_again_after_a_crash() -> None:
    """The owner crashes while the write with its dot is still on the way from the entry node."""
    cluster = TestCluster(5)
    first, *_, outsider = cluster.ranking("k")
    bucket_id = cluster.nodes[first].buckets.get("b").bucket_id
    dots = set()
    for id_ in (b"1", b"2"):
        asked = cluster.nodes[outsider].view.replica(first)
        reply = cluster.wait(asked.call(Reserve(bucket_id, b"k", id_, {})))
        assert isinstance(reply, ReserveReply)
        dots.add((reply.actor, reply.counter))
        cluster.restart(first)
    assert len(dots) == 2


@pytest.mark.parametrize("entry", [0, 4], ids=["owner", "outsider"])
@pytest.mark.parametrize("body", [b"late", None], ids=["put", "delete"])
@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
def test_a_write_is_not_made_if_its_client_disconnected(
    entry: int, body: bytes | None, conflicts: str
) -> None:
    """The request has waited in the socket of a paused node, and the client has written through
    another node since."""
    cluster = TestCluster(5, conflicts=conflicts)
    ranking = cluster.ranking("k")
    cluster.put(ranking[1], "k", b"new")
    with pytest.raises(BadRequest, match="nothing was changed") as caught:
        write(cluster, ranking[entry], body, client_left=lambda: True)
    assert caught.value.code == "client_left"
    cluster.pass_time(5)
    assert after_all(cluster) == [[b"new"]] * 3


@pytest.mark.parametrize("count", [1, 2])
def test_an_old_record_drops_no_siblings_that_the_bucket_has_kept_since(count: int) -> None:
    """Its sender slept while the bucket was changed, and still wants only the latest version."""
    cluster = TestCluster(conflicts="latest")
    cluster.put("n1", "k", b"old")
    node = cluster.nodes["n1"]
    late = Merge(node.buckets.get("b").bucket_id, b"k", node.owned("k"), latest=True)
    cluster.run(cluster.nodes["n2"].coordinator.put_bucket("b", BucketProperties()))
    for body in (b"1", b"2"):
        cluster.put("n2", "k", body, context=late.record.context)
    for name in cluster.names:
        cluster.wait(cluster.nodes[name].local.handle_batch([late] * count))
    assert cluster.bodies("n3", "k") == [b"2", b"1"]


def test_a_write_gets_a_later_timestamp_than_a_majority_of_owners_hold() -> None:
    """The clock of the writing node is an hour behind, and the node lacks the last write."""
    cluster = TestCluster(3, conflicts="latest")
    first, *others = cluster.ranking("k")
    ahead = record("ahead", "z", stamp=(cluster.wall_ms() + 3_600_000) << LOGICAL_BITS)
    for name in others:
        node = cluster.nodes[name]
        cluster.wait(node.records.merge(node.buckets.get("b").bucket_id, b"k", ahead, latest=True))
    cluster.put(first, "k", b"last")
    cluster.pass_time(5)
    assert after_all(cluster) == [[b"last"]] * 3


def test_strict_write_needs_timestamps_from_a_majority_of_owners() -> None:
    cluster = TestCluster(3, conflicts="latest", quorum="strict")
    first, second, third = cluster.ranking("k")
    for name in (second, third):
        cluster.cut(name, known=False)
    with pytest.raises(QuorumNotMet):
        cluster.put(first, "k")
    assert cluster.nodes[first].held("k") == EMPTY


def test_an_absent_owner_gets_its_hint_from_a_node_that_has_the_replica() -> None:
    """The entry node keeps no copy, and no fallback is left. So an owner keeps the hint."""
    cluster = TestCluster(4)
    *_, third, outsider = cluster.ranking("k")
    cluster.cut(third)
    cluster.put(outsider, "k", b"1", options={"w": 2})
    cluster.pass_time(5)
    cluster.heal(third)
    cluster.hand_off()
    assert [v.body for v in cluster.nodes[third].owned("k").siblings()] == [b"1"]
