"""A request for a huge file costs what it touches. The tests count digests, requests and rounds."""

from collections.abc import Callable
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.task import deferLater

from dynamo.errors import MissingChunks, QuorumNotMet
from dynamo.features.versioning.version_changes import update_attributes
from dynamo.kernel.coordinator.bodies import contents, downloads
from dynamo.kernel.coordinator.bodies.contents import FileContentService
from dynamo.kernel.coordinator.requests import STRICT, RequestOptions
from dynamo.kernel.handover import verification
from dynamo.kernel.model import chunk_spans
from dynamo.kernel.repair import hinted_handoff
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records import chunk_pins, record_store, version_pins
from dynamo.kernel.storage.row_summaries import PAGE_CHUNKS
from dynamo.kernel.wire.peer_messages import ChunksKeep, ChunksMissing, Merge, VersionKeep
from tests.features.erasure_coding.cluster import CodedCluster
from tests.support.cluster import TestCluster, body_of
from tests.support.disk import sweep_chunks

CHUNK = 100
CHUNKS = 3 * PAGE_CHUNKS
BODY = body_of(CHUNKS * CHUNK - 7)


def make_cluster(size: int = 3, **properties: Any) -> TestCluster:
    cluster = TestCluster(size, **properties)
    for node in cluster.up:
        node.coordinator.bodies.chunk_bytes = CHUNK
        node.coordinator.bodies.inline_max = CHUNK - 1
    return cluster


def store_file(cluster: TestCluster) -> TestCluster:
    cluster.put("n1", "k", BODY)
    cluster.pass_time(1)
    cluster.sent.clear()
    return cluster


def list_sent(cluster: TestCluster, kind: type) -> list[Any]:
    return [request for _, _, request in cluster.sent if type(request) is kind]


def begin_download(
    cluster: TestCluster, start: int = 0, stop: int = len(BODY), at: str = "n1"
) -> Callable[[], bytes]:
    """Read the first piece of a range. Return a function that returns the whole range."""
    read_result = cluster.get(at, "k", brief=True)
    (version,) = read_result.record.siblings()
    pieces = cluster.nodes[at].coordinator.stream(read_result, version, start, stop)

    async def read_first() -> bytes:
        return await anext(pieces)

    async def read_rest() -> bytes:
        return b"".join([piece async for piece in pieces])

    first_piece = cluster.run(read_first())
    return lambda: first_piece + cluster.run(read_rest(), 600)


def change_tags(cluster: TestCluster) -> None:
    coordinator = cluster.nodes["n1"].coordinator
    cluster.run(update_attributes(coordinator, "b", "k", lambda _: {"tags": "a"}, options=STRICT))


def count_chunks(cluster: TestCluster) -> list[int]:
    cluster.pass_time(1)
    return [len(node.chunks.stored) for node in cluster.up]


def test_a_seek_names_at_most_one_page_of_chunks() -> None:
    cluster = store_file(make_cluster())
    finish = begin_download(cluster, 150)
    assert max(len(keep.digests) for keep in list_sent(cluster, ChunksKeep)) < PAGE_CHUNKS
    assert finish() == BODY[150:]


def test_a_seek_does_not_fetch_the_list_for_a_replica_that_is_behind(monkeypatch) -> None:
    monkeypatch.setattr(chunk_spans, "HUGE_FILE_CHUNKS", PAGE_CHUNKS)
    cluster = make_cluster()
    cluster.put_without("n3", "n1", "k", BODY)
    cluster.heal()
    assert cluster.get("n3", "k", brief=True, r=3).record.versions[0].stripped
    assert begin_download(cluster, at="n3")() == BODY


@pytest.mark.parametrize("first_chunks", [(0, 300), (300, 0)])
def test_two_downloads_at_different_offsets_survive_a_delete(monkeypatch, first_chunks) -> None:
    monkeypatch.setattr(contents, "LISTED_CHUNKS_MAX", 8)
    cluster = store_file(make_cluster())
    offsets = [chunk * CHUNK for chunk in first_chunks]
    started = {offset: begin_download(cluster, offset) for offset in offsets}
    cluster.delete("n2", "k")
    cluster.pass_time(1)
    for offset, finish in started.items():
        assert finish() == BODY[offset:]


def test_repeated_reads_repair_a_replica_once() -> None:
    cluster = make_cluster()
    cluster.put_without("n3", "n1", "k", BODY)
    cluster.heal()
    cluster.sent.clear()
    for _ in range(3):
        cluster.get("n1", "k", r=3)
    assert len(list_sent(cluster, Merge)) == 1


@pytest.mark.parametrize(
    "change",
    [
        lambda cluster: cluster.delete("n2", "k"),
        lambda cluster: cluster.put("n2", "k", BODY[: 200 * CHUNK] + bytes(CHUNK)),
        lambda cluster: (change_tags(cluster), cluster.delete("n2", "k")),
    ],
    ids=["delete", "overwrite with shared chunks", "tags and delete"],
)
def test_a_stalled_download_survives_a_change_of_its_file(change: Any) -> None:
    cluster = store_file(make_cluster())
    finish = begin_download(cluster)
    change(cluster)
    cluster.pass_time(2 * downloads.LEASE_S)
    assert finish() == BODY
    cluster.delete("n2", "k")
    assert count_chunks(cluster) == [0, 0, 0]
    assert not any(node.records.pins.has_readers for node in cluster.up)


def test_only_the_range_of_a_download_is_retained() -> None:
    cluster = store_file(make_cluster())
    finish = begin_download(cluster, 50 * CHUNK, 350 * CHUNK)
    cluster.delete("n2", "k")
    assert count_chunks(cluster) == [300, 300, 300]
    assert finish() == BODY[50 * CHUNK : 350 * CHUNK]


def test_the_lease_of_a_dead_coordinator_expires() -> None:
    cluster = store_file(make_cluster())
    begin_download(cluster)
    cluster.delete("n2", "k")
    cluster.nodes["n1"].kill()
    cluster.pass_time(downloads.LEASE_S + 20)
    assert count_chunks(cluster) == [0, 0]


@pytest.mark.parametrize("limit", ["chunks", "digests"])
def test_a_version_lease_retains_no_more_than_the_limits(monkeypatch, limit: str) -> None:
    cluster = store_file(make_cluster())
    if limit == "digests":
        monkeypatch.setattr(version_pins, "KEPT_DIGESTS_MAX", CHUNKS - 1)
    for node in cluster.up if limit == "chunks" else ():
        node.records.pins.retained_max = PAGE_CHUNKS
    finish = begin_download(cluster)
    cluster.delete("n2", "k")
    assert count_chunks(cluster) == [PAGE_CHUNKS] * 3
    with pytest.raises(MissingChunks):
        finish()


@pytest.mark.long
def test_a_download_survives_the_deletion_of_an_erasure_coded_file() -> None:
    cluster = CodedCluster()
    cluster.store(body=BODY)
    assert all(cluster.marks())
    finish = begin_download(cluster)
    assert list_sent(cluster, VersionKeep)
    cluster.delete("n1", "k")
    cluster.work()
    assert not cluster.placed()
    assert finish() == BODY
    assert not any(count_chunks(cluster))


def test_a_large_chunk_is_buffered_in_pieces(monkeypatch) -> None:
    cluster = store_file(make_cluster())
    monkeypatch.setattr(downloads, "BUFFER_BYTES", CHUNK // 4)
    finish = begin_download(cluster, 30, 420)
    assert cluster.nodes["n1"].coordinator.bodies.budget.used <= 2 * CHUNK // 4
    assert finish() == BODY[30:420]


def test_a_change_of_tags_looks_up_no_chunk() -> None:
    cluster = store_file(make_cluster())
    change_tags(cluster)
    cluster.pass_time(1)
    assert not list_sent(cluster, ChunksMissing)
    assert not any(node.records.pins.has_readers for node in cluster.up)
    assert cluster.bodies("n2", "k") == [BODY]


def test_a_change_of_tags_keeps_its_chunks_during_a_delete(monkeypatch) -> None:
    cluster = store_file(make_cluster())
    lease_version = FileContentService.lease_version

    async def lease_and_delete(*arguments: Any) -> Any:
        lease = await lease_version(*arguments)
        await cluster.nodes["n2"].coordinator.delete("b", "k", options=RequestOptions(w=3))
        return lease

    monkeypatch.setattr(FileContentService, "lease_version", lease_and_delete)
    change_tags(cluster)
    cluster.pass_time(1)
    assert cluster.bodies("n2", "k") == [BODY]


def test_hinted_handoff_takes_a_bounded_number_of_rounds(monkeypatch) -> None:
    monkeypatch.setattr(hinted_handoff, "BATCH_BYTES", CHUNK)
    monkeypatch.setattr(verification, "CONFIRMED_AT_ONCE", 1)
    for module in (hinted_handoff, verification):
        monkeypatch.setattr(module, "HINT_ROUNDS_MAX", 4)
    cluster = make_cluster(4)
    coordinator, _, absent_owner, fallback = cluster.ranking("k")
    cluster.put_without(absent_owner, coordinator, "k", BODY)
    cluster.heal()
    cluster.sent.clear()
    rounds = 0
    while cluster.run(cluster.nodes[fallback].hinted_handoff.step()):
        rounds += 1
    assert rounds <= 2 * 4
    assert len(list_sent(cluster, Merge)) == 2
    assert len(cluster.nodes[absent_owner].chunks.stored) == CHUNKS
    assert not cluster.hints()


def test_the_chunks_of_a_long_transfer_survive_a_restart_until_it_is_abandoned(monkeypatch) -> None:
    monkeypatch.setattr(chunk_pins, "LONG_TRANSFER_PINS", 10)
    monkeypatch.setattr(hinted_handoff, "BATCH_BYTES", 20 * CHUNK)
    cluster = make_cluster()
    cluster.put_without("n3", "n1", "k", BODY)
    cluster.heal()
    cluster.run(cluster.nodes["n1"].hinted_handoff.step())
    cluster.pass_time(20)
    records = cluster.restart("n3").records
    assert cluster.run(sweep_chunks(records)) == 0
    cluster.pass_time(3700)
    assert cluster.run(sweep_chunks(records)) >= 20
    assert not cluster.restart("n3").records.pins.evicted


def test_the_pins_of_a_huge_file_are_released_in_steps(monkeypatch) -> None:
    monkeypatch.setattr(record_store, "HUGE_FILE_CHUNKS", PAGE_CHUNKS)
    unpin = chunk_pins.ChunkPinTracker.unpin_stored_version
    with patch.object(
        chunk_pins.ChunkPinTracker, "unpin_stored_version", autospec=True, side_effect=unpin
    ) as calls:
        cluster = store_file(make_cluster())
    assert {len(call.args[2]) for call in calls.mock_calls} == {PAGE_CHUNKS}
    assert not any(node.records.pins.upload_pins for node in cluster.up)
    records = cluster.nodes["n1"].records
    cluster.wait(cluster.nodes["n1"].local.write_chunk(digest_of(b"new"), b"new", b"upload"))
    records.discard_upload(b"upload", [*cluster.nodes["n1"].chunks.stored])
    assert count_chunks(cluster) == [CHUNKS] * 3


def test_a_write_waits_longer_for_replicas_that_count_a_huge_file(monkeypatch) -> None:
    monkeypatch.setattr(chunk_spans, "HUGE_FILE_CHUNKS", PAGE_CHUNKS)
    monkeypatch.setattr(chunk_spans, "COUNTING_S_PER_CHUNK", 0.1)
    cluster = make_cluster()
    for node in cluster.up:
        node.local.handlers[Merge] = partial(
            deferLater, cluster.clock, 0.9, node.local.handlers[Merge]
        )
    cluster.put("n1", "k", BODY, options={"timeout": 0.5})
    with pytest.raises(QuorumNotMet):
        cluster.put("n1", "small", BODY[: 2 * CHUNK], options={"timeout": 0.5})
