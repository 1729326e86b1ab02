"""The entry point for all writes of records on this node. Reads are in `record_reader`.

Writes are jobs of the group commit. Their Deferreds fire once the data is durable and the in-memory
state is updated.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Any

import attrs
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred, succeed
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, DynamoError, StorageFull
from dynamo.kernel.model.chunk_spans import HUGE_FILE_CHUNKS
from dynamo.kernel.model.dates import DateBasis
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.receipts import (
    Receipt,
)
from dynamo.kernel.model.record import EMPTY, Context, Record, RecordId, Version, join_contexts
from dynamo.kernel.model.size_limits import VERSIONS_MANY
from dynamo.kernel.quorum.barriers import KeyWatches, WorkInFlight
from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.records import (
    actor_epochs,
    bodies,
    chunk_references,
    hints,
    record_jobs,
    row_keys,
    tombstone_index,
    unused_chunks,
)
from dynamo.kernel.storage.records.chunk_pins import ChunkPinTracker
from dynamo.kernel.storage.records.chunk_references import (
    has_many_chunks,
    require_chunks,
    track_incoming_chunks,
)
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.commit_summary import (
    CommitEffectAccumulator,
    CommitWatermarkStore,
)
from dynamo.kernel.storage.records.dead_ranges import DeadRangeCache
from dynamo.kernel.storage.records.flush_queue import ChunkFlushQueue
from dynamo.kernel.storage.records.hooks import CommitHook
from dynamo.kernel.storage.records.key_index import KeyIndex
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.record_jobs import (
    MergeRequest,
    load_for_write,
    make_lost_tombstone,
    write_version,
)
from dynamo.kernel.storage.records.record_reader import RecordReader
from dynamo.kernel.storage.records.record_rows import (
    HELD,
    RECORDS,
    TABLES,
    put_record,
)
from dynamo.kernel.storage.records.reference_jobs import BatchedReferenceCounter
from dynamo.kernel.storage.row_codec import Hint
from dynamo.log import make_logger
from dynamo.runtime.locks import Lock

SIBLING_COUNTS_MAX = 1000
"""Maximum number of tracked records with many siblings."""

_CHUNKS = attrgetter("chunks")
_IS_DELETED = attrgetter("deleted")


log = make_logger()


@attrs.define(repr=False)
class RecordStore(RecordReader):
    """One node's records, with their indexes, hints and chunk references."""

    committer: GroupCommitter
    chunks: Chunks

    observe_stamp: Callable[[int], None]
    """Advances the hybrid logical clock to the timestamp of an incoming version."""

    merkle_index: MerkleIndex

    key_index: KeyIndex = attrs.field(init=False)

    dead_ranges: DeadRangeCache = attrs.field(factory=DeadRangeCache, init=False)

    lost_files: set[RecordId] = attrs.field(factory=set, init=False)
    """The files of which a version was lost when it was last located (`ShardLocator`)."""

    hooks: list[CommitHook] = attrs.field(factory=list, init=False)
    """Commit hooks, which features register before the node starts."""

    keeps_chunks: Callable[[], bool] = attrs.field(default=lambda: False, init=False)
    """Returns True while another state of the store may need the chunks that this one frees."""

    kept_folders: set[int] = attrs.field(factory=set, init=False)
    """The first bytes of the chunks that were kept for that reason, which the sweep frees."""

    watermarks: CommitWatermarkStore = attrs.field(factory=CommitWatermarkStore)
    """The highest commit number seen of each other member."""

    watches: KeyWatches = attrs.field(factory=KeyWatches)
    """Keys in a purge round. Any write to such a key cancels its purge."""

    in_flight: WorkInFlight = attrs.field(factory=WorkInFlight)
    """In-flight operations that carry records, which purges and ring changes wait for."""

    pins: ChunkPinTracker = attrs.field(factory=ChunkPinTracker)
    """Chunks that uploads and downloads still need, although no record may refer to them."""

    sibling_counts: dict[RecordId, int] = attrs.field(factory=dict)
    """The sibling count of each owned record with many siblings that has changed since startup."""

    has_sole_tombstones: bool = attrs.field(default=False, init=False)
    """True if a bucket with one replica may have a tombstone here, which a rollback would lose."""

    flush_queue: ChunkFlushQueue = attrs.field(init=False)
    reference_jobs: BatchedReferenceCounter = attrs.field(init=False)

    deleting_chunks: Sequence[bytes] = attrs.field(default=(), init=False)
    """The chunks that are being deleted right now."""

    recently_deleted: deque[bytes] = attrs.field(factory=lambda: deque(maxlen=4096), init=False)
    """The last chunks in `deleting_chunks`. Those still referenced or pinned were not deleted."""

    _retired_epoch: int = attrs.field(default=0, init=False)
    """An actor epoch in which a dot may have been sent but not stored locally, or 0."""

    _summary: CommitEffectAccumulator = attrs.field(init=False)

    _discard_lock: Lock = attrs.field(factory=Lock, init=False)
    """Allows only one batch of chunk deletions between two commits."""

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        self.key_index = KeyIndex(self.engine.view())
        self.has_sole_tombstones = self._has_tombstones()
        self.watermarks.load(self.engine.view())
        self._summary = CommitEffectAccumulator(self.key_index, self.watermarks, self.hooks)
        self.committer.last_job = self._summary.close
        self.flush_queue = ChunkFlushQueue(self.chunks, self.watches, self.in_flight)
        self.reference_jobs = BatchedReferenceCounter(
            self, self, self.committer, self.chunks, self.watches, self.in_flight
        )

    # Writes.

    def store_client_write(
        self,
        bucket_id: bytes,
        key: bytes,
        draft: Version | None,
        *,
        actor: str,
        stamp: int,
        context: Context | None,
        dating: DateBasis | None = None,
        claims: Context | None = None,
        latest: bool = False,
        write: bytes = b"",
        author: str = "",
        is_owner: bool = True,
        missed_by: Sequence[str] = (),
        on_written: Callable[[Transaction, Record, str], None] | None = None,
    ) -> Deferred[Record]:
        """Assign a dot to a client's write and store it. Fires with the new record.

        For a delete, `draft` is None, and `write` and `author` are its idempotency key and author.
        Without `context`, the write supersedes all local versions and the dots in `claims`. Unless
        `is_owner`, it is stored as a fallback replica. The owners in `missed_by` get hints.
        `on_written` is called inside the commit with the record and actor, and may raise to undo
        the write. Without `dating`, the version's date is the time of its timestamp.

        Fails with `Corrupt` if the stored record is corrupt and may still be repaired.
        """
        self.watches.record_write(bucket_id, key)
        new_versions = () if draft is None else (draft,)
        row = row_keys.row_key(bucket_id, key)
        table = RECORDS if is_owner else HELD

        def job(txn: Transaction, effects: CommitEffects) -> Record:
            self.buckets.require_not_deleted(bucket_id, txn)
            self.leave_retired_epoch(txn)
            old, base = _load_write_base(txn, effects, table, bucket_id, key, latest=latest)
            is_blind = context is None
            write_context = join_contexts(base.context, claims) if is_blind and claims else context
            new = write_version(
                txn, base, draft, actor, stamp, dating, write_context, latest, write, author
            )
            if not new.has_history():
                new = make_lost_tombstone(txn, table, row, actor, stamp)
                if new is EMPTY:
                    return new  # A delete of a key that was never written leaves nothing to store.
            # The other replicas need the bodies of the siblings too.
            full_record = bodies.load_bodies(txn, table, row, new)
            if new is not old:
                require_chunks(self.chunks, effects, old, new)
                put_record(txn, effects, table, bucket_id, key, old, new)
            for target in missed_by:
                hints.put_hint(txn, effects, target, bucket_id, key)
            track_incoming_chunks(effects, new_versions, new)
            if on_written is not None:
                on_written(txn, full_record, actor_epochs.next_dot_bounds(txn, actor).actor)
            return full_record

        commit = self.submit_versions((bucket_id, key), new_versions, [table], job)
        return commit.addErrback(self._repair_if_corrupt, bucket_id, key)

    def merge(
        self,
        bucket_id: bytes,
        key: bytes,
        record: Record,
        *,
        latest: bool = False,
        is_pulled: bool = False,
    ) -> Deferred[Record]:
        """Merge another replica's record into the owned one. Fires with the result."""
        self.observe_incoming_record(bucket_id, key, record)
        job = partial(self._merge, (bucket_id, key, record, latest), is_pulled=is_pulled)
        return self.submit_versions(
            (bucket_id, key), record.versions, [RECORDS], job, latest=latest
        )

    def merge_all(
        self, requests: Sequence[MergeRequest], *, is_pulled: bool = False
    ) -> Deferred[list[Record | DynamoError]]:
        """Merge several records in one job. The Deferred fires with a record or an error for each.

        An error that concerns the whole commit, such as a full disk, fails the Deferred.
        """
        chunked_versions = [v for _, _, record, _ in requests for v in record.versions if v.chunks]
        delayed_keys = self.flush_queue.last_turns
        is_behind = delayed_keys and any(request[:2] in delayed_keys for request in requests)
        if is_behind or (
            chunked_versions
            and (has_many_chunks(chunked_versions) or self._find_staged_chunks(chunked_versions))
        ):
            return Deferred.fromCoroutine(self._merge_separately(requests, is_pulled))
        for bucket_id, key, record, _ in requests:
            self.observe_incoming_record(bucket_id, key, record)

        def job(txn: Transaction, effects: CommitEffects) -> list[Record | DynamoError]:
            outcomes: list[Record | DynamoError] = []
            for request in requests:
                try:
                    outcomes.append(self._merge(request, txn, effects, is_pulled))
                except DynamoError as error:
                    outcomes.append(error)
            return outcomes

        commit = self.submit(job, frees_space=False, writes=len(requests))
        return commit.addErrback(self._merge_only_tombstones, requests) if is_pulled else commit

    def _merge_only_tombstones(
        self, failure: Failure, requests: Sequence[MergeRequest]
    ) -> Deferred[Any]:
        """After a full disk has rejected a batch, store its tombstones, which free space."""
        failure.trap(StorageFull)
        self.free_chunks(self.pins.handle_disk_full())
        deletes = [request for request in requests if request[2].is_tombstone()]
        commit = Deferred.fromCoroutine(self._merge_separately(deletes, is_pulled=True))
        return commit if len(deletes) == len(requests) else commit.addCallback(lambda _: failure)

    async def _merge_separately(
        self, requests: Sequence[MergeRequest], is_pulled: bool
    ) -> list[Record | DynamoError]:
        """Merge each record in its own job, as staged or very many chunks require."""
        merges = [
            self.merge(*request[:3], latest=request[3], is_pulled=is_pulled) for request in requests
        ]
        outcomes: list[tuple[bool, Any]] = await DeferredList(merges, consumeErrors=True)
        for is_merged, outcome in outcomes:
            if not is_merged:
                outcome.trap(DynamoError)
        return [outcome if is_merged else outcome.value for is_merged, outcome in outcomes]

    def store_fallback(
        self, target: str, bucket_id: bytes, key: bytes, record: Record, *, latest: bool = False
    ) -> Deferred[Record]:
        """Store a record and a hint for the owner `target`, which is down. If this node owns the
        key and has all of the record already, store only the hint."""
        self.observe_incoming_record(bucket_id, key, record)
        request = bucket_id, key, record, latest

        def job(txn: Transaction, effects: CommitEffects) -> Record:
            if self.buckets.purged.includes(bucket_id, txn):
                return record_jobs.store_purged_bucket_hint(txn, effects, request, target)
            return record_jobs.store_fallback(txn, effects, self.chunks, request, target)

        return self.submit_versions((bucket_id, key), record.versions, TABLES, job, latest=latest)

    def store_hint(
        self, target: str, bucket_id: bytes, key: bytes, *, is_delete: bool = False
    ) -> Deferred[None]:
        """Store a hint that the owner `target` lacks this node's record of a key."""
        self.watches.record_write(bucket_id, key)
        return self.submit(
            lambda txn, effects: hints.put_hint(txn, effects, target, bucket_id, key),
            frees_space=is_delete,
        )

    def drop_hints(
        self, target: str, actor: str, delivered_hints: Sequence[Hint], receipt: Receipt
    ) -> Deferred[list[Hint]]:
        """Delete hints that `target` has acknowledged. See `hints.delete_hints`."""
        return self.submit(
            lambda txn, effects: hints.delete_hints(
                txn, effects, target, actor, delivered_hints, receipt
            ),
            frees_space=True,
        )

    def _merge(
        self, request: MergeRequest, txn: Transaction, effects: CommitEffects, is_pulled: bool
    ) -> Record:
        effects.is_pulled = is_pulled
        if self.buckets.purged.includes(request[0], txn):
            return record_jobs.merge_into_purged_bucket(txn, effects, request)
        return record_jobs.merge_record(txn, effects, self.chunks, request)

    def observe_incoming_record(self, bucket_id: bytes, key: bytes, record: Record) -> None:
        """Cancel any purge of the key, and advance the hybrid clock past an incoming record."""
        self.watches.record_write(bucket_id, key)
        for version in record.versions:
            self.observe_stamp(version.stamp)

    def _repair_if_corrupt(self, failure: Failure, bucket_id: bytes, key: bytes) -> Failure:
        if failure.check(Corrupt):
            self.request_repair(bucket_id, key)
        return failure

    # Chunks.

    def discard_chunks(
        self, digests: Sequence[bytes], stale_references: Mapping[bytes, int] = frozendict()
    ) -> Deferred[None]:
        """Apply `delete_unused` to chunks. Pinned ones are deleted when they are released."""
        return Deferred.fromCoroutine(self._discard_chunks(digests, stale_references))

    async def _discard_chunks(
        self, digests: Sequence[bytes], stale_references: Mapping[bytes, int]
    ) -> None:
        if self.keeps_chunks():
            self.kept_folders.update(d[0] for d in digests if d not in stale_references)
            digests = [digest for digest in digests if digest in stale_references]
        for start in range(0, len(digests), unused_chunks.DELETE_BATCH_CHUNKS):
            batch = digests[start : start + unused_chunks.DELETE_BATCH_CHUNKS]
            if self.committer.is_closing:
                return  # After the next start, `OrphanChunkSweeper` deletes the others.
            job = partial(
                unused_chunks.delete_unused, self.chunks, self.pins, batch, stale_references
            )
            # Use a separate commit, so that no uncommitted reference counts are visible.
            commit = partial(self.engine.commit, [frees_space(job)])
            async with self._discard_lock:
                self.deleting_chunks = batch
                self.recently_deleted.extend(batch)
                try:
                    outcomes = await self.committer.between_commits(commit)
                finally:
                    self.deleting_chunks = ()
            self.free_chunks(self.pins.retain_pinned(sole_outcome(outcomes)))

    def free_chunks(self, digests: Sequence[bytes]) -> None:
        """Run `try_discard_chunks` in the background."""
        if digests:
            self.try_discard_chunks(digests)

    def try_discard_chunks(self, digests: Sequence[bytes]) -> Deferred[None]:
        """Run `discard_chunks`, and log any failure."""
        return self.discard_chunks(digests).addErrback(_log_discard_failure)

    def discard_upload(self, upload: bytes, digests: Sequence[bytes]) -> None:
        """Release an aborted upload's pins, and free its unreferenced chunks in the background."""

        def unpin(batch: Sequence[bytes]) -> Sequence[bytes]:
            self.pins.unpin_aborted_upload(batch, upload)
            return batch

        if len(digests) > HUGE_FILE_CHUNKS:
            self._release_in_steps(unpin, digests)
        else:
            self.free_chunks(unpin(digests))

    def _release_in_steps(
        self, unpin: Callable[[Sequence[bytes]], Sequence[bytes]], digests: Sequence[bytes]
    ) -> None:
        """Unpin a huge file over many reactor turns, and free the chunks that `unpin` returns."""

        async def release() -> None:
            for start in range(0, len(digests), HUGE_FILE_CHUNKS):
                if self.committer.is_closing:
                    return
                batch = unpin(digests[start : start + HUGE_FILE_CHUNKS])
                await self.committer.between_commits(lambda: None)
                self.free_chunks(await self.find_unreferenced(batch))

        Deferred.fromCoroutine(release()).addErrback(_log_discard_failure)

    def find_unreferenced(self, digests: Sequence[bytes]) -> Deferred[list[bytes]]:
        """Return the given chunks that have no references, checked in another thread."""

        def filter_unreferenced() -> list[bytes]:
            view = self.engine.view()
            return [
                digest for digest in digests if not chunk_references.count_references(view, digest)
            ]

        # Skip the thread for empty chunk directories, which are common in small stores.
        return self.preloader.call(filter_unreferenced) if digests else succeed([])

    def is_referenced(self, digest: bytes) -> Deferred[bool]:
        """Check whether a committed row references a chunk. Only a slow disk needs a thread."""

        def has_references() -> bool:
            return chunk_references.count_references(self.engine.view(), digest) > 0

        if self.preloader.is_needed:
            return self.preloader.call(has_references)
        started_at = self.preloader.seconds()
        lookup = maybeDeferred(has_references)
        self.preloader.record_read(started_at)
        return lookup

    def missing_chunks(self, digests: Collection[bytes]) -> tuple[bytes, ...]:
        """Return the chunks that are not on this disk. Blocks until the others are durable."""
        self.chunks.sync(digests)
        return tuple([digest for digest in digests if not self.chunks.has(digest)])

    # Commits.

    def resume(self) -> None:
        """At startup, begin a new actor epoch if the last process may have sent unstored dots."""
        if self.engine.view().get("meta", actor_epochs.RESERVATION_MARKER) is not None:
            self.retire_epoch()  # The node serves even if the following commit fails.
            self.engine.commit([frees_space(actor_epochs.resume_actor_epoch)])

    def retire_epoch(self) -> None:
        """Stop issuing dots in the current actor epoch."""
        self._retired_epoch = actor_epochs.epoch_number(self.engine.view())

    def leave_retired_epoch(self, txn: Transaction) -> None:
        """Start a new actor epoch if `retire_epoch` ended this one. Call before issuing a dot."""
        if self._retired_epoch and self._retired_epoch == actor_epochs.epoch_number(txn):
            actor_epochs.advance_actor_epoch(txn)

    def submit_versions[T](
        self,
        record_id: RecordId,
        versions: Sequence[Version],
        tables: Sequence[str],
        work: Callable[[Transaction, CommitEffects], T],
        *,
        latest: bool = False,
    ) -> Deferred[T]:
        """Commit a job that stores the incoming `versions` in `tables`.

        Their chunks are flushed first, and counted if very many. Deletes may use a full disk.
        """
        has_chunks = any(map(_CHUNKS, versions))
        if has_chunks and has_many_chunks(versions):
            submit = partial(self.reference_jobs.store, record_id, versions, tables, work, latest)
        else:
            submit = partial(self.submit, work, frees_space=self.may_use_reserve(versions))
        staged_chunks = self._find_staged_chunks(versions) if has_chunks else ()
        if staged_chunks or record_id in self.flush_queue.last_turns:
            return self.flush_queue.delay(record_id, staged_chunks, submit)
        return submit()

    def may_use_reserve(self, versions: Sequence[Version]) -> bool:
        """Return True for a delete. Markers free nothing yet, so they leave half of the reserve."""
        return all(map(_IS_DELETED, versions)) or (
            all(map(is_delete_marker, versions)) and not self.engine.is_reserve_low
        )

    def _find_staged_chunks(self, versions: Sequence[Version]) -> set[bytes]:
        return self.chunks.find_unsynced(chain.from_iterable(map(_CHUNKS, versions)))

    def submit[T](
        self, work: Callable[[Transaction, CommitEffects], T], *, frees_space: bool, writes: int = 1
    ) -> Deferred[T]:
        """Commit a job, and apply its side effects before the Deferred fires.

        A job that `frees_space` may run on a full disk. `writes` is its number of client writes.
        """

        def job(txn: Transaction) -> tuple[T, CommitEffects]:
            effects = CommitEffects(self.counter)
            result = work(txn, effects)
            self._summary.add(txn, effects)
            return result, effects

        if frees_space:
            job.frees_space = True  # type: ignore[attr-defined]
        return self.committer.submit(job, self._apply_effects, writes)

    def _apply_effects[T](self, outcome: tuple[T, CommitEffects]) -> T:
        result, effects = outcome
        self.dead_ranges.invalidate(effects.record_changes + effects.unindexed_changes)
        if effects.index_changes:
            self.merkle_index.apply(self.key_index.apply(effects.index_changes, self.engine.view))
        if effects.record_changes:
            for hook in self.hooks:
                hook.after_commit(effects.record_changes)
        if effects.hint_deltas:
            self.hints.apply(effects)
        for bucket_id, key, _, new in effects.record_changes:
            self.sibling_counts.pop((bucket_id, key), None)
            if len(new.versions) > VERSIONS_MANY and len(self.sibling_counts) < SIBLING_COUNTS_MAX:
                self.sibling_counts[bucket_id, key] = len(new.versions)
            if new.is_tombstone() and self.merkle_index.copies_of(bucket_id) == 1:
                self.has_sole_tombstones = True
        if self.has_sole_tombstones and effects.record_changes:
            self.has_sole_tombstones = self._has_tombstones()
        for table, bucket_id, key in effects.corrupt_rows:
            log.error(
                "The record of {key} in table {table} is corrupt. This node does not serve the key "
                "until the record is repaired from other nodes",
                key=repr(key),
                table=table,
            )
            for watcher in self.damage_watchers:
                watcher.count_corruption("record")
            self.request_repair(bucket_id, key)
        for dropped in effects.dropped_lists:
            self.free_chunks(self.pins.pin_leased_chunks(dropped))
        self.reference_jobs.apply_effects(effects)
        freeable = effects.unused_chunks
        for write, chunks in effects.arrived_chunks:
            if len(chunks) > HUGE_FILE_CHUNKS:
                self._release_in_steps(partial(self.pins.unpin_stored_version, write), chunks)
            else:
                freeable += self.pins.unpin_stored_version(write, chunks)
        if freeable:
            self.free_chunks(freeable)
        return result

    def _has_tombstones(self) -> bool:
        return tombstone_index.count_tombstones(self.engine.view()) > 0


def _log_discard_failure(failure: Failure) -> None:
    log.error(
        "Unused chunks could not be deleted. The sweep tries again later: {f}", f=failure.value
    )


def _load_write_base(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    *,
    latest: bool,
) -> tuple[Record, Record]:
    """Return a key's record in `table`, and its merge with that in the other table of records."""
    other_table = HELD if table == RECORDS else RECORDS
    record = load_for_write(txn, effects, table, bucket_id, key)
    other_record = load_for_write(txn, effects, other_table, bucket_id, key)
    if not other_record.has_history():
        return record, record
    row = row_keys.row_key(bucket_id, key)
    other_record = bodies.load_bodies(txn, other_table, row, other_record)
    return record, record.merge(other_record, latest=latest)
