"""The probes of the mutants in `tests.mutants.of_dots`; see `tests.mutants.probes`."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from dynamo.coordinator import requests
from dynamo.coordinator.requests import Attempt
from dynamo.errors import BadRequest, NotReady, QuorumNotMet, Replaced
from dynamo.storage.state.dot_reservations import DotReserver
from dynamo.wire.peer_messages import ReserveReply
from tests.mutants.probes import probe
from tests.mutants.probes_of_buckets import PROBES
from tests.support.cluster import TestCluster, ring_of
from tests.support.disk import BUCKET_ID, Disk, now, record

__all__ = ["PROBES"]

ATTEMPT = Attempt(b"a write's own id")
PLACE = (BUCKET_ID, b"k")


class Giver:
    """A node that reserves dots. If `before` is given, it crashed, and this node uses its disk."""

    def __init__(self, before: Giver | None = None) -> None:
        self.disk: Disk = Disk(None if before is None else before.disk)
        self.disk.records.resume()
        self.reserver = DotReserver(self.disk.records, lambda: "me")

    def reserve(self, write: bytes, seen: Any = None) -> ReserveReply:
        now(self.reserver.ready())
        return self.reserver.reserve(PLACE, write, seen, now=1)


def dot(reply: ReserveReply) -> tuple[str, int]:
    return reply.actor, reply.counter


@probe("one-name-for-all-reserved")
def _() -> bool:
    giver = Giver()
    return giver.reserve(b"1", {}).actor != giver.reserve(b"2", {}).actor


@probe("reserved-dot-given-again")
def _() -> bool:
    giver = Giver()
    return dot(giver.reserve(b"1")) != dot(giver.reserve(b"2"))


@probe("reservations-lost-in-a-crash")
def _() -> bool:
    giver = Giver()
    given = dot(giver.reserve(b"1"))
    return dot(Giver(giver).reserve(b"2")) != given


@probe("siblings-left-behind")
def _() -> bool:
    giver = Giver()
    giver.disk.merge(b"k", record("1", "a"))
    return bool(giver.reserve(b"2", {}).record.versions)


@probe("latest-by-own-clock")
def _() -> bool:
    cluster = TestCluster(3, conflicts="latest")
    entry, *others = cluster.ranking("k")
    high = record("old", "z", stamp=1 << 62)
    for name in others:
        node = cluster.nodes[name]
        bucket_id = node.buckets.get("b").bucket_id
        cluster.wait(node.records.merge(bucket_id, b"k", high, latest=True))
    cluster.put(entry, "k")
    return cluster.bodies(others[0], "k") == [b"x"]


@probe("second-identity-on-a-retry")
def _() -> bool:
    cluster = TestCluster(3)
    first = cluster.put("n1", "k", attempt=ATTEMPT)
    return bool(cluster.put("n2", "k", attempt=ATTEMPT).version == first.version)


@probe("replaced-write-forgotten")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"old", attempt=ATTEMPT)
    cluster.put("n1", "k", b"new")
    with suppress(Replaced):
        cluster.put("n2", "k", b"old", attempt=ATTEMPT)
    return cluster.bodies("n3", "k") == [b"new"]


@probe("write-of-a-client-that-left")
def _() -> bool:
    try:
        requests.require_client(lambda: True)
    except BadRequest:
        return True
    return False


@probe("delete-knows-one-copy")
def _() -> bool:
    """The node knows of no hints, as if it had only just missed the write."""
    cluster = TestCluster(3)
    cluster.cut("n1")
    cluster.put("n2", "k")
    cluster.heal("n1")
    cluster.nodes["n1"].view.knows_hints = False
    cluster.delete("n1", "k")
    return not cluster.bodies("n2", "k")


@probe("deleted-bucket-acknowledged")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.cut("n1")
    cluster.run(cluster.nodes["n2"].coordinator.delete_bucket("b"))
    cluster.heal("n1")
    try:
        cluster.put("n1", "k")
    except QuorumNotMet:
        return True
    return False


@probe("late-try-published")
def _() -> bool:
    cluster = TestCluster(4, n=1)
    owner, slow, other, _ = cluster.ranking("k")
    attempt = Attempt(b"a write's own id", first=True)
    cluster.link(slow, owner).delay = 3.0
    late = cluster.begin(cluster.put_later(slow, "k", b"old", attempt=attempt))
    late.addErrback(lambda failure: failure.trap(Replaced))
    cluster.pass_time(0.5)
    cluster.put(other, "k", b"old", attempt=Attempt(attempt.write))
    cluster.put(other, "k", b"new")
    cluster.pass_time(20)
    return cluster.bodies(other, "k") == [b"new"]


@probe("late-try-deletes-the-stored-one")
def _() -> bool:
    giver = Giver()
    given = giver.reserve(ATTEMPT.write)
    return giver.reserve(ATTEMPT.write).record.context.get(given.actor, 0) < given.counter


@probe("other-try-unnoticed")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.cut("n1")
    cluster.put("n2", "k", b"x", attempt=ATTEMPT)
    cluster.heal()
    cluster.nodes["n1"].view.has_slept = True
    cluster.put("n1", "k", b"x", attempt=Attempt(ATTEMPT.write, first=True))
    return cluster.bodies("n2", "k", r=3) == [b"x"]


@probe("repeated-delete-forgotten")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"old", attempt=ATTEMPT)
    cluster.delete("n1", "k")
    cluster.pass_time(5)
    return cluster.reap() > 0


@probe("empty-disk-answers")
def _() -> bool:
    cluster = TestCluster(3)
    node = cluster.start("n1", wipe=True)
    node.node_state.actor, node.view.ring = "", ring_of((), cluster.partitions, 3)
    try:
        node.read_dependencies.members_awaited(node.buckets.get("b").bucket_id, b"k")
    except NotReady:
        return True
    return False
