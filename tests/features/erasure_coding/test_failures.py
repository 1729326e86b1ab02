"""Faults that have cost other stores coded files, or have kept their repair from ending."""

from typing import Any

import pytest

from dynamo.errors import BadRequest, MissingChunks, Overloaded
from dynamo.features.erasure_coding import scanner, stripes
from dynamo.features.erasure_coding.messages import ComputeChunk, FragmentsLost, Source
from tests.features.erasure_coding.cluster import BODY, CodedCluster, content
from tests.features.erasure_coding.test_files import STORED, problems, read_range
from tests.kernel.repair import test_isolated_files as isolated


def stored(size: int = 6) -> CodedCluster:
    cluster = CodedCluster(size)
    cluster.store()
    return cluster


def disks(cluster: CodedCluster) -> dict[str, dict[bytes, bytes]]:
    return {node.name: dict(node.drive.chunks) for node in cluster.up}


def rot(cluster: CodedCluster, index: int, stripe: int) -> None:
    name = cluster.holders()[index]
    cluster.nodes[name].rot(cluster.fragments(name)[0].own_chunks[stripe])


def settle(cluster: CodedCluster, times: int = 3) -> None:
    for _ in range(times):
        cluster.mend()
        cluster.work()
        cluster.pass_time(scanner.RETRY_MAX_S)


def is_checking(cluster: CodedCluster) -> bool:
    tasks = [node.erasure_coding.rebuilding for node in cluster.up]
    return any(task.is_checking(scan.plan) for task in tasks for scan in task.scans.values())


def test_a_read_waits_for_a_suspected_holder_whose_fragment_it_needs() -> None:
    """A member that has just started is suspected until its handshake."""
    cluster = stored()
    reader, *others = cluster.holders()
    cluster.cut(others[-1])
    cluster.cut(others[-2])
    cluster.told(reader, others[-3], "suspect")
    for link in cluster.around(others[-3]):
        link.delay = 0.05
    assert cluster.bodies(reader, "k") == [BODY]


@pytest.mark.parametrize("lost", [0, 4])
def test_corruption_found_during_a_rebuild_does_not_stop_it(lost: int) -> None:
    """Four fragments are damaged in all, but no stripe lacks more than two chunks."""
    cluster = stored()
    before = disks(cluster)
    for stripe in range(3):
        rot(cluster, 1 + stripe, stripe)
    cluster.replace_disks(cluster.holders()[lost])
    settle(cluster)
    assert disks(cluster) == before


def test_a_stripe_that_is_lost_is_reported_and_the_others_are_still_repaired() -> None:
    cluster = stored()
    first = cluster.holders()[0]
    later = cluster.fragments(first)[0].own_chunks[1]
    whole = cluster.nodes[first].drive.chunks[later]
    for index, stripe in ((0, 0), (1, 0), (2, 0), (0, 1)):
        rot(cluster, index, stripe)
    for name in cluster.holders()[:3]:
        cluster.scrub(name)
    settle(cluster, 5)
    assert ("files_lost", "bad") in problems(cluster)
    assert cluster.nodes[first].drive.chunks[later] == whole
    assert read_range(cluster, first, 300, 950) == BODY[300:]
    with pytest.raises(MissingChunks):
        cluster.bodies(first, "k")
    cluster.delete(first, "k")
    cluster.pass_time(scanner.LOST_RETRY_MAX_S)
    settle(cluster)
    assert (problems(cluster), cluster.stored_bytes()) == (set(), 0)


def test_a_lost_file_does_not_keep_the_rebuild_of_the_others_from_ending() -> None:
    cluster = stored()
    cluster.store("other", content(seed="other"))
    holders = cluster.holders()
    for index in (1, 2):
        node = cluster.nodes[holders[index]]
        node.rot(next(f for f in cluster.fragments(node.name) if f.key == b"k").own_chunks[0])
    cluster.replace_disks(holders[0])
    settle(cluster)
    assert [fragment.key for fragment in cluster.fragments(holders[0])] == [b"other"]
    assert ("files_lost", "bad") in problems(cluster)
    assert not is_checking(cluster)


@pytest.mark.parametrize("has_source", [True, False])
def test_lost_fragments_are_rebuilt_from_another_file_with_the_same_chunks(
    has_source: bool,
) -> None:
    cluster = stored()
    before = cluster.placed()
    cluster.replace_disks(*[n for n in cluster.holders() if n != cluster.ranking("k")[0]][:3])
    cluster.put(cluster.ranking("source")[0], "source", BODY if has_source else content(seed="2"))
    cluster.work("rebuilding")
    assert (cluster.placed() == before) == has_source
    assert (("files_lost", "bad") in problems(cluster)) != has_source
    if has_source:
        cluster.delete(cluster.ranking("source")[0], "source")
        assert cluster.read_without(cluster.holders()[-2:]) == [BODY]


def test_a_holder_that_hangs_does_not_stop_a_rebuild() -> None:
    cluster = stored()
    empty, hanging = cluster.holders()[0], cluster.holders()[2]
    before = disks(cluster)
    cluster.replace_disks(empty)
    for link in cluster.around(hanging):
        link.hang = True
    others = [node.erasure_coding.rebuilding for node in cluster.up if node.name != hanging]
    for _ in range(20):
        cluster.pass_time(2)
        for task in others:
            cluster.run(task.step())
    assert disks(cluster) == before


@pytest.mark.parametrize("lost", [0, 5])
def test_miscomputing_member_corrupts_no_fragment(
    monkeypatch: pytest.MonkeyPatch, lost: int
) -> None:
    cluster, usual = stored(), stripes.compute_reply
    before = disks(cluster)

    def flipped(*given: Any) -> Any:
        reply = usual(*given)
        return type(reply)(reply.data[::-1], reply.digest, reply.sizes)

    monkeypatch.setattr(stripes, "compute_reply", flipped)
    cluster.replace_disks(cluster.holders()[lost])
    settle(cluster)
    assert disks(cluster) == before


@pytest.mark.parametrize(("k", "index", "indexes"), [(0, 0, ()), (2, 4, (0, 1)), (2, 0, (1, 1))])
def test_chunks_that_do_not_form_a_stripe_are_rejected(
    k: int, index: int, indexes: tuple[int]
) -> None:
    cluster = CodedCluster(3)
    op = ComputeChunk(k, index, tuple([Source(each, bytes(32), "n1") for each in indexes]))
    with pytest.raises(BadRequest):
        cluster.run(cluster.nodes["n1"].erasure_coding.builder.stripes.compute_for_peer(op))


def test_a_chunk_file_that_somebody_has_deleted_is_back_after_a_read() -> None:
    cluster = stored()
    before, name = disks(cluster), cluster.holders()[1]
    for digest in cluster.fragments(name)[0].own_chunks:
        cluster.nodes[name].chunks.delete(digest)
    assert cluster.bodies(name, "k") == [BODY]
    settle(cluster)
    assert disks(cluster) == before


def test_a_corrupt_row_stays_until_all_owners_have_heard_of_it() -> None:
    cluster = stored()
    name, before = cluster.ranking("k")[5], cluster.placed()
    table = cluster.nodes[name].engine.tables["fragments"]
    table.set(table.keys[0], table.values[table.keys[0]][:-1])
    for link in cluster.around(name):
        link.refuse = lambda op: Overloaded("work") if isinstance(op, FragmentsLost) else None
    cluster.nodes[name].erasure_coding.rebalance.schedule_repair(table.keys[0][:8], table.keys[0])
    cluster.work()
    for link in cluster.around(name):
        link.refuse = lambda op: None
    settle(cluster)
    assert cluster.placed() == before


def test_a_coded_file_reaches_the_next_bucket_of_its_name_although_a_fragment_is_lost() -> None:
    """Its nodes could not know that the bucket had been deleted."""
    cluster = CodedCluster(9, "2+2")
    alone, others = cluster.ranking("k")[:4], cluster.ranking("k")[4:]
    deleter = cluster.nodes[others[0]]
    isolated.link(cluster, alone, others, up=False)
    cluster.run(deleter.coordinator.delete_bucket("b"))
    cluster.pass_time(1)
    cluster.put(alone[0], "k", BODY)
    cluster.work(at=alone)
    assert cluster.marks() == [True] * 3
    first = next(cluster.nodes[name] for name in alone if cluster.fragments(name)[0].index == 0)
    for digest in list(first.drive.chunks):
        first.chunks.delete(digest)
    cluster.heal()
    for name in alone:
        cluster.wait(cluster.nodes[name].buckets.merge([deleter.buckets.get("b")]))
    isolated.clean_up(cluster)
    assert cluster.bodies(deleter.name, "k") == [BODY]


def test_tail_is_split_although_a_longer_version_shares_the_chunk_unsplit() -> None:
    cluster, short = CodedCluster(), content(450)
    cluster.store(body=short[:400] + content(2400, "long") + short[400:])
    cluster.put("n1", "k", short)
    cluster.work("coding")
    cluster.work()
    assert {f.cut is not None for name in cluster.names for f in cluster.fragments(name)} == {True}
    assert cluster.read_without(cluster.holders()[:2]) == [short]


def test_the_fragments_of_a_wider_scheme_are_shown_until_they_are_freed() -> None:
    cluster = stored()
    cluster.set_code("off")
    codes = cluster.nodes["n1"].erasure_coding
    (plan,) = filter(None, map(codes.plans.plan_for, codes.plans.watched_buckets))
    replies = cluster.run(codes.status.find_fragments(plan, b"k"))
    assert sum(len(reply.fragments) for reply in replies.values()) == 6


def test_disabling_coding_revives_no_file_and_gc_waits_for_down_member() -> None:
    cluster = stored(7)
    down = cluster.ranking("k")[6]
    cluster.cut(down)
    cluster.delete(cluster.ranking("k")[0], "k")
    cluster.work(at=cluster.ranking("k")[:6])
    assert ("freeing_waits", "note") in problems(cluster)
    assert cluster.stored_bytes() == STORED
    cluster.set_code("off")
    cluster.heal()
    settle(cluster)
    assert (cluster.stored_bytes(), problems(cluster)) == (0, set())


def test_a_disk_is_lost_while_the_scheme_changes_and_changes_back() -> None:
    cluster = stored()
    before = disks(cluster)
    cluster.set_code("3+2")
    cluster.work("rebuilding")
    cluster.replace_disks(*cluster.holders()[:2])
    cluster.set_code("4+2")
    settle(cluster)
    assert disks(cluster) == before


def test_a_disk_that_is_lost_again_during_its_rebuild_is_filled_in_the_end() -> None:
    cluster = stored()
    for number in range(3):
        cluster.store(f"k{number}", content(seed=str(number)))
    before, name = disks(cluster), cluster.holders()[3]
    cluster.replace_disks(name)
    owner = next(node for node in cluster.up if node.name != name and node.owned("k").versions)
    while not cluster.fragments(name):
        assert cluster.run(owner.erasure_coding.rebuilding.step())
    cluster.replace_disks(name)
    settle(cluster)
    assert disks(cluster) == before
    assert not is_checking(cluster)
