"""A `RecordStore` on engines in memory, for tests of the storage layer. Commits end at once."""

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.record import Record, Version, make_draft
from dynamo.kernel.repair.chunk_sweep import OrphanChunkSweeper
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.chunks import Chunks, digest_of
from dynamo.kernel.storage.disk.engine import Engine
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.preloader import Preloader
from dynamo.kernel.storage.records import chunk_references
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.recount import ReferenceRecounter
from dynamo.runtime.worker_threads import Executor, run_inline
from sim.world.memory_engine import MemoryEngine
from tests.support.memory_chunks import MemoryChunks
from tests.support.receipts import drop_delivered_hints

BUCKET_ID = b"bucket-1"


def build_records(
    engine: Engine, chunks: Chunks, run: Executor = run_inline, **parts: Any
) -> RecordStore:
    """Return a store of records. `run` runs its commits, and `parts` replace the defaults."""
    committer = GroupCommitter(engine, run)
    defaults: dict[str, Any] = {
        "committer": committer,
        "preloader": preloader(run_inline),
        "observe_stamp": lambda stamp: None,
        "merkle_index": MerkleIndex(8, lambda bucket_id: 3),
        "buckets": buckets_with_siblings(engine, committer),
    }
    return RecordStore(engine=engine, chunks=chunks, **(defaults | parts))


def buckets_with_siblings(engine: Engine, committer: GroupCommitter) -> BucketTable:
    """Return a table in which `BUCKET_ID` is a bucket that keeps siblings."""
    bucket = Bucket("bucket", 1, False, properties=BucketProperties(conflicts="siblings"))
    return BucketTable(engine, committer, by_id={BUCKET_ID: bucket})


class DamageHeard:
    """A watcher of a store. `reports` has the keys of corrupt records, and the kinds counted."""

    def __init__(self, records: RecordStore) -> None:
        self.reports: list[bytes | str] = []
        records.damage_watchers[:] = [self]

    def record_corrupt(self, bucket_id: bytes, key: bytes) -> None:
        self.reports.append(key)

    def chunk_corrupt(self, digest: bytes, error: Exception) -> None:
        self.reports.append(digest)

    def chunk_intact(self, digest: bytes) -> None:
        pass

    def count_corruption(self, kind: str) -> None:
        self.reports.append(kind)


def build_sweep(records: RecordStore) -> OrphanChunkSweeper:
    """Return the sweep of a node that has not joined a cluster."""
    return OrphanChunkSweeper(records, Mock(clock=Clock(), view=Mock(joined=False)))


async def sweep_chunks(records: RecordStore) -> int:
    """Delete the chunks that no record refers to. Return how many were deleted."""
    sweep = build_sweep(records)
    while await sweep.step():
        pass
    return sweep.removed


def step_recount(recount: ReferenceRecounter) -> bool:
    recount.take_snapshot()
    return recount.step()


class Steps:
    """A `run` function whose calls are carried out by `step`."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[[], Any], Deferred[Any]]] = []

    def __call__(self, call: Callable[[], Any], /) -> Deferred[Any]:
        answer: Deferred[Any] = Deferred()
        self.waiting.append((call, answer))
        return answer

    def step(self) -> None:
        call, answer = self.waiting.pop(0)
        try:
            result = call()
        except Exception:
            answer.errback(Failure())
        else:
            answer.callback(result)


class Disk:
    """A disk in memory with a `RecordStore`. `before` is the disk whose data it takes over."""

    def __init__(self, before: Disk | None = None, merkle_index: MerkleIndex | None = None) -> None:
        self.engine: MemoryEngine = MemoryEngine(None if before is None else before.engine.tables)
        stored = None if before is None else before.chunks.stored
        self.chunks: MemoryChunks = MemoryChunks(stored=stored)
        self.seen: list[int] = []
        """The time stamps of records from other nodes."""
        self.records = build_records(
            self.engine,
            self.chunks,
            observe_stamp=self.seen.append,
            merkle_index=merkle_index or MerkleIndex(8, lambda bucket_id: 3),
        )

    def chunk(self, data: bytes) -> bytes:
        digest = digest_of(data)
        now(self.chunks.write(digest, data))
        return digest

    def put(self, key: bytes, draft: Version | None, **more: Any) -> Record:
        asked = {"actor": "me", "stamp": 1, "context": None, **more}
        return now(self.records.store_client_write(BUCKET_ID, key, draft, **asked))

    def merge(self, key: bytes, record: Record, **more: Any) -> Record:
        return now(self.records.merge(BUCKET_ID, key, record, **more))

    def hold(self, target: str, key: bytes, record: Record, **more: Any) -> Record:
        return now(self.records.store_fallback(target, BUCKET_ID, key, record, **more))

    def drop(self, target: str) -> None:
        """Drop all hints for a target, as after their delivery."""
        found = self.records.hints.read_batch(self.engine.view(), target, b"", 1000)
        now(drop_delivered_hints(self.records, target, "me", [hint for _, hint in found]))

    def read(self, key: bytes) -> Record:
        return self.records.read(BUCKET_ID, key)

    def keys(self, after: bytes = b"", prefix: bytes = b"") -> list[bytes]:
        return [key for key, _ in self.records.scan(BUCKET_ID, after, prefix)]

    def sweep(self) -> int:
        """Do what a node does with its chunks after a start. Return how many were deleted."""
        return now(Deferred.fromCoroutine(sweep_chunks(self.records)))

    def references(self, *digests: bytes) -> list[int]:
        return [chunk_references.count_references(self.engine.view(), digest) for digest in digests]

    def rows(self, table: str) -> int:
        return sum(1 for _ in self.engine.view().scan(table, b""))


def preloader(run: Executor) -> Preloader:
    """Return the preloader of a disk in memory, which is never slow."""
    return Preloader(run, lambda: 0.0)


def now[T](done: Deferred[T]) -> T:
    """Return the result of a Deferred that has already fired."""
    outcome: list[Any] = []
    done.addBoth(outcome.append)
    assert outcome, "not done yet"
    if isinstance(outcome[0], Failure):
        outcome[0].raiseException()
    return outcome[0]


def failing(call: Callable[[], Deferred[Any]]) -> Exception:
    """Return the exception with which a call fails."""
    caught: list[Failure] = []
    call().addErrback(caught.append)
    error = caught[0].value
    assert isinstance(error, Exception)
    return error


def draft(name: str, body: bytes = b"", *chunks: bytes) -> Version:
    return make_draft(
        write=name.encode(),
        size=len(body) + len(chunks),
        etag=name,
        body=body,
        chunk_size=1 if chunks else 0,
        chunks=chunks,
    )


def record(name: str, actor: str = "other", stamp: int = 1, *chunks: bytes) -> Record:
    """Return a record with one version, written by another node."""
    return Record().put(draft(name, b"", *chunks), actor=actor, stamp=stamp, context={})
