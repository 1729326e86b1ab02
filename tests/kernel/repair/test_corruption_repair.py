"""Clients do not notice corruption on one node, and the copies of other nodes repair it."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, QuorumNotMet
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.requests import Attempt, RequestOptions
from dynamo.kernel.events import Notice
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.record import Record
from dynamo.kernel.repair import corruption_repair
from dynamo.kernel.replica.transfer import deliver_record
from dynamo.kernel.wire import peer_messages
from tests.kernel.repair.test_anti_entropy import write
from tests.support.cluster import TestCluster, body_of

BIG = body_of(2 * CHUNK_BYTES + 5)


LATEST = {"conflicts": "latest", "quorum": "strict"}


def stored(body: bytes = b"x", size: int = 3, **more: Any) -> TestCluster:
    """Return a cluster in which every owner has the file."""
    cluster = TestCluster(size, **more)
    cluster.put(cluster.ranking("k")[0], "k", body)
    cluster.pass_time(2)
    return cluster


def unread(cluster: TestCluster, name: str) -> bool:
    """Return whether the node reports its record as corrupt."""
    try:
        cluster.nodes[name].held("k")
    except Corrupt:
        return True
    return False


@pytest.mark.parametrize("at", ["n1", "n2", "n3"])
@pytest.mark.parametrize("broken", ["n1", "n2", "n3"])
def test_a_corrupt_record_is_never_served(broken: str, at: str) -> None:
    """The client gets the right bytes from any node."""
    cluster = stored()
    cluster.nodes[broken].damage("k")
    for _ in range(2):
        assert cluster.bodies(at, "k") == [b"x"]
    page = cluster.run(_list(cluster, at))
    assert [entry.key for entry in page.objects] == ["k"]


async def _list(cluster: TestCluster, at: str) -> Any:
    return await cluster.nodes[at].coordinator.list(
        "b", prefix="", delimiter="", start_after="", limit=10, options=RequestOptions()
    )


def test_a_read_of_a_corrupt_record_has_it_repaired() -> None:
    """The corruption is counted once, although the record is read twice."""
    cluster = stored()
    node = cluster.nodes["n1"]
    before = node.owned("k")
    node.damage("k")
    cluster.bodies("n1", "k")
    cluster.bodies("n1", "k")
    assert unread(cluster, "n1")
    cluster.mend("n1")
    assert node.owned("k") == before
    assert node.corrupt == ["record"]
    assert node.background.corruption_repair.progress() == (1, 0)
    assert cluster.bodies("n1", "k", r=3) == [b"x"]


def test_repaired_replica_count_is_reported_once() -> None:
    cluster, told = stored(), list[Notice]()
    cluster.put("n1", "j", b"x")
    cluster.pass_time(2)
    node = cluster.nodes["n1"]
    node.background.corruption_repair.notify = told.append
    for key in ("j", "k"):
        node.damage(key)
        cluster.bodies("n1", key)
    cluster.mend("n1")
    assert [each.text.partition(" on ")[0] for each in told] == [
        "n1 has repaired 2 corrupt replicas"
    ]


def test_a_corrupt_record_counts_as_no_response() -> None:
    """It does not count as "not found" either. With another owner down there are too few
    answers."""
    cluster = stored()
    cluster.nodes["n1"].damage("k")
    cluster.cut("n2")
    for at in ("n1", "n3"):
        with pytest.raises(QuorumNotMet):
            cluster.get(at, "k")
    cluster.mend("n1")
    assert unread(cluster, "n1")
    with pytest.raises(QuorumNotMet):
        cluster.get("n3", "k")
    cluster.heal("n2")
    cluster.mend("n1")
    assert cluster.bodies("n3", "k", r=3) == [b"x"]


def test_a_fallback_repairs_its_replica_only_if_enough_owners_answer() -> None:
    """It was one of the two nodes with the write, and the owners that answer have missed it."""
    cluster = TestCluster(5)
    first, second, third, fallback, _ = cluster.ranking("k")
    cluster.put(first, "k", b"old")
    cluster.pass_time(2)
    cluster.cut(third)
    cluster.link(first, second).hang = True
    cluster.put(first, "k", b"new", context=cluster.get(first, "k").record.context)
    cluster.nodes[first].kill()
    cluster.believe(first, "dead")
    cluster.heal(third)
    cluster.link(first, second).hang = False
    cluster.believe(first, "dead")
    cluster.nodes[fallback].damage("k", "held")
    for _ in range(2):
        with pytest.raises(QuorumNotMet):
            cluster.get(second, "k", quorum="strict")
        cluster.mend(fallback)


def test_a_record_is_repaired_only_if_enough_owners_answer() -> None:
    """The only reachable owner missed a write that this node and the unreachable one had
    acknowledged. Its copy alone would lose that write."""
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"old")
    cluster.pass_time(1)
    cluster.told("n1", "n3", "dead")
    cluster.put("n1", "k", b"new")
    cluster.pass_time(1)
    for node in cluster.nodes.values():
        node.records.hints.counts.clear()
    cluster.told("n1", "n3", "alive")
    assert [v.body for v in cluster.nodes["n3"].owned("k").versions] == [b"old"]
    cluster.cut("n2")
    cluster.nodes["n1"].damage("k")
    assert unread(cluster, "n1")
    cluster.mend("n1")
    assert unread(cluster, "n1")
    cluster.heal("n2")
    cluster.mend("n1")
    assert [v.body for v in cluster.nodes["n1"].owned("k").versions] == [b"new"]


def test_with_five_replicas_three_other_owners_have_to_answer() -> None:
    """A write of this node was acknowledged by at least two others, so one of any three has it."""
    cluster = stored(size=5, n=5)
    cluster.nodes["n1"].damage("k")
    cluster.cut("n5")
    assert unread(cluster, "n1")
    cluster.cut("n4")
    cluster.mend("n1")
    assert unread(cluster, "n1")
    cluster.heal("n4")
    cluster.mend("n1")
    assert not unread(cluster, "n1")


def test_a_repair_also_asks_the_nodes_that_hold_hints_for_an_owner() -> None:
    """An owner that has just come back may lack a write that a fallback still keeps for it."""
    cluster = TestCluster(4)
    a, b, c, d = cluster.ranking("k")
    cluster.put(a, "k", b"old")
    cluster.pass_time(1)
    cluster.cut(b)
    cluster.put_without(c, a, "k", b"new")
    cluster.heal(b)
    cluster.heal(c)
    assert cluster.nodes[d].records.hints.counts
    cluster.nodes[a].records.hints.counts.clear()
    cluster.nodes[a].damage("k")
    assert unread(cluster, a)
    cluster.mend(a)
    assert [v.body for v in cluster.nodes[a].owned("k").versions] == [b"new"]


def test_a_corrupt_replica_on_a_fallback_is_repaired_too() -> None:
    """It is repaired from the owners that are up, and then delivered."""
    cluster = TestCluster(4)
    a, _, c, d = cluster.ranking("k")
    cluster.put_without(c, a, "k", b"x")
    node = cluster.nodes[d]
    node.damage("k", "held")
    assert unread(cluster, d)
    cluster.heal(c)
    cluster.hand_off()
    assert cluster.hints()
    cluster.mend(d)
    assert [v.body for v in node.held("k").versions] == [b"x"]
    cluster.hand_off()
    assert cluster.hints() == {}
    assert [v.body for v in cluster.nodes[c].owned("k").versions] == [b"x"]


@pytest.mark.parametrize("at", ["n1", "n2"])
def test_a_write_to_a_corrupt_record_is_coordinated_by_another_node(at: str) -> None:
    """It replaces the versions that the others have, and also reaches the node with the
    corrupt record."""
    cluster = stored(b"old")
    cluster.nodes["n1"].damage("k")
    made = cluster.put(at, "k", b"new")
    assert made.coordinator != "n1"
    cluster.pass_time(2)
    for reader in cluster.names:
        assert cluster.bodies(reader, "k") == [b"new"]
    cluster.mend("n1")
    assert [v.body for v in cluster.nodes["n1"].owned("k").versions] == [b"new"]
    cluster.put("n1", "k", b"newer")
    assert cluster.bodies("n2", "k", r=3) == [b"newer"]


def test_a_dot_lost_to_corruption_is_not_used_again() -> None:
    """The node no longer knows the dot, so it starts a new actor epoch."""
    cluster = TestCluster(3)
    lost = cluster.put("n1", "k", b"old")
    cluster.pass_time(1)
    cluster.nodes["n1"].damage("k")
    unread(cluster, "n1")
    cluster.mend("n1")
    made = cluster.put("n1", "k", b"new", context={})
    assert made.version.id != lost.version.id
    assert made.version.actor == "n1~1~2"
    assert sorted(cluster.bodies("n2", "k", r=3)) == [b"new", b"old"]


def test_two_corrupt_replicas_are_repaired_from_the_third() -> None:
    """Neither node waits for the data that the other has lost."""
    cluster = stored()
    before = cluster.nodes["n3"].owned("k")
    for name in ("n1", "n2"):
        cluster.nodes[name].damage("k")
    with pytest.raises(QuorumNotMet):
        cluster.get("n3", "k")
    cluster.mend()
    assert [cluster.nodes[name].owned("k") for name in ("n1", "n2")] == [before, before]
    assert cluster.bodies("n1", "k", r=3) == [b"x"]


def test_a_corrupt_peer_does_not_replace_the_response_of_an_unresponsive_one() -> None:
    """The silent owner may be the only one with a certain write, so the repair waits for it."""
    cluster = stored(size=5, n=5)
    for name in ("n1", "n2"):
        cluster.nodes[name].damage("k")
        assert unread(cluster, name)
    cluster.cut("n5")
    cluster.mend()
    assert unread(cluster, "n1")
    cluster.heal("n5")
    cluster.mend()
    assert not unread(cluster, "n1")


def test_a_record_that_is_corrupt_everywhere_is_not_reported_as_missing() -> None:
    """Reads fail until a client writes the file again."""
    cluster = stored()
    for name in cluster.names:
        cluster.nodes[name].damage("k")
    for _ in range(2):
        with pytest.raises(QuorumNotMet):
            cluster.get("n1", "k")
        for name in cluster.names:
            assert unread(cluster, name)
        cluster.mend()
    cluster.put("n1", "k", b"new")
    cluster.pass_time(1)
    cluster.mend()
    assert cluster.bodies("n2", "k", r=3) == [b"new"]


def test_a_write_that_only_corrupt_rows_have_received_is_not_lost() -> None:
    cluster = stored(b"old")
    for name in ("n1", "n2"):
        cluster.nodes[name].damage("k")
    cluster.put("n3", "k", b"new", options={"w": 3})
    cluster.nodes["n3"].damage("k")
    assert all(unread(cluster, name) for name in cluster.names)
    for _ in range(2):
        cluster.mend()
    assert [cluster.bodies(name, "k", r=3) for name in cluster.names] == [[b"new"]] * 3


def test_a_repair_in_an_lww_bucket_keeps_the_newest_version() -> None:
    cluster = stored(b"old", conflicts="latest")
    cluster.pass_time(1)
    cluster.put("n2", "k", b"new")
    cluster.pass_time(1)
    cluster.nodes["n1"].damage("k")
    unread(cluster, "n1")
    cluster.mend("n1")
    assert [v.body for v in cluster.nodes["n1"].owned("k").versions] == [b"new"]


def test_a_corrupt_file_without_other_replicas_can_only_be_overwritten() -> None:
    """Until then a read is answered with 503, not with "not found"."""
    cluster = stored(size=1, n=1)
    cluster.nodes["n1"].damage("k")
    for _ in range(2):
        with pytest.raises(QuorumNotMet):
            cluster.get("n1", "k")
        cluster.mend("n1")
    cluster.put("n1", "k", b"new")
    assert cluster.bodies("n1", "k") == [b"new"]


@pytest.mark.parametrize("at", ["n1", "n2"])
def test_a_corrupt_chunk_is_never_served(at: str) -> None:
    """Another node's chunk is sent instead. The corrupt one is set aside, counted once
    and replaced."""
    cluster = stored(BIG)
    node = cluster.nodes["n1"]
    digest = node.owned("k").versions[0].chunks[1]
    good = node.chunks.stored[digest]
    node.rot(digest)
    cluster.cut("n3")
    assert cluster.stream(at, "k") == BIG
    cluster.run(_read_here(cluster, digest))
    assert digest not in node.chunks.stored
    assert node.chunks.quarantine[digest] != good
    cluster.mend("n1")
    assert node.chunks.stored[digest] == good
    assert node.corrupt == ["chunk"]
    assert node.background.corruption_repair.progress() == (1, 0)


async def _read_here(cluster: TestCluster, digest: bytes) -> None:
    """Read the chunk on n1, so that this node surely notices the corruption."""
    with pytest.raises(Exception, match=r"[Cc]hunk"):
        await cluster.nodes["n1"].local.read_chunk(digest)


def test_a_missing_chunk_is_fetched_again_after_a_read() -> None:
    """A record still names it. It does not matter that nobody found it corrupt."""
    cluster = stored(BIG)
    node = cluster.nodes["n1"]
    digest = node.owned("k").versions[0].chunks[0]
    good = node.chunks.stored.pop(digest)
    assert cluster.stream("n1", "k") == BIG
    cluster.mend("n1")
    assert node.chunks.stored[digest] == good
    assert node.corrupt == []


def test_a_chunk_that_no_own_record_references_is_not_fetched() -> None:
    """A node that only reads for a client needs no copy."""
    cluster = stored(BIG, size=4)
    *_, outsider = cluster.ranking("k")
    assert cluster.stream(outsider, "k") == BIG
    cluster.mend(outsider)
    assert cluster.nodes[outsider].chunks.stored == {}


def test_a_chunk_that_no_node_can_send_is_retried() -> None:
    """The repair succeeds when a node that has it is back."""
    cluster = stored(BIG)
    node = cluster.nodes["n1"]
    digest = node.owned("k").versions[0].chunks[0]
    node.rot(digest)
    cluster.run(_read_here(cluster, digest))
    cluster.cut("n2")
    cluster.cut("n3")
    cluster.mend("n1")
    assert node.background.corruption_repair.progress() == (0, 1)
    cluster.heal("n3")
    cluster.mend("n1")
    assert node.background.corruption_repair.progress() == (1, 0)


def test_a_corrupt_record_is_repaired_together_with_its_chunks() -> None:
    cluster = stored(BIG)
    node = cluster.nodes["n1"]
    for digest in node.owned("k").versions[0].chunks:
        del node.chunks.stored[digest]
    node.damage("k")
    cluster.bodies("n1", "k")
    cluster.mend("n1")
    cluster.cut("n2")
    cluster.cut("n3")
    assert cluster.stream("n1", "k", r=1) == BIG


def test_an_unresponsive_peer_does_not_block_a_repair() -> None:
    """After a limited time the other answers are enough."""
    cluster = stored(size=5, n=5)
    cluster.link("n1", "n5").hang = True
    cluster.nodes["n1"].damage("k")
    assert unread(cluster, "n1")
    began = cluster.clock.seconds()
    cluster.mend("n1")
    assert not unread(cluster, "n1")
    assert cluster.clock.seconds() - began <= corruption_repair.REPLY_TIMEOUT_S + 1


def test_the_number_of_waiting_repairs_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """The scrub finds the rest again."""
    monkeypatch.setattr(corruption_repair, "QUEUE_MAX", 2)
    repair = TestCluster(1).nodes["n1"].background.corruption_repair
    for i in range(5):
        repair.record_corrupt(b"bucket-1", b"%d" % i)
    assert repair.progress() == (0, 2)


def test_a_disk_full_of_corrupt_records_is_repaired_without_a_wrong_response() -> None:
    """Each record of one node is corrupt at a random place, and clients read all of them
    before the scrub."""
    cluster = TestCluster(3)
    for i in range(40):
        cluster.put(cluster.names[i % 3], f"f{i}", b"%d" % i)
    cluster.pass_time(2)
    node = cluster.nodes["n2"]
    records = {f"f{i}": node.owned(f"f{i}") for i in range(40)}
    for key in records:
        node.damage(key, at=cluster.rng.randrange(80))
    for i in range(40):
        assert cluster.bodies(cluster.names[i % 3], f"f{i}") == [b"%d" % i]
    cluster.scrub("n2")
    assert {key: node.owned(key) for key in records} == records
    assert node.corrupt == ["record"] * 40


def test_peers_get_an_error_for_a_corrupt_record() -> None:
    """An empty record would claim that there is no file. Merging into the record still works."""
    cluster = stored()
    cluster.nodes["n1"].damage("k")
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    for op in (peer_messages.Read(bucket_id, b"k", True), peer_messages.Inspect(bucket_id, b"k")):
        with pytest.raises(Corrupt):
            cluster.wait(cluster.nodes["n2"].view.replica("n1").call(op))
    scan = peer_messages.Scan(bucket_id, b"", b"", 10)
    assert cluster.wait(cluster.nodes["n2"].view.replica("n1").call(scan)).corrupt == (b"k",)
    merged = cluster.wait(
        cluster.nodes["n2"].view.replica("n1").call(peer_messages.Merge(bucket_id, b"k", Record()))
    )
    assert isinstance(merged, peer_messages.MergeReply)
    assert merged.context == {}


def test_owners_that_never_had_a_file_do_not_prove_that_it_does_not_exist() -> None:
    """The bucket has just got more copies, and the only copy of the file is corrupt."""
    cluster = TestCluster(3)
    change = cluster.nodes["n1"].coordinator.put_bucket
    cluster.run(change("b", BucketProperties(n=1)))
    cluster.put("n1", "k", b"old")
    holder = cluster.ranking("k")[0]
    cluster.run(change("b", BucketProperties(n=3)))
    cluster.nodes[holder].damage("k")
    for _ in range(2):
        with pytest.raises(QuorumNotMet):
            cluster.get("n1", "k")
        cluster.mend()
        cluster.pass_time(corruption_repair.MUTUAL_WAIT_S)
        cluster.mend()
        cluster.spread()
    cluster.put("n1", "k", b"new")
    cluster.pass_time(1)
    cluster.spread()
    assert [cluster.bodies(name, "k", r=3) for name in cluster.names] == [[b"new"]] * 3
    assert [node.buckets.previous_copies for node in cluster.nodes.values()] == [{}] * 3


@pytest.mark.parametrize("is_outdated", [False, True])
@pytest.mark.parametrize(("size", "at"), [(10, -1), (10, 2), (5000, -1), (CHUNK_BYTES, -1)])
def test_a_future_owner_repairs_the_only_replica_if_it_has_the_same_record(
    size: int, at: int, is_outdated: bool
) -> None:
    """It has the copy from an earlier ring, and its transfer waits for the corrupt record."""
    cluster = TestCluster(2)
    cluster.run(cluster.nodes["n1"].coordinator.put_bucket("b", BucketProperties(n=1)))
    cluster.spread()
    owner, future_owner = cluster.ranking("k")
    node = cluster.nodes[owner]
    cluster.put(owner, "k", body_of(size))
    merge = peer_messages.Merge(node.buckets.get("b").bucket_id, b"k", node.owned("k"))
    cluster.run(deliver_record(node.view, node.view.replica(future_owner), merge, None))
    if is_outdated:
        cluster.put(owner, "k", b"newer")
    cluster.change(future_owner)
    node.damage("k", at=at)
    assert unread(cluster, owner)
    cluster.mend()
    assert unread(cluster, owner) == is_outdated
    if not is_outdated:
        assert node.owned("k") == merge.record


@pytest.mark.parametrize("at", range(4))
@pytest.mark.parametrize("properties", [{}, {"quorum": "strict"}, LATEST])
@pytest.mark.parametrize("attempt", [None, Attempt(b"0123456789abcdef", first=False)])
def test_a_lost_file_can_be_written_and_deleted_through_any_node(
    attempt: Attempt | None, properties: dict[str, Any], at: int
) -> None:
    """The last node of the ranking does not own the file, and asks an owner for a dot."""
    for body in (b"new", None):
        cluster = stored(size=4, **properties)
        ranking = cluster.ranking("k")
        for name in ranking[:3]:
            cluster.nodes[name].damage("k")
            unread(cluster, name)
        cluster.mend()
        if body is None:
            cluster.delete(ranking[at], "k", attempt=attempt)
        else:
            cluster.put(ranking[at], "k", body, attempt=attempt)
        for name in cluster.names:
            assert cluster.bodies(name, "k") == ([] if body is None else [body])


def test_a_record_is_not_lost_because_its_owners_wait_for_the_node_for_a_moment() -> None:
    """After a restart they do not know yet if the node has hints for them."""
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"body")
    cluster.pass_time(1)
    n2 = cluster.nodes["n2"]
    n2.damage("k")
    assert cluster.bodies("n2", "k") == [b"body"]
    others = [cluster.nodes[name].view for name in ("n1", "n3")]
    for view in others:
        view.hint_holders = lambda: ("n2",)  # type: ignore[method-assign]
    cluster.mend("n2")
    assert n2.background.corruption_repair.progress() == (0, 1)
    for view in others:
        del view.hint_holders
    cluster.mend("n2")
    assert len(n2.owned("k").siblings()) == 1


def test_a_corrupt_record_is_repaired_although_its_file_has_lost_a_chunk() -> None:
    cluster = stored(BIG)
    node = cluster.nodes["n1"]
    record, chunks = node.owned("k"), dict(node.drive.chunks)
    for each in cluster.up:
        del each.drive.chunks[min(chunks)]
    del node.drive.chunks[max(chunks)]
    node.damage("k")
    cluster.scrub("n1")
    assert not unread(cluster, "n1")
    assert node.owned("k") == record
    assert node.drive.chunks.keys() == chunks.keys() - {min(chunks)}
    cluster.nodes["n2"].drive.chunks.update(chunks)
    cluster.mend("n1")
    assert node.drive.chunks == chunks


def test_a_chunk_that_is_repaired_while_its_file_is_deleted_is_freed(monkeypatch) -> None:
    cluster, fetched = stored(BIG), Deferred[bytes]()
    node = cluster.nodes["n1"]
    digest, data = node.drive.chunks.popitem()
    monkeypatch.setattr(corruption_repair, "fetch_chunk", lambda *_: fetched)
    repairing = cluster.begin(node.background.corruption_repair.fetch_now([digest]))
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    fetched.callback(data)
    cluster.wait(repairing)
    cluster.pass_time(1)
    assert not node.drive.chunks


@pytest.mark.parametrize("lost_index", [0, 1, 2])
def test_one_lost_chunk_stays_reported_although_the_others_are_repaired(lost_index: int) -> None:
    cluster = stored(BIG)
    node = cluster.nodes["n1"]
    digests = sorted(node.chunks.stored)
    lost_digest = digests[lost_index]
    for name in ("n2", "n3"):
        del cluster.nodes[name].chunks.stored[lost_digest]
    for digest in digests:
        node.rot(digest)
    cluster.scrub("n1")
    assert set(node.chunks.stored) == set(digests) - {lost_digest}
    assert node.background.corruption_repair.progress() == (2, 1)


def test_a_repair_takes_the_siblings_of_all_owners() -> None:
    cluster = stored()
    for name in ("n2", "n3"):
        write(cluster, name, "k", name.encode(), context={})
    node = cluster.nodes["n1"]
    node.damage("k")
    node.records.request_repair(node.buckets.get("b").bucket_id, b"k")
    cluster.mend("n1")
    assert {version.body for version in node.owned("k").siblings()} == {b"x", b"n2", b"n3"}
