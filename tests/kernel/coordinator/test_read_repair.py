"""Read repair: after a read, owners with an older record are sent the merged one."""

from typing import Any

import pytest

from dynamo.kernel.coordinator import read_repair
from dynamo.kernel.coordinator.bodies.uploads import INLINE_MAX
from dynamo.kernel.wire import peer_messages
from tests.support.cluster import TestCluster

LARGE = b"large" * INLINE_MAX


def forgetful(body: bytes = b"new", *, before: bytes | None = None, **more: Any) -> TestCluster:
    """Return a cluster with three owners. n3 has missed the last write, and no node holds a hint
    for it."""
    cluster = TestCluster(3, **more)
    if before is not None:
        cluster.put("n1", "k", before)
        cluster.pass_time(1)
    cluster.put_without("n3", "n1", "k", body)
    forget_hints(cluster)
    cluster.heal("n3")
    cluster.sent.clear()
    return cluster


def forget_hints(cluster: TestCluster) -> None:
    """Delete all hints, so that only a read can repair an owner."""
    for node in cluster.nodes.values():
        hints = node.engine.tables["hints"]
        for row in list(hints.keys):
            hints.set(row, None)
        node.records.hints.counts.clear()


def mended(cluster: TestCluster, name: str = "n3") -> bool:
    return cluster.nodes[name].owned("k") == cluster.nodes["n1"].owned("k")


@pytest.mark.parametrize("before", [None, b"old"])
@pytest.mark.parametrize("body", [b"new", LARGE], ids=["inline", "chunks"])
def test_a_read_repairs_an_owner_whose_record_is_missing_or_old(
    body: bytes, before: bytes | None
) -> None:
    cluster = forgetful(body, before=before)
    cluster.get("n2", "k", r=3)
    cluster.pass_time(1)
    assert mended(cluster)
    assert cluster.stream("n3", "k", r=1) == body
    assert cluster.nodes["n2"].metrics.count_operations("repair", "ok")


def test_a_read_repairs_the_replica_of_the_coordinator() -> None:
    cluster = forgetful()
    assert cluster.bodies("n3", "k", r=2) == [b"new"]
    cluster.pass_time(1)
    assert mended(cluster)


def test_a_read_gives_all_siblings_to_every_owner() -> None:
    cluster = TestCluster(3)
    for at, others in (("n1", ("n2", "n3")), ("n2", ("n1", "n3"))):
        for other in others:
            cluster.told(at, other, "dead")
        cluster.put(at, "k", at.encode(), context={}, options={"w": 1})
        for other in others:
            cluster.told(at, other, "alive")
    forget_hints(cluster)
    assert sorted(cluster.bodies("n3", "k", r=3)) == [b"n1", b"n2"]
    cluster.pass_time(1)
    assert mended(cluster, "n2")
    assert mended(cluster, "n3")


def test_a_read_repairs_nothing_if_all_owners_agree() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.pass_time(1)
    cluster.sent.clear()
    cluster.get("n2", "k", r=3)
    cluster.pass_time(1)
    assert not [op for _, _, op in cluster.sent if isinstance(op, peer_messages.Merge)]


def test_a_read_repairs_an_owner_that_missed_a_delete() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.pass_time(1)
    cluster.cut("n3")
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    forget_hints(cluster)
    cluster.heal("n3")
    assert cluster.get("n2", "k", r=3).record.siblings() == ()
    cluster.pass_time(1)
    assert cluster.nodes["n3"].owned("k").siblings() == ()


def test_the_number_of_parallel_repairs_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """A repair beyond the limit is counted as skipped, and left to the next read."""
    monkeypatch.setattr(read_repair, "REPAIRS_MAX", 0)
    cluster = forgetful()
    assert cluster.bodies("n2", "k", r=3) == [b"new"]
    cluster.pass_time(1)
    assert not mended(cluster)
    assert cluster.nodes["n2"].metrics.count_operations("repair", "skipped")


def test_a_repair_that_fails_makes_room_for_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    """The owner went down again before the repair reached it."""
    monkeypatch.setattr(read_repair, "REPAIRS_MAX", 1)
    cluster = forgetful()
    cluster.get("n2", "k", r=3)
    cluster.cut("n3")
    cluster.pass_time(30)
    assert not mended(cluster)
    cluster.heal("n3")
    cluster.get("n2", "k", r=3)
    cluster.pass_time(1)
    assert mended(cluster)
