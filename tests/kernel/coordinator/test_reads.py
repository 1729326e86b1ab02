"""Reads: R answers are merged, and the body comes from a replica that has it."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, QuorumNotMet
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.record import Record, Version, make_draft
from dynamo.kernel.storage.disk.preloader import Preloader
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.wire import peer_messages
from tests.support.cluster import TestCluster


def reads(cluster: TestCluster) -> list[tuple[str, bool]]:
    """Return the nodes that were asked for a record since the last call, each with True if it was
    also asked for the body."""
    asked = [(to, op.full) for _, to, op in cluster.sent if isinstance(op, peer_messages.Read)]
    cluster.sent.clear()
    return asked


def settled(cluster: TestCluster, at: str = "n1", body: bytes = b"x", **more: Any) -> None:
    """Write a record, and wait until all replicas have it."""
    cluster.put(at, "k", body, **more)
    cluster.pass_time(1)
    reads(cluster)


def test_a_read_of_an_unknown_key_returns_an_empty_record() -> None:
    cluster = TestCluster(3)
    found = cluster.get("n1", "k")
    assert found.record.siblings() == ()
    assert len(found.replicas) == 2


def test_a_coordinator_with_a_replica_asks_others_for_versions_only() -> None:
    cluster = TestCluster(3)
    settled(cluster)
    assert cluster.get("n1", "k").replicas[0] == "n1"
    assert [full for _, full in reads(cluster)] == [False]


def outdated() -> TestCluster:
    """Return a cluster whose node n1 has an old version of "k" and does not know of the new one."""
    cluster = TestCluster(3)
    settled(cluster, body=b"old")
    cluster.put_without("n1", "n2", "k", b"new")
    cluster.heal("n1")
    cluster.nodes["n1"].view.knows_hints = False
    return cluster


def test_non_owner_coordinator_requests_the_body_from_one_replica() -> None:
    """It asks the next one only for the versions."""
    cluster = TestCluster(5)
    *_, outsider = cluster.ranking("k")
    settled(cluster, outsider)
    assert cluster.bodies(outsider, "k") == [b"x"]
    assert [full for _, full in reads(cluster)][:2] == [True, False]


def test_the_body_of_a_newer_version_is_fetched_from_the_replica_that_has_it() -> None:
    """The entry node has an old copy, and the other replica has sent only its versions."""
    cluster = outdated()
    reads(cluster)
    assert cluster.bodies("n1", "k") == [b"new"]
    assert (True in [full for _, full in reads(cluster)]) is True


def test_a_late_response_does_not_disturb_the_fetching_of_a_body() -> None:
    """The third replica may answer at any moment, also between two requests."""
    cluster = outdated()
    for late in (0.2, 0.16, 0.1):
        cluster.link("n1", "n2").delay = cluster.link("n1", "n3").delay = late
        for name, delay in (("n2", 0.09), ("n3", 0.03)):
            cluster.link("n1", name).delay = delay
            assert cluster.bodies("n1", "k") == [b"new"]
            cluster.pass_time(1)


def test_a_body_comes_from_another_replica_if_the_first_one_fails() -> None:
    """The first one had sent its versions before it failed."""
    cluster = outdated()
    asked: list[str] = []

    def refuse(name: str) -> Any:
        def maybe(op: object) -> Exception | None:
            if isinstance(op, peer_messages.Read) and op.full and not asked:
                asked.append(name)
                return Corrupt("gone")
            return None

        return maybe

    for name in ("n2", "n3"):
        cluster.link("n1", name).refuse = refuse(name)
    assert cluster.bodies("n1", "k") == [b"new"]
    assert asked


def test_a_body_comes_from_another_replica_if_the_first_one_freezes() -> None:
    """The first one had sent its versions before it froze."""
    cluster = outdated()

    def freeze(name: str) -> Callable[[object], None]:
        def asked(op: object) -> None:
            if isinstance(op, peer_messages.Read) and op.full and not frozen:
                frozen.append(name)
                cluster.link("n1", name).hang = True

        return asked

    frozen: list[str] = []
    for name in ("n2", "n3"):
        cluster.link("n1", name).refuse = freeze(name)
    before = cluster.clock.seconds()
    assert cluster.live("n1", "k")[0].body == b"new"
    assert frozen
    assert cluster.clock.seconds() - before < 0.2


def test_a_body_that_is_replaced_before_it_is_fetched_does_not_fail_the_read() -> None:
    cluster = outdated()
    cluster.link("n1", "n2").delay = cluster.link("n1", "n3").delay = 0.1
    newer: list[Any] = []

    def replace(op: object) -> None:
        if isinstance(op, peer_messages.Read) and not newer:
            newer.append(cluster.begin(cluster.put_later("n2", "k", b"newer")))

    for name in ("n2", "n3"):
        cluster.link("n1", name).refuse = replace
    assert [version.body for version in cluster.live("n1", "k")] == [b"newer"]


@pytest.mark.parametrize("fault", ["down", "hang", "deaf"])
def test_a_replica_that_does_not_respond_is_replaced(fault: str) -> None:
    """This takes much less time than the client's timeout."""
    cluster = TestCluster(3)
    settled(cluster)
    for name in ("n2", "n3"):
        setattr(cluster.link("n1", name), fault, True)
        before = cluster.clock.seconds()
        assert cluster.live("n1", "k")[0].body == b"x"
        assert cluster.clock.seconds() - before < 0.2
        setattr(cluster.link("n1", name), fault, False)


def test_read_without_quorum_fails_in_time_and_names_unresponsive_replicas() -> None:
    cluster = TestCluster(3)
    settled(cluster)
    cluster.cut("n2", known=False)
    cluster.link("n1", "n3").hang = True
    before = cluster.clock.seconds()
    with pytest.raises(QuorumNotMet) as caught:
        cluster.get("n1", "k", timeout=2.0)
    assert (caught.value.responded, caught.value.needed) == (1, 2)
    assert "n3: no answer" in caught.value.reason
    assert cluster.clock.seconds() - before < 2.1


def test_no_timer_is_left_after_a_read_that_fails_early() -> None:
    """The answer of n1 counts only with that of n3, whose record is corrupt, and n2 is silent."""
    cluster = TestCluster(3)
    settled(cluster)
    place = (cluster.nodes["n3"].buckets.get("b").bucket_id, b"k")
    cluster.wait(cluster.nodes["n2"].records.store_hint("n3", *place))
    cluster.wait(cluster.nodes["n3"].records.store_hint("n1", *place))
    spoil(cluster, "n3")
    cluster.link("n3", "n2").hang = True
    with pytest.raises(QuorumNotMet):
        cluster.get("n3", "k")
    left = cluster.schedule.pending_names(cluster.nodes["n3"].reactor)
    assert "ScatterGather._on_timeout" not in left


def test_an_owner_that_is_declared_dead_is_asked_if_no_other_is_left() -> None:
    """It may be up after all."""
    cluster = TestCluster(3)
    settled(cluster)
    cluster.believe("n2", "dead")
    cluster.believe("n3", "dead")
    assert len(cluster.get("n1", "k", r=3).replicas) == 3


def test_a_replica_that_expects_hints_counts_only_with_the_holder_of_the_hints() -> None:
    """It may have missed a write that only the holder has."""
    cluster = TestCluster(3)
    settled(cluster, body=b"old")
    cluster.put_without("n3", "n1", "k", b"new")
    cluster.heal("n3")
    cluster.cut("n1")
    cluster.told("n3", "n1", "alive")
    with pytest.raises(QuorumNotMet) as caught:
        cluster.get("n3", "k")
    assert "may miss writes held by n1" in caught.value.reason
    cluster.heal("n1")
    assert cluster.bodies("n3", "k") == [b"new"]


def test_a_fallback_that_is_no_longer_needed_is_still_asked_for_its_replica() -> None:
    """An acknowledged write can be read as long as one node that acknowledged it can be reached."""
    cluster = TestCluster(4)
    a, b, c, d = cluster.ranking("k")
    settled(cluster, a, b"old")
    cluster.cut(b)
    cluster.cut(c)
    written = cluster.put(a, "k", b"new")
    assert set(written.replicas) == {a, d}
    cluster.pass_time(1)
    for name in (b, c):
        cluster.heal(name)
    cluster.cut(a)
    assert cluster.bodies(b, "k") == [b"new"]
    assert cluster.bodies(c, "k") == [b"new"]
    assert cluster.bodies(d, "k") == [b"new"]


def test_fallback_is_queried_although_the_coordinator_considers_it_dead() -> None:
    """The owners that expect its hints know that it is back. This news does not reach all nodes at
    once."""
    cluster = TestCluster(6)
    a, b, c, d, e, reader = cluster.ranking("k")
    settled(cluster, a, b"old")
    cluster.cut(b)
    cluster.put_without(c, a, "k", b"new")
    for name in (b, c):
        cluster.heal(name)
    cluster.cut(a)
    for name in (d, e):
        cluster.told(reader, name, "dead")
    assert cluster.bodies(reader, "k") == [b"new"]


def test_the_replica_of_a_fallback_does_not_count_towards_a_strict_r() -> None:
    cluster = TestCluster(4)
    a, b, c, d = cluster.ranking("k")
    cluster.put_without(c, a, "k", b"new")
    cluster.heal(c)
    cluster.cut(a)
    found = cluster.get(c, "k", quorum="strict")
    assert set(found.replicas) == {b, c}
    cluster.cut(b)
    with pytest.raises(QuorumNotMet):
        cluster.get(c, "k", quorum="strict")
    assert cluster.nodes[d].held("k").siblings()


def test_a_corrupt_record_does_not_count_as_a_response() -> None:
    cluster = TestCluster(3)
    settled(cluster)
    spoil(cluster, "n1")
    assert cluster.bodies("n1", "k") == [b"x"]
    assert cluster.bodies("n2", "k") == [b"x"]
    with pytest.raises(QuorumNotMet):
        cluster.get("n1", "k", r=3)


def spoil(cluster: TestCluster, name: str) -> None:
    node = cluster.nodes[name]
    place = row_keys.row_key(node.buckets.get("b").bucket_id, b"k")
    cluster.wait(node.committer.submit(lambda txn: txn.put("records", place, b"\x01\xff\xff")))


def test_a_read_with_r_of_one_sends_no_request_if_the_coordinator_has_a_replica() -> None:
    cluster = TestCluster(3)
    settled(cluster)
    assert cluster.get("n1", "k", r=1).replicas == ("n1",)
    assert reads(cluster) == []


def test_a_read_returns_all_siblings_with_their_bodies() -> None:
    """The newest comes first, whichever replica had it."""
    cluster = TestCluster(3)
    for name in cluster.names:
        for link in cluster.around(name):
            link.hang = True
    for name in cluster.names:
        cluster.put(name, "k", name.encode(), context={}, options={"w": 1})
        cluster.pass_time(0.01)
    for name in cluster.names:
        cluster.heal(name)
    for name in cluster.names:
        assert cluster.bodies(name, "k", r=3) == [b"n3", b"n2", b"n1"]


@pytest.mark.parametrize("delete", [False, True])
def test_a_read_in_an_lww_bucket_returns_only_the_newest_version(delete: bool) -> None:
    """Here the entry node has an old copy as an owner, and a newer one that it keeps for another
    owner."""
    cluster = TestCluster(4, conflicts="latest")
    a, b, c, d = cluster.ranking("k")
    record = version(1, "old")
    newer = version(2, "new", deleted=delete)
    node = cluster.nodes[d]
    bucket_id = node.buckets.get("b").bucket_id
    cluster.wait(node.records.merge(bucket_id, b"k", record, latest=True))
    cluster.wait(node.records.store_fallback(c, bucket_id, b"k", newer, latest=True))
    for name in (a, b):
        cluster.told(d, name, "dead")
    shown = cluster.live(d, "k", r=1)
    assert [v.write for v in shown] == ([] if delete else [b"new"])


def version(stamp: int, write: str, *, deleted: bool = False) -> Record:
    made = Version(write, 1, stamp, write.encode(), 0, "", deleted=deleted)
    return Record({write: 1}, (made,))


@pytest.mark.long
def test_a_client_that_changes_nodes_never_reads_an_older_state() -> None:
    """This holds if R + W > N (invariant I8)."""
    cluster = TestCluster(5, seed=3)
    context = None
    for step in range(40):
        at = cluster.rng.choice(cluster.names)
        written = cluster.put(at, "k", b"%d" % step, context=context)
        reader = cluster.rng.choice(cluster.names)
        found = cluster.get(reader, "k")
        assert [v.write for v in found.record.siblings()] == [written.version.write]
        context = found.record.context


def test_content_type_and_metadata_are_returned_as_sent() -> None:
    cluster = TestCluster(3)
    more = {"content_type": "text/plain", "meta": {"a": "b"}}
    cluster.put("n1", "k", b"x", upload=more)
    found = cluster.live("n2", "k")[0]
    assert (found.content_type, found.meta, found.size) == ("text/plain", {"a": "b"}, 1)
    assert found.body == b"x"
    assert make_draft(write=b"", size=0, etag="").meta == {}


def lost_all_but_one(properties: dict[str, Any] | None = None) -> tuple[TestCluster, list[str]]:
    """Return a cluster in which two owners of "k" went down after it was written, and the nodes
    that are left."""
    cluster = TestCluster(5, **(properties or {}))
    ranking = cluster.ranking("k")
    settled(cluster, ranking[0])
    for gone in ranking[:2]:
        cluster.cut(gone)
    return cluster, list(ranking[2:])


@pytest.mark.parametrize("reader", [0, 1, 2], ids=["owner", "fallback", "fallback"])
def test_fallbacks_without_a_replica_do_not_outvote_the_last_owner(reader: int) -> None:
    """Two fallbacks lack the key because they are new to it. Their answers must not make a "not
    found", even if they are asked first because a batch is about to leave for them."""
    cluster, left = lost_all_but_one()
    for name in left[1:]:
        if name != left[reader]:
            far: Any = cluster.nodes[left[reader]].view.replica(name)
            far.is_batching = True
    assert cluster.bodies(left[reader], "k") == [b"x"]


def test_a_listing_finds_a_key_that_only_one_running_owner_has() -> None:
    cluster, left = lost_all_but_one()
    for node in left:
        page = cluster.run(
            cluster.nodes[node].coordinator.list(
                "b", prefix="", delimiter="", start_after="", limit=10, options=RequestOptions()
            )
        )
        assert [listed.key for listed in page.objects] == ["k"]


def test_fallbacks_answer_if_all_owners_are_down() -> None:
    """They have what was written after the owners went down."""
    cluster = TestCluster(6)
    ranking = cluster.ranking("k")
    for gone in ranking[:3]:
        cluster.cut(gone)
    settled(cluster, ranking[3], b"meanwhile")
    assert cluster.bodies(ranking[4], "k") == [b"meanwhile"]


def test_fallbacks_answer_if_an_owner_hangs_for_a_second() -> None:
    """The other nodes do not know yet that the owner is down."""
    cluster = TestCluster(5)
    ranking = cluster.ranking("k")
    settled(cluster, ranking[0])
    cluster.cut(ranking[1])
    cluster.cut(ranking[2], known=False)
    began = cluster.clock.seconds()
    assert cluster.bodies(ranking[3], "k") == [b"x"]
    assert cluster.clock.seconds() - began < 2.0


class SlowDisk(Preloader):
    """A disk that is always slow. `loads` counts what other threads have read."""

    loads = 0

    @property
    def is_needed(self) -> bool:
        return True

    def load(self, read: Callable[[], object]) -> Deferred[None]:
        self.loads += 1
        return super().load(read)


def slow_cluster(size: int = 3) -> TestCluster:
    """Return a cluster in which each node reads from its disk in another thread."""
    cluster = TestCluster(size)
    for node in cluster.nodes.values():
        node.records.preloader = SlowDisk(node.kernel.storage.disk.run, lambda: 0.0)
    return cluster


def test_with_slow_disks_only_the_primary_owner_reads_the_body() -> None:
    """So each body has to be in the memory of one node only."""
    cluster = slow_cluster()
    settled(cluster)
    first, *others = cluster.ranking("k")
    assert cluster.get(first, "k").record.siblings()[0].body == b"x"
    assert [full for _, full in reads(cluster)] == [False]
    for other in others:
        assert cluster.get(other, "k").record.siblings()[0].body == b"x"
        assert reads(cluster) == [(first, True)]


def test_what_a_slow_disk_has_in_memory_is_read_without_another_thread() -> None:
    """After many reads a node knows that its records stay in memory. A body is loaded once."""
    cluster = slow_cluster()
    name, body = cluster.ranking("k")[0], b"b" * 5000
    settled(cluster, body=body)
    disk = cluster.nodes[name].records.preloader
    assert isinstance(disk, SlowDisk)
    while disk.is_index_cold:
        cluster.get(name, "absent")
    before = disk.loads
    assert [cluster.bodies(name, "k") for _ in range(3)] == [[body]] * 3
    assert disk.loads == before + 1


def test_with_a_slow_disk_a_read_with_one_response_asks_nobody_else() -> None:
    cluster = slow_cluster()
    settled(cluster)
    for name in cluster.ranking("k"):
        assert cluster.get(name, "k", r=1).record.siblings()[0].body == b"x"
        assert reads(cluster) == []


def test_with_a_slow_disk_a_strict_read_asks_owners_that_all_seem_to_be_down() -> None:
    cluster = slow_cluster(5)
    settled(cluster)
    *owners, _, outsider = cluster.ranking("k")
    cluster.nodes[outsider].view.believed = dict.fromkeys(owners, "dead")
    assert cluster.get(outsider, "k", quorum="strict").record.siblings()[0].body == b"x"


@pytest.mark.parametrize("fault", ["down", "hang", "deaf"])
def test_if_the_primary_owner_is_unresponsive_another_slow_disk_serves_the_body(fault: str) -> None:
    """The other disk may be this node's own, which at first was only asked for its versions."""
    cluster = slow_cluster()
    settled(cluster)
    first, entry, _ = cluster.ranking("k")
    setattr(cluster.link(entry, first), fault, True)
    before = cluster.clock.seconds()
    assert cluster.bodies(entry, "k") == [b"x"]
    assert cluster.clock.seconds() - before < 0.5


@pytest.mark.parametrize("place", [0, 1])
def test_a_corrupt_record_on_a_slow_disk_is_read_from_another_node(place: int) -> None:
    cluster = slow_cluster()
    settled(cluster)
    entry = cluster.ranking("k")[place]
    cluster.nodes[entry].damage("k")
    assert cluster.bodies(entry, "k") == [b"x"]
