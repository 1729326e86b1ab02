"""Real chunk files and stores on a device that disagrees with the page cache, or misreads."""

import errno
import os
from contextlib import closing, contextmanager
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred, succeed

from dynamo.errors import Corrupt, StorageFull
from dynamo.kernel.storage.disk import chunks as chunks_module
from dynamo.kernel.storage.disk import files, lmdb_device
from dynamo.kernel.storage.disk.chunks import CACHED_END, FileChunks, digest_of
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.quarantine import find_quarantined_data
from dynamo.kernel.storage.records.row_repair import CorruptRowRepairer, verify_record
from dynamo.runtime.worker_threads import run_inline
from tests.kernel.storage.test_directory_opening import running, store_file
from tests.support.disk import BUCKET_ID, build_records, draft, now
from tests.support.memory_chunks import MemoryChunks

DATA = b"NOISE" + bytes(200_000)
DIGEST = digest_of(DATA)


@contextmanager
def device(module, stored=b"NOISE", delivered=b"NOISD"):
    """Change what a module reads from the device, but neither the file nor the page cache."""

    def read(*arguments):
        return files.read_device(*arguments).replace(stored, delivered)

    with patch.object(module, "read_device", read):
        yield


@pytest.fixture(params=["plain", "compressed"])
def chunks(request, tmp_path):
    """A store whose only chunk was quarantined after a misread."""
    store = FileChunks(tmp_path / "chunks", run_inline, reserve_bytes=1)
    if request.param == "compressed":
        store.before_compressing = lambda: succeed(None)
    now(store.write(DIGEST, DATA))
    assert now(store.read(DIGEST)) == DATA
    with device(chunks_module), pytest.raises(Corrupt):
        now(store.read(DIGEST))
    assert not store.has(DIGEST)
    assert find_quarantined_data(str(tmp_path)).corrupt_bytes
    yield store
    assert not find_quarantined_data(str(tmp_path)).corrupt_bytes
    store.close()


def test_a_misread_chunk_is_reinstated(chunks):
    assert now(chunks.read(DIGEST, 0, 5)) == b"NOISE"
    assert chunks.has(DIGEST)


def test_a_quarantined_chunk_is_deleted_with_its_file(chunks):
    chunks.delete(DIGEST)
    assert not chunks.has(DIGEST)


def test_a_quarantined_chunk_is_replaced_on_a_full_disk(chunks):
    with patch.object(chunks_module, "bytes_free", return_value=0):
        now(chunks.write(DIGEST, DATA, defers_sync=True))
        with pytest.raises(StorageFull):
            now(chunks.write(digest_of(b"new"), b"new"))
    assert chunks.has(DIGEST)


def test_a_cached_whole_read_verifies_the_digest_without_reading_the_device(chunks):
    now(chunks.read(DIGEST))
    with (
        device(chunks_module),
        patch.object(chunks_module, "verify_digest", wraps=chunks_module.verify_digest) as verify,
    ):
        assert now(chunks.read(DIGEST, 0, CACHED_END)) == DATA
    verify.assert_called_once()


def test_a_write_does_not_trust_a_cached_copy(chunks, tmp_path):
    now(chunks.read(DIGEST))
    (path,) = tmp_path.glob("chunks/??/*")
    before = path.stat().st_ino
    with device(chunks_module):
        now(chunks.write(DIGEST, DATA))
    assert path.stat().st_ino != before


@pytest.mark.needs("linux")
@pytest.mark.parametrize("size", [0, 5, files.SCRATCH_BYTES + 5])
def test_a_device_read_uses_the_cache_only_if_direct_io_is_refused(tmp_path, size):
    (path := tmp_path / "file").write_bytes(b"x" * size)
    assert files.read_device(str(path)) == b"x" * size
    outcomes = [OSError(errno.EINVAL, "refused"), os.open(path, os.O_RDONLY)]
    with patch.object(os, "open", side_effect=outcomes) as opened:
        assert files.read_device(str(path)) == b"x" * size
    assert [call.args[1] & os.O_DIRECT for call in opened.mock_calls] == [os.O_DIRECT, 0]


def put(records, key, body):
    version = draft("1", body)
    now(records.store_client_write(BUCKET_ID, key, version, actor="n1", stamp=1, context=None))


def is_intact(records, key):
    return now(Deferred.fromCoroutine(verify_record(records, BUCKET_ID, key)))


def rewrite(path, change):
    with open(path, "r+b") as file:
        file.write(change(path.read_bytes()))


@pytest.mark.needs("linux")
@pytest.mark.parametrize("size", [50, 1000, 30_000])
def test_a_row_that_is_intact_only_in_the_cache_is_reported_and_rewritten(tmp_path, size):
    with closing(LmdbEngine(tmp_path)) as engine:
        put(records := build_records(engine, MemoryChunks()), b"k", DATA[:size])
        before = engine.commit_number()
        assert is_intact(records, b"k")
        with device(lmdb_device):
            assert not is_intact(records, b"k")
        assert engine.commit_number() == before + 1
        assert records.read(BUCKET_ID, b"k").versions[0].body == DATA[:size]


@pytest.mark.needs("linux")
@pytest.mark.parametrize(("key", "body"), [(b"k", b"NOISE"), (b"NOISE", b"body")])
def test_a_misread_row_is_evicted_and_not_written_back(tmp_path, key, body):
    with closing(LmdbEngine(tmp_path)) as engine:
        put(records := build_records(engine, MemoryChunks()), key, body)
        before = engine.commit_number()
        rewrite(tmp_path / "data.mdb", lambda data: data.replace(b"NOISE", b"NOISD"))
        with (
            device(lmdb_device, b"NOISD", b"NOISE"),
            patch.object(lmdb_device, "drop_cache") as drop,
        ):
            assert is_intact(records, key)
        assert drop.called
        assert engine.commit_number() == before


def test_records_that_a_rebuild_misread_are_reinstated_at_the_next_start(tmp_path):
    where = store_file(tmp_path / "n1")
    with running(where) as disk:
        put(build_records(disk.engine, MemoryChunks()), b"k", DATA[:30_000])
    intact = (where / "store/data.mdb").read_bytes()
    page = intact.index(b"NOISE") // 4096 * 4096
    rewrite(where / "store/data.mdb", lambda data: data[:page] + bytes(16))
    with running(where) as disk:
        assert now(
            CorruptRowRepairer(build_records(disk.engine, MemoryChunks())).store_verdict(
                BUCKET_ID, b"k"
            )
        )
    (where / "store/damaged-1/data.mdb").write_bytes(intact)
    with running(where) as disk:
        records = build_records(disk.engine, MemoryChunks())
        assert not now(CorruptRowRepairer(records).store_verdict(BUCKET_ID, b"k"))
        assert records.read(BUCKET_ID, b"k").versions[0].body == DATA[:30_000]
        assert disk.chunks.needs_audit, "its chunks may have been set aside"
