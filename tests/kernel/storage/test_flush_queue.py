"""A flush delays the writes that need it, and no others."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.testing import MemoryReactorClock

from dynamo.errors import Overloaded, StorageFault
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.replica.local import LocalReplica
from dynamo.kernel.replica.write_barrier import LayoutWriteBarrier
from dynamo.kernel.storage.disk import bulk_sync
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.records import flush_queue
from dynamo.kernel.wire.peer_messages import ChunksMissing, Merge
from dynamo.kernel.wire.request_signing import Signer
from sim.world.memory_engine import MemoryEngine
from tests.support.disk import BUCKET_ID, Steps, build_records, now, record
from tests.support.messages import dial


class Store:
    """Commits end at once, and the test runs the calls of the chunk threads."""

    def __init__(self, path) -> None:
        self.threads = Steps()
        self.records = build_records(MemoryEngine(), FileChunks(path, self.threads))
        self.digests = [digest_of(data) for data in (b"a", b"b")]
        for data in (b"a", b"b"):
            self.records.chunks.write(digest_of(data), data, defers_sync=True)
            self.threads.step()
        self.large = record("large", "other", 1, *self.digests)

    def merge_large(self, key=b"large"):
        return self.records.merge(BUCKET_ID, key, self.large)

    def keys_after_barrier(self):
        view = SimpleNamespace(layout=SimpleNamespace(version=1), min_layout=1)
        barrier = LayoutWriteBarrier(view, self.records, SimpleNamespace(seconds=float))
        return Deferred.fromCoroutine(barrier.wait_for_end()).addCallback(lambda _: self.keys())

    def keys(self):
        return [key for key, _ in self.records.scan(BUCKET_ID, b"", b"")]


@pytest.fixture
def store(tmp_path, monkeypatch) -> Store:
    monkeypatch.setattr(bulk_sync, "has_reliable_syncfs", lambda path: True)
    monkeypatch.setattr("os.fsync", lambda handle: None)
    return Store(tmp_path)


def test_small_writes_overtake_the_records_that_share_a_flush(store: Store) -> None:
    store.merge_large(b"1")
    batch = [(BUCKET_ID, b"2", store.large, False), (BUCKET_ID, b"3", record("small"), False)]
    store.records.merge_all(batch)
    now(store.records.merge(BUCKET_ID, b"4", record("small")))
    assert store.keys() == [b"3", b"4"]
    store.threads.step()
    assert store.keys() == [b"1", b"2", b"3", b"4"]
    assert not store.threads.waiting
    assert not store.records.flush_queue.last_turns


def test_the_writes_of_one_key_keep_their_order(store: Store) -> None:
    store.merge_large()
    write = store.records.store_client_write
    deleted = write(BUCKET_ID, b"large", None, actor="me", stamp=2, context=None)
    store.threads.step()
    assert now(deleted).is_tombstone()


def test_purges_and_ring_changes_wait_for_a_delayed_write_even_if_cancelled(store: Store) -> None:
    records = store.records
    store.merge_large().addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    records.watches.watch("n2", 1, [(BUCKET_ID, b"large")])
    epoch = records.in_flight.advance_epoch()
    seen = store.keys_after_barrier()
    assert not records.in_flight.has_passed(epoch)
    store.threads.step()
    assert now(seen) == [b"large"]
    assert records.in_flight.has_passed(epoch)
    assert not records.watches.is_untouched("n2", 1, (BUCKET_ID, b"large"))


@pytest.mark.parametrize("upload", [b"", b"upload"])
def test_a_question_about_staged_chunks_flushes_in_a_chunk_thread(store: Store, upload) -> None:
    replica = LocalReplica("n1", store.records, *list[Any]([None] * 6))
    reply = replica.call(ChunksMissing(tuple(store.digests), upload))
    assert not any(map(store.records.chunks.has, store.digests))
    store.threads.step()
    assert now(reply).digests == ()


def test_a_failed_flush_or_a_full_queue_fails_only_the_writes_concerned(store, monkeypatch) -> None:
    monkeypatch.setattr(flush_queue, "QUEUE_MAX", 2)
    large = store.merge_large()
    small = store.records.merge(BUCKET_ID, b"large", record("small", "third"))
    with pytest.raises(Overloaded):
        now(store.merge_large(b"rejected"))
    store.threads.waiting.pop()[1].errback(StorageFault("The sync has failed."))
    with pytest.raises(StorageFault):
        now(large)
    assert now(small) == record("small", "third")
    assert store.records.in_flight.has_passed(store.records.in_flight.advance_epoch())


def test_a_batch_to_a_peer_that_needs_a_flush_delays_no_small_write(store, monkeypatch) -> None:
    batches = []

    async def send(self, cost, ops):
        batches.append([op.key for op in ops])
        await Deferred()

    monkeypatch.setattr(RemoteReplica, "send_batch", send)
    clock = MemoryReactorClock()
    peer = dial("n2:1", 0, http=None, reactor=clock, signer=Signer(()), timeout=1.0)
    for key, each in ((b"large", store.large), (b"small", record("small"))):
        peer.call(Merge(BUCKET_ID, key, each))
        clock.advance(0)
    assert batches == [[b"large"], [b"small"]]


def test_a_ring_change_waits_for_a_record_whose_chunks_are_being_counted(
    store, monkeypatch
) -> None:
    monkeypatch.setattr("dynamo.kernel.storage.records.chunk_references.CHUNKS_PER_JOB", 1)
    store.records.preloader.run = store.threads
    store.merge_large()
    seen = store.keys_after_barrier()
    while store.threads.waiting:
        store.threads.step()
    assert now(seen) == [b"large"]
