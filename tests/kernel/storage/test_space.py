"""Measured sizes, the reserve, and deletes on a full disk."""

from contextlib import nullcontext
from pathlib import Path

import attrs
import pytest
from twisted.internet.defer import succeed

from dynamo.api.model import DiskSpace
from dynamo.errors import MissingChunks, StorageFull
from dynamo.kernel.background.snapshot_hold import HOLD_ENTRY, encode_hold
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.storage.disk import chunks as chunk_store
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.storage.disk.files import MetadataDiskFull
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.runtime.worker_threads import run_inline
from sim.world.chunk_notes import SimChunkNotes
from tests.support.cluster import TestCluster, body_of
from tests.support.disk import BUCKET_ID, Disk, draft, now


def test_a_compressed_chunk_is_measured_on_the_disk_and_before_compression(tmp_path: Path) -> None:
    chunks, data = FileChunks(tmp_path, run_inline), b"text " * 30_001
    chunks.before_compressing = lambda: succeed(None)
    now(chunks.write(digest_of(data), data))
    (file,) = tmp_path.glob("??/*")
    assert file.stat().st_size < 1000
    assert chunks.measure(digest_of(data)) == (file.stat().st_size, len(data))


def test_a_disk_with_a_separate_store_frees_no_chunk_until_a_hold_has_ended() -> None:
    cluster = TestCluster(1, n=1)
    node = cluster.start("n1", drive=attrs.evolve(cluster.nodes["n1"].drive, notes=SimChunkNotes()))
    cluster.put("n1", "k", body_of(200_000))
    chunks = dict(node.drive.chunks)
    hold = Bucket(HOLD_ENTRY).create(1, 1, encode_hold(cluster.wall_ms() + 600_000))
    cluster.wait(node.buckets.merge([hold]))
    cluster.delete("n1", "k")
    for seconds, expected in ((300, chunks), (400, {})):
        cluster.pass_time(seconds)
        while cluster.run(node.kernel.background.sweep.step()):
            pass
        assert (len(chunks), node.drive.chunks) == (1, expected)


@pytest.mark.parametrize("size", [100, 200_000])
@pytest.mark.parametrize("low_disk", ["free", "metadata_free"])
def test_a_transfer_leaves_headroom_on_each_disk_that_it_needs(size: int, low_disk: str) -> None:
    cluster = TestCluster(1, n=1)
    node = cluster.nodes["n1"]
    cluster.put("n1", "k", body_of(size))
    record = node.owned("k")
    ample = dict.fromkeys(("size", "free", "metadata_size", "metadata_free"), 10**11)
    node.kernel.storage.disk.health.space = DiskSpace(**ample | {low_disk: RESERVE_BYTES})
    digests = tuple(record.chunk_digests())
    must_wait = bool(digests) or low_disk == "metadata_free"
    with pytest.raises(StorageFull) if must_wait else nullcontext():
        record_id = node.buckets.get("b").bucket_id, b"other"
        missing = MissingChunks(digests) if digests else None
        node.kernel.replica.headroom.claim(record_id, record, missing)


def test_the_disk_that_is_full_is_the_one_that_has_last_failed() -> None:
    health = DiskHealthTracker(lambda: 0.0)
    health.space = DiskSpace(100, 0, metadata_size=100)
    for component, fault, is_metadata_full in (
        ("chunks", StorageFull(), False),
        ("store", StorageFull(), True),
        ("chunks", StorageFull(), True),
        ("check", StorageFull(), False),
        ("check", MetadataDiskFull(), True),
    ):
        health.record_fault(component, fault)
        assert health.is_metadata_full == is_metadata_full


def test_a_conversion_may_use_half_of_the_reserve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chunk_store, "bytes_free", lambda path: 100)
    chunks = FileChunks(tmp_path, run_inline, reserve_bytes=100)
    assert (chunks.free_bytes(), chunks.free_bytes(uses_reserve=True)) == (0, 50)
    now(chunks.write(digest_of(bytes(50)), bytes(50), uses_reserve=True))
    for size, uses_reserve in ((1, False), (51, True)):
        with pytest.raises(StorageFull):
            now(chunks.write(digest_of(bytes(size)), bytes(size), uses_reserve=uses_reserve))


def test_a_full_disk_takes_the_deletes_that_it_has_missed() -> None:
    disk, other = Disk(), Disk()
    disk.chunk(b"content")
    stored = other.put(b"k", draft("1", b"", other.chunk(b"content")))
    now(disk.records.merge(BUCKET_ID, b"k", stored))
    pulled = {b"k": other.put(b"k", None), b"new": other.put(b"new", draft("2", bytes(500)))}
    disk.engine.bytes_max = 0
    many = [(BUCKET_ID, key, record, False) for key, record in pulled.items()]
    with pytest.raises(StorageFull):
        now(disk.records.merge_all(many, is_pulled=True))
    assert not disk.chunks.stored


def test_partial_replica_on_a_full_disk_is_freed_despite_new_transfers() -> None:
    cluster = TestCluster(1)
    node = cluster.nodes["n1"]
    node.chunks.bytes_max, write = 5, node.view.replica("n1").write_chunk
    cluster.wait(write(digest_of(b"first"), b"first"))
    for _ in range(10):
        with pytest.raises(StorageFull):
            cluster.wait(write(digest_of(b"second"), b"second"))
        cluster.pass_time(10)
    assert node.chunks.bytes_used() == 0
