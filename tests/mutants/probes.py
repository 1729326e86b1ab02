"""Probes: one small test for each mutant, to show that the mutant has its effect.

A probe returns True with the unchanged code, and False with the mutant. It does not tell whether
the simulator finds the mutant.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.core import commit_watermarks, quorum
from dynamo.core.repair import merkle
from dynamo.core.ring import preference_list
from dynamo.core.versions.record import EMPTY, Record
from dynamo.errors import (
    Corrupt,
    DynamoError,
    MissingChunks,
)
from dynamo.sim.world.memory_engine import MemoryEngine
from dynamo.storage.disk.chunks import digest_of
from dynamo.storage.disk.group_commit import GroupCommitter
from dynamo.storage.records import accounting, record_rows
from dynamo.wire import row_codec
from tests.support.cluster import GossipCluster, TestCluster
from tests.support.disk import BUCKET_ID, Disk, draft, now, record
from tests.support.disk_reads import lagging_owner, read_from_disk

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


def shown(of: Record) -> list[bytes]:
    return sorted(version.body for version in of.siblings())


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


@probe("retry-makes-a-sibling")
def _() -> bool:
    once = EMPTY.put(draft("1"), actor="a", stamp=1, context={})
    return len(once.put(draft("1"), actor="a", stamp=2, context={}).siblings()) == 1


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


@probe("stamp-below-what-it-replaces")
def _() -> bool:
    disk = Disk()
    disk.merge(b"k", record("1", stamp=500))
    return disk.put(b"k", draft("2"), stamp=7).versions[0].stamp == 501


# Quorums.


@probe("w-minus-one")
def _() -> bool:
    tally = quorum.WriteTally(2)
    tally.add_question("b")
    tally.add_ack("a", {})
    return tally.verdict == "pending"


@probe("r-minus-one")
def _() -> bool:
    return len(TestCluster(3).get("n1", "k", r=2).replicas) == 2


@probe("awaiting-ignored")
def _() -> bool:
    tally = quorum.ReadTally(1)
    tally.add_answer("a", EMPTY, ["b"])
    return tally.counted() == ()


@probe("lagging-body-counts")
def _() -> bool:
    cluster, owner = lagging_owner()
    return read_from_disk(cluster).bodies(owner, "k") == [b"new"]


@probe("stand-ins-outvote")
def _() -> bool:
    tally = quorum.ReadTally(1, fallbacks=frozenset("b"))
    tally.add_question("a")
    tally.add_answer("b", EMPTY)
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
        .coordinator.preferences.preference_list(BUCKET_ID, b"k", 3, False)
        .owners
        for name in cluster.names
    }
    return len(seen) == 1


@probe("timers-leak")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.get("n1", "k")
    cluster.pass_time(60)
    return not any(cluster.schedule.pending(node.reactor) for node in cluster.nodes.values())


@probe("conditional-write-ignored")
def _() -> bool:
    from dynamo.api import parameters

    head = SimpleNamespace(fields={b"if-none-match": b"*"})
    request = SimpleNamespace(head=head, header={b"if-none-match": "*"}.get)
    return parameters.read_condition(request, "b", "k") is not None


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


@probe("actor-kept-after-a-wipe")
def _() -> bool:
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    cluster.pass_time(5)
    cluster.nodes["n2"].kill()
    cluster.pass_time(30)
    cluster.start("n2", "n1", wipe=True)
    cluster.pass_time(30)
    return cluster.nodes["n2"].node_state.actor == "n2~2"


@probe("rollback-unnoticed")
def _() -> bool:
    mine, seen = (
        commit_watermarks.MessageOrigin("n1", 7, "now", 3),
        commit_watermarks.MessageOrigin("n1", 7, "before", 4),
    )
    return commit_watermarks.was_rolled_back(mine, [seen])


@probe("hand-kept")
def _() -> bool:
    disk = Disk()
    disk.put(b"k", draft("1"), owner=False, missed_by=["n2"])
    disk.drop("n2")
    return accounting.current_actor(disk.engine.view(), "me") == "me~1~2"


@probe("chunks-unverified")
def _() -> bool:
    disk = Disk()
    digest = disk.chunk(b"whole")
    disk.chunks.stored[digest] = b"whale"
    try:
        return now(disk.chunks.read(digest)) == b"whole"
    except Corrupt:
        return True


@probe("chunk-freed-too-early")
def _() -> bool:
    disk = Disk()
    digest = disk.chunk(b"shared")
    for key in (b"a", b"b"):
        disk.put(key, draft(key.decode(), b"", digest))
    disk.put(b"a", None)
    return disk.chunks.has(digest)


@probe("discard-without-looking")
def _() -> bool:
    disk = Disk()
    digest = disk.chunk(b"used")
    disk.put(b"k", draft("1", b"", digest))
    now(disk.records.discard([digest]))
    return disk.chunks.has(digest)


@probe("chunks-never-freed")
def _() -> bool:
    disk = Disk()
    digest = disk.chunk(b"used")
    disk.put(b"k", draft("1", b"", digest))
    disk.put(b"k", None)
    return not disk.chunks.has(digest)


@probe("record-without-chunks")
def _() -> bool:
    disk = Disk()
    absent = record("1", "a", 1, digest_of(b"absent"))
    with suppress(MissingChunks):
        disk.merge(b"k", absent)
    return disk.read(b"k") == EMPTY


def refuses(call: Callable[[], object]) -> bool:
    """Return True if the call raises `Corrupt`."""
    try:
        call()
    except Corrupt:
        return True
    return False


@probe("rows-unverified")
def _() -> bool:
    seal = row_codec.RowSeal("records")
    sealed = seal.seal(b"row", b"what was said")
    return refuses(lambda: seal.unseal(b"row", sealed[:-1] + b"X"))


@probe("damage-is-not-found")
def _() -> bool:
    return refuses(
        lambda: record_rows.require(record_rows.StoredRecord(EMPTY, b"what is left"), b"k")
    )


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


@probe("late-owner-without-hint")
def _() -> bool:
    cluster = TestCluster(3)
    a, _, c = cluster.ranking("k")
    cluster.cut(c, known=False)
    cluster.put(a, "k")
    cluster.pass_time(1)
    return cluster.hints() == {a: {c: 1}}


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


@probe("handoff-drops-unacknowledged")
def _() -> bool:
    cluster, a, c = handed(down=True)
    return cluster.hints() == {a: {c: 1}}


@probe("handoff-to-another")
def _() -> bool:
    cluster, _, c = handed()
    return cluster.nodes[c].owned("k").has_history()


@probe("hint-dropped-though-changed")
def _() -> bool:
    disk = Disk()
    disk.hold("n2", b"k", record("1"))
    sent = [h for _, h in disk.records.hints.batch(disk.engine.view(), "n2", b"", 9)]
    disk.hold("n2", b"k", record("2", "b"))
    now(disk.records.drop_hints("n2", "me", sent))
    return disk.records.hints.counts == {"n2": 1}


def repaired() -> TestCluster:
    """Return a cluster in which one of three owners can only get the newer write by read repair."""
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"old")
    cluster.pass_time(1)
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    newer = cluster.nodes["n1"].owned("k").put(draft("new", b"new"), actor="x", stamp=2**60)
    for name in ("n1", "n2"):
        cluster.wait(cluster.nodes[name].records.merge(bucket_id, b"k", newer))
    cluster.get("n1", "k", r=3)
    cluster.pass_time(1)
    return cluster


@probe("no-read-repair")
def _() -> bool:
    return shown(repaired().nodes["n3"].owned("k")) == [b"new"]


@probe("repair-writes-the-stale-back")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"old")
    cluster.pass_time(1)
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    newer = cluster.nodes["n1"].owned("k").put(draft("new", b"new"), actor="x", stamp=2**60)
    cluster.wait(cluster.nodes["n2"].records.merge(bucket_id, b"k", newer))
    cluster.get("n1", "k", r=3)
    cluster.pass_time(1)
    return all(shown(cluster.nodes[name].owned("k")) == [b"new"] for name in ("n1", "n3"))


# Anti-entropy.


def compared() -> bool:
    """Return True if anti-entropy copies ten keys from one owner to the others."""
    cluster = TestCluster(3)
    cluster.compare_all()
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    keys = [f"k{number}" for number in range(10)]
    for key in keys:
        cluster.wait(cluster.nodes["n1"].records.merge(bucket_id, key.encode(), record(key)))
    cluster.compare_all()
    return all(node.owned(key).has_history() for node in cluster.nodes.values() for key in keys)


for _name in (
    "owners-never-compared",
    "tree-skips-leaves",
    "tree-out-of-step",
    "mending-pulls-only",
    "odd-partitions-never-compared",
):
    probe(_name)(compared)


@probe("tree-blind-to-context")
def _() -> bool:
    one, two = Record({"a": 1}), Record({"a": 2})
    return merkle.fingerprint(b"place", one) != merkle.fingerprint(b"place", two)


@probe("scrub-idle")
def _() -> bool:
    cluster = TestCluster(1, n=1)
    scrub = cluster.nodes["n1"].upkeep.scrub
    scrub.is_hurried = lambda: True
    for _ in range(20):
        cluster.run(scrub.step())
        cluster.pass_time(1)
    return scrub.passes > 0


@probe("mended-by-the-first")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.pass_time(1)
    node = cluster.nodes["n1"]
    node.damage("k")
    cluster.cut("n3")
    with suppress(Corrupt):
        node.records.read(cluster.nodes["n1"].buckets.get("b").bucket_id, b"k")
    cluster.mend("n1")
    return refuses(lambda: node.owned("k"))


@probe("refill-counts-too-early")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.pass_time(1)
    node = cluster.wipe("n1")
    return node.read_dependencies.members_awaited(
        cluster.nodes["n2"].buckets.get("b").bucket_id, b"k"
    ) == (
        "n2",
        "n3",
    )


@probe("unready-owner-counts")
def _() -> bool:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    first, *others = cluster.ranking("k")
    cluster.change(*others)
    node = cluster.nodes[others[-1]]
    node.view.is_asked_early = True
    awaited = node.read_dependencies.members_awaited(node.buckets.get("b").bucket_id, b"k")
    return set(awaited) == {first, *others[:-1]}


@probe("reaped-without-those-away")
def _() -> bool:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    cluster.cut("n3")
    return cluster.reap() == 3
