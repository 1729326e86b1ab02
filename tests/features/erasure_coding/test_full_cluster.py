"""A full cluster with erasure-coded files has a way out, and reports its space truthfully."""

import pytest

from dynamo.features.erasure_coding import fragment_builder, scanner
from dynamo.features.erasure_coding.rules.sampling import SAMPLE_MAX, ChunkSample
from dynamo.kernel.ring.ring import RingMember
from tests.features.erasure_coding.cluster import CodedCluster, content
from tests.features.erasure_coding.test_files import problems

SIZE = 1200
ZONE = RingMember("n1").zone


def with_files(count: int, size: int = 4) -> CodedCluster:
    """Return a ring of four members, whose files are coded as 2+2."""
    cluster = CodedCluster(size, members=4)
    for number in range(count):
        cluster.put("n1", f"k{number}", content(SIZE, str(number)))
    cluster.work(at=cluster.names[:4])
    assert schemes(cluster, cluster.names) == {2}
    return cluster


def limit(cluster: CodedCluster, name: str, free: int, reserve: int = 0) -> None:
    """Leave a node so many bytes for further chunks."""
    chunks = cluster.nodes[name].chunks
    chunks.bytes_max, chunks.reserve = chunks.bytes_used() + free, reserve


def schemes(cluster: CodedCluster, names: list[str]) -> set[int]:
    return {fragment.k for name in names for fragment in cluster.fragments(name)}


def settle(cluster: CodedCluster, names: list[str], times: int = 2) -> None:
    for _ in range(times):
        cluster.pass_time(fragment_builder.DISK_FULL_BACKOFF_S + scanner.RETRY_MAX_S)
        cluster.work(at=names)


def begin_removal(cluster: CodedCluster, dead: str) -> list[str]:
    staying = [name for name in cluster.names if name != dead]
    cluster.cut(dead)
    cluster.change(*staying, removed=dead)
    return staying


def saved_bytes(cluster: CodedCluster) -> int:
    codes = cluster.nodes["n1"].erasure_coding
    (plan,) = filter(None, map(codes.plans.plan_for, codes.plans.watched_buckets))
    return cluster.run(codes.status.totals([plan]))[plan.bucket_id].saved_bytes


@pytest.mark.parametrize("rank", [0, 3])
@pytest.mark.long
def test_a_delete_frees_fragments_while_a_dead_node_is_being_removed(rank: int) -> None:
    cluster = with_files(1)
    staying = begin_removal(cluster, cluster.ranking("k0")[rank])
    for name in staying:
        limit(cluster, name, 0)
    cluster.delete(staying[0], "k0")
    cluster.work(at=staying)
    assert not any(cluster.nodes[name].drive.chunks for name in staying)
    assert cluster.reap() == 3  # The tombstones stay, in case the node returns.


def test_a_delete_frees_fragments_during_a_join_when_the_joiner_agrees() -> None:
    cluster = with_files(1, 5)
    cluster.change(*cluster.names)
    cluster.delete("n1", "k0")
    cluster.pass_time(1)
    cluster.cut("n5")
    cluster.work()
    assert cluster.stored_bytes() == 2 * SIZE
    cluster.heal()
    cluster.work()
    assert cluster.stored_bytes() == 0


@pytest.mark.long
def test_fragments_stay_during_a_removal_if_only_the_dead_node_has_the_record() -> None:
    cluster = with_files(1)
    dead, *wiped, holder = cluster.ranking("k0")
    layout = cluster.nodes[holder].view.layout
    for name in wiped:
        cluster.wipe(name).view.layout = layout
    cluster.spread_code()
    settle(cluster, begin_removal(cluster, dead))
    assert cluster.nodes[wiped[0]].erasure_coding.freeing.candidates
    assert cluster.fragments(holder)


@pytest.mark.long
def test_a_new_node_frees_space_on_disks_that_are_completely_full() -> None:
    cluster = with_files(4, 5)
    for name in cluster.names[:4]:
        limit(cluster, name, 0, reserve=SIZE // 3)
    cluster.change(*cluster.names)
    cluster.switch()
    cluster.end()
    settle(cluster, cluster.names, 4)
    assert {node.chunks.bytes_used() for node in cluster.up} == {4 * SIZE // 3}
    assert cluster.read_without(["n1"], "k0") == [content(SIZE, "0")]


@pytest.mark.long
def test_a_conversion_that_does_not_fit_waits_until_files_are_deleted() -> None:
    cluster = with_files(6)
    staying = begin_removal(cluster, "n4")
    for name in staying:
        limit(cluster, name, 2 * SIZE)  # Replicas need 3 * SIZE more.
    settle(cluster, staying, 3)
    assert schemes(cluster, staying) == {2}
    assert ("conversion_waits", "warn") in problems(cluster)
    for key in ("k0", "k1"):
        cluster.delete("n1", key)
    settle(cluster, staying, 4)
    assert schemes(cluster, staying) == {1}
    assert ("conversion_waits", "warn") not in problems(cluster)


def test_a_deleted_bucket_that_waits_for_a_node_is_reported() -> None:
    cluster = with_files(1)
    cluster.cut("n4")
    cluster.run(cluster.nodes["n1"].coordinator.delete_bucket("b", purge=True))
    cluster.work()
    assert ("freeing_waits", "note") in problems(cluster)


@pytest.mark.long
def test_saved_space_counts_shared_chunks_once() -> None:
    cluster = CodedCluster(4)
    for number in range(5):
        cluster.put("n1", f"k{number}", content(SIZE))
    cluster.pass_time(1)
    replicated = cluster.stored_bytes()
    cluster.work()
    assert saved_bytes(cluster) == replicated - cluster.stored_bytes() < 5 * SIZE


@pytest.mark.long
def test_saved_space_counts_fragments_that_are_not_freed_yet() -> None:
    cluster = with_files(2)
    assert saved_bytes(cluster) == 2 * SIZE
    cluster.delete("n1", "k0")
    cluster.pass_time(1)
    assert saved_bytes(cluster) == 3 * SIZE - cluster.stored_bytes() == -SIZE


def test_a_sample_of_chunks_is_bounded_and_estimates_their_number() -> None:
    sample = ChunkSample[None]()
    for number in range(30_000):
        sample.add(content(32, str(number % 20_000)), None)
    assert len(sample.values) <= SAMPLE_MAX
    assert sample.weight * len(sample.values) == pytest.approx(20_000, rel=0.05)


def test_a_full_owner_frees_its_part_of_an_upload_that_succeeded_without_it() -> None:
    cluster = CodedCluster(3, "")
    limit(cluster, "n3", SIZE // 2)
    cluster.put("n1", "k", content(SIZE))
    cluster.delete("n1", "k")
    assert cluster.nodes["n3"].drive.chunks
    cluster.pass_time(90)
    assert cluster.stored_bytes() == 0


def join(cluster: CodedCluster, zone: str) -> None:
    """Add n5 in this zone."""
    layout = cluster.find_layout()
    cluster.adopt_layout(layout.change([*layout.members, RingMember("n5", zone=zone)], ""))
    cluster.switch()
    cluster.end()
    cluster.compare_all()


@pytest.mark.parametrize(("zone", "free", "k"), [("second", 4 * SIZE, 1), (ZONE, SIZE, 3)])
@pytest.mark.long
def test_no_member_begins_a_conversion_that_would_fill_the_new_node(zone, free, k) -> None:
    cluster = with_files(6, 5)
    for name in cluster.names:
        limit(cluster, name, free if name == "n5" else 20 * SIZE)
    join(cluster, zone)
    settle(cluster, cluster.names)
    assert schemes(cluster, cluster.names) == {2}
    assert cluster.nodes["n5"].chunks.bytes_used() == 0
    assert ("conversion_waits", "warn") in problems(cluster)
    limit(cluster, "n5", 20 * SIZE)
    settle(cluster, cluster.names)
    assert schemes(cluster, cluster.names) == {k}


@pytest.mark.long
def test_the_forecast_of_a_conversion_counts_shared_chunks_once() -> None:
    cluster = CodedCluster(4)
    for number in range(12):
        cluster.put("n1", f"k{number}", content(SIZE))
    cluster.work()
    staying = begin_removal(cluster, "n4")
    for name in staying:
        limit(cluster, name, 3 * SIZE)
    settle(cluster, staying, 3)
    assert schemes(cluster, staying) == {1}


@pytest.mark.parametrize("history", ["version", "tombstone", "same content"])
def test_an_older_record_is_no_proof_that_fragments_were_superseded(history: str) -> None:
    cluster = CodedCluster(4)
    dead, *others = cluster.ranking("k")
    cluster.store("k", content(SIZE) if history == "same content" else b"old")
    if history != "version":
        cluster.delete(dead, "k")
    cluster.pass_time(1)
    for name in others:
        cluster.cut(name)
    cluster.put(dead, "k", content(SIZE), options={"w": 1})
    cluster.heal()
    cluster.work("coding", at=[dead])
    settle(cluster, begin_removal(cluster, dead))
    assert all(map(cluster.fragments, others))
    assert "removal must end" in cluster.nodes[others[0]].erasure_coding.freeing.wait_reason()


def test_a_delete_from_before_the_removal_frees_fragments_if_any_owner_remembers_it() -> None:
    cluster = with_files(1)
    dead, leader, *_ = cluster.ranking("k0")
    cluster.cut(dead)
    cluster.delete(leader, "k0")
    cluster.pass_time(1)
    cluster.forget_evidence(leader)
    settle(cluster, staying := begin_removal(cluster, dead))
    assert not any(map(cluster.fragments, staying))
