"""Probes: a small test for each mutant without a situation, to show that it has its effect.

A probe returns True with the unchanged code, and False with the mutant. It does not tell whether
the simulator finds the mutant.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.errors import (
    DynamoError,
)
from dynamo.kernel import merkle
from dynamo.kernel.coordinator.preference_cache import PreferenceCache
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.record import Record
from dynamo.kernel.quorum import counting
from dynamo.kernel.ring import preference_list
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from sim.world.memory_engine import MemoryEngine
from tests.support.cluster import GossipCluster, TestCluster
from tests.support.disk import BUCKET_ID, Disk, draft, now, record
from tests.support.swim_machine import Bed
from tests.support.swim_machine import record as member
from tests.support.transfers import cluster_of, fill, owners_to_be, transfer

Probe = Callable[[], bool]
PROBES: dict[str, Probe] = {}


def probe(name: str) -> Callable[[Probe], Probe]:
    """Register the decorated function as the probe of a mutant."""

    def note(function: Probe) -> Probe:
        assert name not in PROBES
        PROBES[name] = function
        return function

    return note


def ids(of: Record) -> list[str]:
    return [version.id for version in of.versions]


# Records.


@probe("latest-for-siblings")
def _() -> bool:
    return len(record("1", "a").merge(record("2", "b")).versions) == 2


@probe("merge-drops-a-side")
def _() -> bool:
    return ids(record("1", "a").merge(record("2", "b"))) == ["a.1", "b.1"]


@probe("merge-ignores-context")
def _() -> bool:
    old = record("1", "a")
    deleted = old.put(None, actor="b", stamp=2)
    return old.merge(deleted).versions == ()


@probe("merge-forgets-context")
def _() -> bool:
    return Record({"b": 1}).merge(Record({"a": 3})).context == {"a": 3, "b": 1}


@probe("put-keeps-what-it-covers")
def _() -> bool:
    return ids(record("1", "a").put(draft("2"), actor="b", stamp=2)) == ["b.1"]


@probe("dot-counted-from-context")
def _() -> bool:
    return ids(record("1", "a").put(draft("2"), actor="a", stamp=2, context={})) == ["a.1", "a.2"]


@probe("delete-drops-unseen")
def _() -> bool:
    return ids(record("1", "a").put(None, actor="a", stamp=2, context={})) == ["a.1"]


@probe("context-ignored")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"1", context={})
    cluster.put("n1", "k", b"2", context={})
    return len(cluster.nodes["n1"].owned("k").versions) == 2


@probe("tombstone-forgotten")
def _() -> bool:
    disk = Disk()
    disk.put(b"k", draft("1"))
    disk.put(b"k", None)
    return disk.read(b"k").context == {"me": 1}


# Quorums.


@probe("w-minus-one")
def _() -> bool:
    tally = counting.WriteTally(2)
    tally.add_request("b")
    tally.add_ack("a", {})
    return tally.verdict == "pending"


@probe("held-copy-unread")
def _() -> bool:
    disk = Disk()
    disk.hold("n2", b"k", record("1"))
    return disk.read(b"k").has_history()


@probe("strict-is-sloppy")
def _() -> bool:
    cluster = TestCluster(4)
    ranking = cluster.ranking("k")
    cluster.cut(ranking[2])
    written = cluster.put(ranking[0], "k", options={"quorum": "strict"})
    cluster.pass_time(1)
    return ranking[3] not in written.replicas and cluster.hints().get(ranking[3]) is None


@probe("owners-not-distinct")
def _() -> bool:
    return preference_list.make_preference_list("abcd", 3, lambda _: True, False).owners == (
        "a",
        "b",
        "c",
    )


@probe("owners-by-viewer")
def _() -> bool:
    cluster = TestCluster(5)
    seen = {
        cluster.nodes[name]
        .coordinator.replicas.preferences.preference_list(BUCKET_ID, b"k", 3, False)
        .owners
        for name in cluster.names
    }
    return len(seen) == 1


@probe("timers-leak")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.get("n1", "k")
    cluster.pass_time(60)
    return not any(cluster.schedule.pending_names(node.reactor) for node in cluster.nodes.values())


# Storage.


@probe("acknowledge-before-fsync")
def _() -> bool:
    synced: list[Deferred[Any]] = []

    def run(call: Callable[[], Any], /) -> Deferred[Any]:
        result = call()
        done: Deferred[Any] = Deferred()
        synced.append(done)
        return done.addCallback(lambda _: result)

    heard: list[object] = []
    GroupCommitter(MemoryEngine(), run).submit(lambda txn: "done").addCallback(heard.append)
    early = list(heard)
    synced[0].callback(None)
    return not early and heard == ["done"]


@probe("sends-before-it-stores")
def _() -> bool:
    cluster = TestCluster(3)
    answered = cluster.nodes["n1"].records.store_client_write(
        BUCKET_ID, b"k", draft("1"), actor="n1", stamp=1, context=None
    )
    early = answered.called
    cluster.pass_time(1)
    return not early and cluster.nodes["n1"].records.read(BUCKET_ID, b"k").has_history()


@probe("batch-loses-its-last")
def _() -> bool:
    disk = Disk()
    many = [(BUCKET_ID, key, record("1"), False) for key in (b"a", b"b")]
    now(disk.records.merge_all(many))
    return disk.read(b"b").has_history()


@probe("chunks-never-freed")
def _() -> bool:
    disk = Disk()
    digest = disk.chunk(b"used")
    disk.put(b"k", draft("1", b"", digest))
    disk.put(b"k", None)
    return not disk.chunks.has(digest)


# Hints.


@probe("hint-skipped")
def _() -> bool:
    disk = Disk()
    disk.put(b"k", draft("1"), missed_by=["n2"])
    return disk.records.hints.counts == {"n2": 1}


@probe("stand-in-without-hint")
def _() -> bool:
    disk = Disk()
    disk.hold("n2", b"k", record("1"))
    return disk.records.hints.counts == {"n2": 1}


def handed(**faults: Any) -> tuple[TestCluster, str, str]:
    """Run a step of handoff to an owner that was cut off during a write and is back.

    `faults` are set on the link to it. Return the cluster, the holder of the hint and the owner.
    """
    cluster = TestCluster(3)
    a, _, c = cluster.ranking("k")
    cluster.put_without(c, a, "k")
    cluster.heal(c)
    for name, value in faults.items():
        setattr(cluster.link(a, c), name, value)
    with suppress(DynamoError):
        cluster.run(cluster.nodes[a].hinted_handoff.step())
    return cluster, a, c


@probe("handoff-to-another")
def _() -> bool:
    cluster, _, c = handed()
    return cluster.nodes[c].owned("k").has_history()


# Anti-entropy.


@probe("tree-out-of-step")
def _() -> bool:
    """Return True if anti-entropy copies ten keys from one owner to the others."""
    cluster = TestCluster(3)
    cluster.compare_all()
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    keys = [f"k{number}" for number in range(10)]
    for key in keys:
        cluster.wait(cluster.nodes["n1"].records.merge(bucket_id, key.encode(), record(key)))
    cluster.compare_all()
    return all(node.owned(key).has_history() for node in cluster.nodes.values() for key in keys)


@probe("tree-blind-to-context")
def _() -> bool:
    one, two = Record({"a": 1}), Record({"a": 2})
    return merkle.fingerprint(b"place", one) != merkle.fingerprint(b"place", two)


# Buckets and listings.


@probe("buckets-not-exchanged")
def _() -> bool:
    cluster = GossipCluster()
    cluster.form("n1", "n2")
    cluster.pass_time(5)
    cluster.nodes["n2"].kill()
    cluster.pass_time(30)
    cluster.nodes["n1"].buckets.merge([Bucket("b").create(1, 1, BucketProperties())])
    cluster.pass_time(1)
    cluster.start("n2", "n1")
    cluster.pass_time(30)
    return cluster.nodes["n2"].buckets.get("b").exists


def listed(cluster: TestCluster, at: str, limit: int = 10, **options: Any) -> list[str]:
    page = cluster.run(
        cluster.nodes[at].coordinator.list(
            "b",
            prefix="",
            delimiter="",
            start_after="",
            limit=limit,
            options=RequestOptions(**options),
        )
    )
    return [entry.key for entry in page.objects]


@probe("page-drops-its-last")
def _() -> bool:
    cluster = TestCluster(1, n=1)
    for key in ("a", "b", "c"):
        cluster.put("n1", key)
    return listed(cluster, "n1", 2) == ["a", "b"]


# Members.


@probe("refutation-ignored")
def _() -> bool:
    bed = Bed().know(member("n2", 1, Liveness.SUSPECT))
    bed.exchange(member("n2", 2))
    return bed.liveness("n2") == "alive"


@probe("accused-does-not-refute")
def _() -> bool:
    bed = Bed().know(member("n2"))
    before = bed.swim.me.incarnation
    accused = bed.swim.me.with_liveness(Liveness.SUSPECT)
    bed.exchange(accused, by="n2")
    return bed.swim.me.incarnation > before


@probe("suspect-is-dead-for-ever")
def _() -> bool:
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    cluster.pass_time(5)
    cluster.apart("n2")
    cluster.pass_time(60)
    cluster.heal()
    cluster.pass_time(120)
    return cluster.nodes["n1"].view.is_healthy("n2")


@probe("dead-lose-ownership")
def _() -> bool:
    cluster = GossipCluster()
    n1, _, n3 = cluster.form("n1", "n2", "n3")
    n3.kill()
    cluster.until(lambda: n1.liveness()["n3"] == "dead", "n3 is dead")
    return n1.ring() == {"n1", "n2", "n3"}


# Changes of the ring.


@probe("reads-by-the-coming-ring")
def _() -> bool:
    four = tuple(RingMember(f"n{number}") for number in range(1, 5))
    n1, *_ = GossipCluster().form("n1", "n2", "n3")
    n1.view.layouts.apply(Layout(7, 1, four[:3], four, True))
    return n1.view.layouts.ring.members == four[:3]


def coming() -> TestCluster:
    """Return a cluster of three nodes with a few files, which a fourth is joining."""
    cluster = cluster_of(3, 4)
    fill(cluster, 12)
    cluster.change(*cluster.names)
    return cluster


@probe("double-write-forgotten")
def _() -> bool:
    cluster = coming()
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    return (
        PreferenceCache(cluster.nodes["n1"].view)
        .preference_list(bucket_id, b"k", 3, False)
        .second_ring
        is not None
    )


@probe("synced-before-pulling")
def _() -> bool:
    cluster = coming()
    transfer(cluster)
    keys = [f"k{i}" for i in range(12)]
    return all(
        cluster.nodes[n].owned(k).has_history() for k in keys for n in owners_to_be(cluster, k)
    )
