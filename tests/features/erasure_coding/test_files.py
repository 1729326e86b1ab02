"""Tests of coded files on clusters in memory: their room, reads, repair and moves."""

from functools import partial
from itertools import combinations
from unittest.mock import Mock

import pytest
from twisted.internet.task import deferLater

from dynamo.errors import MissingChunks
from dynamo.features.erasure_coding import chunk_lookup, fragment_builder, holder, scanner
from dynamo.features.erasure_coding.messages import ComputeChunk, FindChunks
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.storage.disk.chunks import CACHED_END
from dynamo.kernel.storage.records import actor_epochs, chunk_references
from dynamo.kernel.storage.records.chunk_pins import is_client_upload
from dynamo.ops.redundancy.rules import find_problems
from tests.features.erasure_coding.cluster import BODY, CHUNK, CodedCluster, content
from tests.support.disk import build_sweep
from tests.support.surveys import survey, take_inventory

STORED = len(BODY) + 2 * (2 * CHUNK + 38)
"""The bytes that `BODY` takes with 4+2. Its third stripe has 150 bytes, and is cut."""


def read_range(cluster: CodedCluster, at: str, start: int, stop: int) -> bytes:
    found = cluster.get(at, "k", r=1)
    pieces = cluster.nodes[at].coordinator.stream(found, found.record.versions[0], start, stop)

    async def read() -> bytes:
        return b"".join([piece async for piece in pieces])

    return cluster.run(read())


def problems(cluster: CodedCluster) -> set[tuple[str, str]]:
    take_inventory(cluster)
    found = [p for node in cluster.up for p in node.erasure_coding.status.problems()]
    found += [p for node in cluster.up for p in find_problems(survey(cluster, node.name))]
    return {(p.code, p.severity) for p in found}


@pytest.mark.long
def test_a_coded_file_takes_half_the_space_and_survives_any_two_losses() -> None:
    cluster = CodedCluster()
    cluster.store()
    assert cluster.marks() == [True] * 3
    assert cluster.stored_bytes() == STORED
    assert cluster.placed() == {name: [(4, i)] for i, name in enumerate(cluster.holders())}
    for lost in combinations(cluster.names, 2):
        assert cluster.read_without(lost) == [BODY]


@pytest.mark.long
def test_a_healthy_read_asks_one_holder_and_a_degraded_one_gives_any_range() -> None:
    cluster, ranges = CodedCluster(7), ((0, 1), (150, 160), (99, 401), (830, 840), (399, 950))
    cluster.store()
    for start, stop in ranges:
        cluster.sent.clear()
        assert read_range(cluster, cluster.ranking("k")[-1], start, stop) == BODY[start:stop]
        assert sum(isinstance(op, FindChunks) for *_, op in cluster.sent) <= 1
    first, second, *_, entry = cluster.holders()
    cluster.cut(first)
    cluster.cut(second, known=False)
    for start, stop in (*ranges, (949, 950)):
        assert read_range(cluster, entry, start, stop) == BODY[start:stop]
    cluster.heal(second)
    assert ("fragments_missing", "warn") in problems(cluster)


def test_a_degraded_download_may_use_the_page_cache(monkeypatch) -> None:
    cluster = CodedCluster()
    cluster.store()
    first, *_, entry = cluster.holders()
    cluster.cut(first)
    chunks = cluster.nodes[cluster.holders()[1]].records.chunks
    monkeypatch.setattr(chunks, "read", Mock(wraps=chunks.read))
    assert read_range(cluster, entry, 0, 10) == BODY[:10]
    assert {call.args[2] for call in chunks.read.mock_calls} == {CACHED_END}


def test_a_holder_that_hangs_delays_a_download_once() -> None:
    cluster = CodedCluster()
    cluster.store()
    hanging = next(name for name in cluster.holders() if name != cluster.ranking("k")[0])
    for link in cluster.around(hanging):
        link.hang = True
    began = cluster.schedule.now
    assert cluster.bodies(cluster.ranking("k")[0], "k", r=1) == [BODY]
    assert cluster.schedule.now - began < 5


@pytest.mark.long
def test_small_young_and_unfinished_files_keep_their_replicas() -> None:
    cluster = CodedCluster()
    cluster.set_code("4+2", after_s=600)
    for key, size in (("small", CHUNK), ("k\0part/1/00001", 900), ("young", 900)):
        cluster.put("n1", key, content(size, key))
    cluster.work()
    assert not cluster.placed()
    cluster.pass_time(600)
    cluster.work()
    assert {f.key for name in cluster.names for f in cluster.fragments(name)} == {b"young"}


@pytest.mark.parametrize(
    "body",
    [content(101), content(380), content(401), bytes(950), content(50) * 18],
    ids=["cut", "not cut", "one piece", "zeros", "equal chunks"],
)
def test_short_stripes_and_equal_chunks_are_computed_too(body: bytes) -> None:
    cluster = CodedCluster()
    cluster.store(body=body)
    assert all(cluster.marks())
    assert cluster.read_without(cluster.holders()[:2]) == [body]


@pytest.mark.long
def test_a_long_file_is_built_in_slices_and_counted_in_small_jobs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(holder, "SLICE_S", 0.02)
    monkeypatch.setattr(chunk_lookup, "WINDOW", 8)
    monkeypatch.setattr(chunk_references, "CHUNKS_PER_JOB", 5)
    cluster, body = CodedCluster(), content(4750)
    cluster.store(body=body)
    assert cluster.stored_bytes() == len(body) + 2 * 12 * CHUNK
    assert cluster.read_without(cluster.holders()[1:3]) == [body]
    cluster.delete("n1", "k")
    cluster.work()
    assert cluster.stored_bytes() == 0


@pytest.mark.long
def test_preexisting_files_are_erasure_coded_and_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    """The agenda and the pages of a walk are too small for all of them."""
    monkeypatch.setattr(scanner, "QUEUE_MAX", 2)
    monkeypatch.setattr(scanner, "PAGE_ROWS", 2)
    cluster = CodedCluster(4, code="")
    for number in range(6):
        cluster.put("n1", f"k{number}", content(400, str(number)))
    cluster.set_code("4+2")
    for _ in range(3):
        cluster.work()
        cluster.pass_time(scanner.OVERFLOW_RESCAN_S)
    assert cluster.stored_bytes() == 6 * 800
    codes = cluster.nodes["n1"].erasure_coding
    (total,) = cluster.run(
        codes.status.totals(scan.plan for scan in codes.coding.scans.values())
    ).values()
    assert (total.coded_bytes, total.saved_bytes, total.waiting_bytes, total.is_exact) == (
        2400,
        2400,
        0,
        True,
    )


def test_replaced_and_deleted_files_free_their_space() -> None:
    cluster = CodedCluster()
    cluster.store()
    cluster.store(body=content(seed="new"))
    assert cluster.stored_bytes() == STORED
    cluster.delete("n1", "k")
    cluster.work()
    assert (cluster.placed(), cluster.stored_bytes()) == ({}, 0)


def test_holders_remind_a_primary_owner_that_has_restarted() -> None:
    cluster = CodedCluster()
    cluster.store()
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    first = cluster.ranking("k")[0]
    cluster.believe(first, "dead")
    cluster.work("rebalance")
    cluster.restart(first)
    cluster.heal()
    cluster.work()
    assert cluster.stored_bytes() == 0


def test_tasks_have_a_short_idle_interval_after_a_restart() -> None:
    cluster = CodedCluster(3)
    assert (
        max(task.idle_s for task in cluster.restart("n1").erasure_coding.tasks)
        < scanner.RETRY_MAX_S
    )


@pytest.mark.long
def test_a_deleted_bucket_frees_its_fragments_when_no_member_has_a_record() -> None:
    cluster = CodedCluster()
    cluster.store()
    cluster.run(cluster.nodes["n1"].coordinator.delete_bucket("b", purge=True))
    cluster.work()
    assert len(cluster.placed()) == 6
    for node in cluster.up:
        while cluster.run(node.background.bucket_cleanup.step()):
            pass
    cluster.work()
    assert (cluster.placed(), cluster.stored_bytes()) == ({}, 0)


@pytest.mark.long
def test_two_empty_disks_get_their_fragments_back() -> None:
    cluster = CodedCluster()
    cluster.store()
    before = cluster.placed()
    emptied = cluster.holders()[0], cluster.holders()[5]
    cluster.replace_disks(*emptied)
    for name in emptied:
        cluster.wait(cluster.nodes[name].node_state.end_refill())
    cluster.compare_all()
    assert ("fragments_missing", "bad") in problems(cluster)
    cluster.work()
    assert (cluster.placed(), cluster.stored_bytes()) == (before, STORED)
    assert not problems(cluster)


def test_empty_disk_receives_only_its_own_fragments() -> None:
    """The other holders compute them, so its link is not the limit."""
    cluster = CodedCluster()
    cluster.store()
    name = cluster.holders()[1]
    cluster.replace_disks(name)
    cluster.sent.clear()
    cluster.work()
    asked = [(here, there) for here, there, op in cluster.sent if isinstance(op, ComputeChunk)]
    assert [here for here, _ in asked] == [name] * 3
    assert (
        cluster.stored_bytes(),
        cluster.nodes[name].erasure_coding.builder.readers.decoded_count,
    ) == (
        STORED,
        0,
    )


@pytest.mark.long
def test_a_file_with_too_few_fragments_is_reported_and_never_misread() -> None:
    cluster = CodedCluster()
    cluster.store()
    cluster.replace_disks(
        *[name for name in cluster.holders() if name != cluster.ranking("k")[0]][:3]
    )
    cluster.work()
    assert ("files_lost", "bad") in problems(cluster)
    with pytest.raises(MissingChunks):
        cluster.bodies(cluster.ranking("k")[0], "k", r=3)


@pytest.mark.parametrize("index", [1, 5])
def test_scrub_triggers_reconstruction_of_a_corrupt_chunk(index: int) -> None:
    cluster = CodedCluster()
    cluster.store()
    name = cluster.holders()[index]
    node, before = cluster.nodes[name], dict(cluster.nodes[name].drive.chunks)
    node.rot(cluster.fragments(name)[0].own_chunks[1])
    cluster.scrub(name)
    cluster.work()
    assert node.drive.chunks == before


@pytest.mark.long
def test_a_corrupt_row_is_made_again_and_a_recount_keeps_the_chunks() -> None:
    cluster = CodedCluster()
    cluster.store()
    name, before = cluster.holders()[4], cluster.placed()
    table = cluster.nodes[name].engine.tables["fragments"]
    table.set(table.keys[0], table.values[table.keys[0]][:-1])
    assert cluster.read_without(cluster.holders()[:1]) == [BODY]
    cluster.work()
    assert cluster.placed() == before
    node = cluster.restart(name)
    assert node.engine.view().get("meta", actor_epochs.RECOUNT_REQUEST)
    sweep = build_sweep(node.records)
    while cluster.run(sweep.step()):
        pass
    assert cluster.stored_bytes() == STORED
    cluster.delete("n1", "k")
    cluster.work()
    assert cluster.stored_bytes() == 0


@pytest.mark.long
def test_scheme_follows_the_ring_and_disabling_restores_replicas() -> None:
    cluster = CodedCluster(members=4)
    cluster.store()
    assert {k for found in cluster.placed().values() for k, _ in found} == {2}
    cluster.change(*cluster.names)
    cluster.work()
    assert len(cluster.placed()) == 4, "a member that only joins gets nothing"
    cluster.switch()
    cluster.end()
    cluster.compare_all()
    cluster.work()
    assert cluster.placed() == {name: [(4, i)] for i, name in enumerate(cluster.holders())}
    assert cluster.stored_bytes() == STORED
    cluster.set_code("off")
    cluster.work()
    assert cluster.placed() == {name: [(1, 0)] for name in cluster.ranking("k")[:3]}
    assert cluster.stored_bytes() == 3 * len(BODY)
    assert cluster.read_without(cluster.ranking("k")[:2]) == [BODY]


@pytest.mark.long
def test_nobody_makes_a_second_fragment_while_a_holder_is_down() -> None:
    """Nothing could be freed, so the disks would fill with two codes."""
    cluster = CodedCluster(code="3+2")
    cluster.store()
    cluster.cut(cluster.ranking("k")[3])
    cluster.set_code("4+2")
    cluster.work()
    assert all(len(found) == 1 for found in cluster.placed().values())


@pytest.mark.long
def test_a_file_without_a_spare_fragment_gets_one_although_a_holder_is_down() -> None:
    cluster = CodedCluster()
    cluster.store()
    gone, down, *others = cluster.names
    cluster.cut(gone)
    cluster.cut(down)
    cluster.change(down, *others, removed=gone)
    cluster.work(at=others)
    assert [k for name in others for k, _ in cluster.placed()[name]].count(3) == 4


@pytest.mark.long
def test_full_disk_keeps_replicas_is_reported_and_fills_no_other() -> None:
    cluster = CodedCluster()
    with cluster.filled(cluster.ranking("k")[5]):
        cluster.store()
        cluster.work()
        assert cluster.marks() == [False] * 3
        assert problems(cluster) == {("coding_waits", "note")}
        cluster.store(body=content(seed="new"))
        assert not cluster.placed()
    cluster.pass_time(fragment_builder.DISK_FULL_BACKOFF_S + scanner.RETRY_MAX_S)
    cluster.work()
    assert (cluster.stored_bytes(), problems(cluster)) == (STORED, set())


@pytest.mark.long
def test_files_that_fail_do_not_stop_the_rebuilding_of_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = CodedCluster(4, "2+2")
    for number in range(8):
        cluster.put("n1", f"k{number}", content(200, str(number)))
    cluster.work()
    monkeypatch.setattr(scanner, "QUEUE_MAX", 3)
    monkeypatch.setattr(scanner, "RETRIES_MAX", 1)
    monkeypatch.setattr(scanner, "PAGE_ROWS", 2)
    cluster.replace_disks("n1", "n2")
    with cluster.filled("n1"):
        cluster.work()
    assert len(cluster.fragments("n2")) == 8


@pytest.mark.long
def test_nothing_is_freed_for_a_corrupt_fragment() -> None:
    cluster = CodedCluster()
    cluster.store()
    name = cluster.holders()[5]
    whole = dict(cluster.nodes[name].drive.chunks)
    cluster.nodes[name].rot(cluster.fragments(name)[0].own_chunks[-1])
    cluster.put("n1", "k", BODY)
    cluster.work("coding")
    assert cluster.marks() == [False] * 3
    cluster.work()
    cluster.work()
    assert (cluster.marks(), cluster.nodes[name].drive.chunks) == ([True] * 3, whole)


def test_each_owner_has_the_fragments_verified_before_it_frees_its_replica() -> None:
    cluster = CodedCluster()
    cluster.put("n1", "k", BODY)
    cluster.work("coding", at=cluster.ranking("k")[:2])
    for name in cluster.ranking("k")[3:]:
        cluster.nodes[name].rot(cluster.fragments(name)[0].own_chunks[0])
    cluster.work("coding")
    assert sorted(cluster.marks()) == [False, True, True]
    assert cluster.bodies("n1", "k") == [BODY]


@pytest.mark.long
def test_a_verification_that_takes_several_requests_ends(monkeypatch) -> None:
    cluster = CodedCluster()
    cluster.put("n1", "k", BODY)
    cluster.work("coding", at=cluster.ranking("k")[:1])
    for number, node in enumerate(cluster.up):
        slow = partial(deferLater, cluster.clock, 0.25 * number, node.local.read_chunk)
        monkeypatch.setattr(node.local, "read_chunk", slow)
    cluster.work("coding")
    assert cluster.marks() == [True] * 3


def test_fragment_builds_do_not_count_as_client_uploads() -> None:
    cluster, noted = CodedCluster(), list[bytes]()
    cluster.put("n1", "k", BODY)
    cluster.pass_time(1)
    for node in cluster.up:
        node.records.pins.upload_watchers.append(noted.append)
    cluster.work()
    assert all(cluster.marks())
    assert not any(map(is_client_upload, noted))


def test_a_copy_of_a_coded_file_gets_replicas_although_a_holder_is_down() -> None:
    cluster = CodedCluster()
    cluster.store()
    lost, entry = cluster.holders()[0], cluster.holders()[5]
    cluster.cut(lost)
    coordinator, found = cluster.nodes[entry].coordinator, cluster.get(entry, "k")
    upload = Upload(body=coordinator.contents.stored_body(found, found.record.versions[0]))
    cluster.run(coordinator.put(PutRequest("b", "copy", upload, options=RequestOptions())))
    assert not any(cluster.marks("copy"))
    cluster.heal()
    cluster.delete(entry, "k")
    cluster.hand_off()
    cluster.work("freeing")
    assert not cluster.placed()
    assert cluster.bodies(entry, "copy") == [BODY]


@pytest.mark.long
def test_a_download_continues_while_its_file_is_coded_and_deleted() -> None:
    cluster = CodedCluster()
    for step in (cluster.work, lambda: (cluster.delete("n1", "k"), cluster.work())):
        if not cluster.marks():
            cluster.put("n1", "k", BODY)
        found = cluster.get("n1", "k")
        pieces = cluster.nodes["n1"].coordinator.stream(found, found.record.versions[0], 0, 950)

        async def read(count: int, pieces=pieces) -> bytes:  # type: ignore[no-untyped-def]
            return b"".join([await anext(pieces) for _ in range(count)])

        first = cluster.run(read(1))
        step()
        assert first + cluster.run(read(9)) == BODY
    assert not cluster.placed()


def test_a_download_outlasts_its_file_although_the_fragments_have_yet_to_move() -> None:
    cluster = CodedCluster()
    cluster.store()
    cluster.set_code("off")
    found = cluster.get("n1", "k")
    pieces = cluster.nodes["n1"].coordinator.stream(found, found.record.versions[0], 0, 950)

    async def read(count: int) -> bytes:
        return b"".join([await anext(pieces) for _ in range(count)])

    first = cluster.run(read(1))
    cluster.put("n1", "k", b"new")
    cluster.work("freeing")
    cluster.pass_time(11)
    assert first + cluster.run(read(9)) == BODY
