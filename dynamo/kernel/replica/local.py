"""The local `Replica`, which also serves the requests of peers.

`LocalReplica.handlers` maps request types to handlers. Other components register theirs at startup.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    ensureDeferred,
    gatherResults,
    maybeDeferred,
    succeed,
)
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, DynamoError, MissingChunks, NotReady, StorageFault, StorageFull
from dynamo.kernel.model.chunk_spans import slice_chunk_list
from dynamo.kernel.model.dates import latest_dating
from dynamo.kernel.model.hybrid_clock import HybridClock
from dynamo.kernel.model.record import Record
from dynamo.kernel.quorum.latency import PeerLatency
from dynamo.kernel.replica.bucket_sync import handle_bucket_difference, handle_bucket_list
from dynamo.kernel.replica.chunk_verification import handle_verify
from dynamo.kernel.replica.dead_range_search import DeadRangeSearch
from dynamo.kernel.replica.headroom import HeadroomGuard
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.replica.record_verification import verify_records
from dynamo.kernel.replica.scanning import ScanResponder
from dynamo.kernel.replica.tree_responder import MerkleTreeResponder
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.row_repair import merge_with_lost_chunks, verify_record
from dynamo.kernel.storage.row_summaries import PAGE_CHUNKS
from dynamo.kernel.storage.state.dot_reservations import DotReserver
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.error_codec import RETRY_REPLY, encode_error
from dynamo.kernel.wire.message import AnyRequest, PeerReply, PeerRequest

Handler = Callable[[Any], Any]
"""A request handler. It returns the response directly, or as a Deferred or coroutine."""

Replies = list[PeerReply] | Deferred[list[PeerReply]]
"""The responses to a batch in request order, directly or as a Deferred."""


@attrs.define(eq=False, repr=False, slots=False)
class LocalReplica:
    """This node's storage, behind the same interface as a remote replica."""

    name: str
    _records: RecordStore
    _buckets: BucketTable
    _read_dependencies: ReadDependencies
    _tree_responder: MerkleTreeResponder
    _reserver: DotReserver
    _hybrid: HybridClock
    _clock: IReactorTime
    latency: PeerLatency = attrs.field(factory=PeerLatency, init=False)

    def __attrs_post_init__(self) -> None:
        dead_ranges = DeadRangeSearch(self._records, self._read_dependencies, self._clock)
        scans = ScanResponder(self._records, self._read_dependencies, self._clock)
        self.handlers: dict[type[AnyRequest], Handler] = {
            peer_messages.Read: self._handle_read,
            peer_messages.Merge: self._handle_merge,
            peer_messages.MergeDamaged: self._handle_merge_damaged,
            peer_messages.Scan: scans.handle,
            peer_messages.FindDeadRange: dead_ranges.handle,
            peer_messages.BucketRead: self._handle_bucket_read,
            peer_messages.BucketMerge: self._handle_bucket_merge,
            peer_messages.BucketList: self._handle_bucket_list,
            peer_messages.BucketDifference: partial(handle_bucket_difference, self._buckets),
            peer_messages.BucketSizes: self._handle_bucket_sizes,
            peer_messages.ChunksMissing: self._handle_chunks_missing,
            peer_messages.ChunkListRead: partial(self._when_loaded, self._handle_chunk_list),
            peer_messages.ChunksVerify: partial(handle_verify, self),
            peer_messages.RecordsVerify: self._handle_records_verify,
            peer_messages.ChunksDiscard: self._handle_chunks_discard,
            peer_messages.Inspect: partial(self._when_loaded, self._handle_inspect),
            peer_messages.StampRead: partial(self._when_loaded, self._handle_stamp_read),
        }

    @property
    def _headroom(self) -> HeadroomGuard:
        return self._tree_responder.headroom

    @property
    def is_batching(self) -> bool:
        return False

    def call[Reply: PeerReply](self, op: PeerRequest[Reply]) -> Deferred[Reply]:
        return maybeDeferred(self.handlers.get(type(op), _reject_unhandled), op)

    def handle_batch(self, ops: Sequence[AnyRequest]) -> Replies:
        """Handle a peer's batch. Each failed request gets an `ErrorReply`.

        All merges share one job, which amortizes the overhead of small writes.
        """
        merges = [
            op
            for op in ops
            if type(op) is peer_messages.Merge
            and not op.hint_for
            and not (op.is_background and self._headroom.is_transfer(op))
        ]
        if len(merges) < 2:
            return self._handle_each_request(ops)
        # Cancellation only affects `outcome`; the merges continue.
        outcome: Deferred[list[PeerReply]] = Deferred()
        if len(merges) == len(ops):
            self._merge_in_one_job(merges).chainDeferred(outcome)
            return outcome
        merge_ids = set(map(id, merges))
        replies = self._handle_each_request([op for op in ops if id(op) not in merge_ids])
        other_replies = replies if isinstance(replies, Deferred) else succeed(replies)

        def restore_order(reply_lists: list[list[PeerReply]]) -> list[PeerReply]:
            merge_replies, plain_replies = map(iter, reply_lists)
            return [next(merge_replies if id(op) in merge_ids else plain_replies) for op in ops]

        all_replies = gatherResults(
            [self._merge_in_one_job(merges), other_replies], consumeErrors=True
        )
        all_replies.addCallback(restore_order).chainDeferred(outcome)
        return outcome

    def _merge_in_one_job(self, merges: list[peer_messages.Merge]) -> Deferred[list[PeerReply]]:
        """Write several merges in one job. Fire with one reply for each."""

        def make_replies(outcomes: list[Record | DynamoError]) -> list[PeerReply]:
            return [
                self._finish_merge(outcome, op)
                for op, outcome in zip(merges, outcomes, strict=True)
            ]

        def merge_separately(_: Failure) -> Replies:
            # The shared job failed, perhaps on a full disk. Individual merges may succeed.
            return self._handle_each_request(merges)

        commit = self._records.merge_all(
            [(op.bucket_id, op.key, op.record, self._is_last_write_wins(op)) for op in merges]
        )
        return commit.addCallbacks(make_replies, merge_separately)

    def _handle_each_request(self, ops: Sequence[AnyRequest]) -> Replies:
        """Answer the requests one by one. A failure becomes an `ErrorReply`."""
        replies: list[Any] = []
        pending_replies: dict[int, Deferred[PeerReply]] = {}
        for index, op in enumerate(ops):
            try:
                reply = self.handlers.get(type(op), _reject_unhandled)(op)
            except Exception:
                reply = _error_reply(Failure())
            replies.append(reply)
            if not isinstance(reply, PeerReply):  # Most handlers are synchronous.
                pending_replies[index] = ensureDeferred(reply)
        return _gather_replies(replies, pending_replies) if pending_replies else replies

    def read_chunk(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        return self._records.chunks.read(digest, start, stop).addErrback(
            self._handle_read_error, digest
        )

    def write_chunk(
        self,
        digest: bytes,
        data: bytes,
        upload: bytes = b"",
        *,
        is_verified: bool = False,
        uses_reserve: bool = False,
    ) -> Deferred[None]:
        records = self._records
        records.free_chunks(records.pins.pin_for_upload(digest, upload))

        def write(is_referenced: bool) -> Deferred[None]:
            # A new chunk is flushed when its record arrives. No record follows the repair of a
            # referenced chunk, and the sender may drop its copy as soon as this write succeeds.
            return records.chunks.write(
                digest,
                data,
                is_verified=is_verified,
                uses_reserve=uses_reserve,
                defers_sync=not is_referenced,
            )

        if digest in records.deleting_chunks:
            # Wait for the delete in progress, which may not have seen the pin.
            removal = records.committer.between_commits(lambda: None)
            reference_check = removal.addCallback(lambda _: records.is_referenced(digest))
        else:
            reference_check = records.is_referenced(digest)
        chunk_write = reference_check.addCallback(write)
        chunk_write.addCallback(self._on_chunk_written, digest, upload)
        return chunk_write.addErrback(self._handle_write_error, digest, upload)

    def _on_chunk_written(self, _: None, digest: bytes, upload_id: bytes) -> None:
        records = self._records
        if not upload_id and not records.pins.is_pinned(digest):
            # The pin was dropped during the write. Without one, only the sweep frees the chunk.
            records.free_chunks(records.pins.pin_for_upload(digest))
        for watcher in records.damage_watchers:
            watcher.chunk_intact(digest)

    def _handle_write_error(self, failure: Failure, digest: bytes, upload_id: bytes) -> Failure:
        if failure.check(CancelledError):
            return failure  # The thread still writes the chunk, which the end of its pin frees.
        pins = self._records.pins
        # This comes first, because another transfer may have stored the chunk under the same pin.
        digests = pins.handle_disk_full() if failure.check(StorageFull) else []
        self._records.free_chunks(pins.unpin_aborted_upload([digest], upload_id) + digests)
        return failure

    def _handle_read_error(self, failure: Failure, digest: bytes) -> Failure:
        if isinstance(failure.value, StorageFault):
            self._records.request_chunk_repair(digest, failure.value)
        if isinstance(failure.value, Corrupt) and isinstance(failure.value.__cause__, OSError):
            # An I/O error triggers a repair, but may be transient, so it is not corruption.
            raise StorageFault(str(failure.value))
        return failure

    def _handle_read(self, op: peer_messages.Read) -> PeerReply | Deferred[PeerReply]:
        if op.is_background and op.full:
            return Deferred.fromCoroutine(self._read_from_device(op))
        outcome = self._records.fetch(
            op.bucket_id, op.key, with_body=op.full, replaces=op.replaces, brief=op.brief
        )
        if isinstance(outcome, Record):
            return self._read_reply(outcome, op)
        return outcome.addCallback(self._read_reply, op)

    async def _read_from_device(self, op: peer_messages.Read) -> PeerReply:
        """Answer a read after which the sender may erase its copy, so the cache is no proof."""
        await verify_record(self._records, op.bucket_id, op.key)  # Rewrites decayed rows.
        return self._read_reply(self._records.read(op.bucket_id, op.key), op)

    def _read_reply(self, record: Record, op: peer_messages.Read) -> PeerReply:
        awaited_members = self._read_dependencies.members_awaited(op.bucket_id, op.key, op.strict)
        long_down = self._read_dependencies.select_long_down(awaited_members)
        return peer_messages.ReadReply(record, awaited_members, long_down)

    def _when_loaded(self, handler: Handler, op: Any) -> Any:
        """Answer a request about one key as soon as its record is in memory."""
        return self._records.when_loaded([(op.bucket_id, op.key)], partial(handler, op))

    def _handle_stamp_read(self, op: peer_messages.StampRead) -> PeerReply:
        record, is_lost = self._records.read_before_overwrite(op.bucket_id, op.key, with_body=False)
        # The hybrid clock is an upper bound on the timestamp of a lost version.
        stamp = self._hybrid.last if is_lost else 0
        for version in record.versions:
            stamp = max(stamp, version.stamp)
        knows_write = bool(op.write) and record.has_write(op.write)
        is_current = not self._read_dependencies.has_missed_writes
        dating = latest_dating(record.versions)
        return peer_messages.StampReply(stamp, knows_write, is_current=is_current, dating=dating)

    def _handle_merge(self, op: peer_messages.Merge) -> Deferred[PeerReply]:
        keeps_latest = self._is_last_write_wins(op)
        if op.hint_for:
            commit = self._records.store_fallback(
                op.hint_for, op.bucket_id, op.key, op.record, latest=keeps_latest
            )
        elif op.is_background and self._headroom.is_transfer(op):
            commit = Deferred.fromCoroutine(self._merge_transferred(op, keeps_latest))
        else:
            commit = self._records.merge(op.bucket_id, op.key, op.record, latest=keeps_latest)
        return commit.addCallback(self._finish_merge, op)

    async def _merge_transferred(self, op: peer_messages.Merge, latest: bool) -> Record:
        record_id = (op.bucket_id, op.key)
        self._headroom.claim(record_id, op.record)
        try:
            try:
                return await self._records.merge(*record_id, op.record, latest=latest)
            finally:
                self._headroom.release(record_id)
        except MissingChunks as missing:  # The sender responds with the chunks, and then repeats.
            self._headroom.claim(record_id, op.record, missing)
            raise

    async def _handle_merge_damaged(self, op: peer_messages.MergeDamaged) -> PeerReply:
        merge = peer_messages.Merge(op.bucket_id, op.key, op.record, op.latest)
        merge_args = (op.bucket_id, op.key, op.record, self._is_last_write_wins(merge))
        record = await merge_with_lost_chunks(self._records, merge_args, op.lost)
        return self._finish_merge(record, merge)

    def _is_last_write_wins(self, op: peer_messages.Merge) -> bool:
        """Return True if last-write-wins applies. The sender's bucket state may be stale."""
        return op.latest and self._buckets.may_be_last_write_wins(op.bucket_id)

    def _finish_merge(self, outcome: Record | DynamoError, op: peer_messages.Merge) -> PeerReply:
        if isinstance(outcome, DynamoError):
            return encode_error(outcome)
        self._reserver.release_used_reservations((op.bucket_id, op.key), outcome)
        if op.bucket_id in self._buckets.retained:
            return peer_messages.MergeReply({})  # This tells the sender that the bucket is deleted.
        return peer_messages.MergeReply(outcome.context)

    def _handle_bucket_read(self, op: peer_messages.BucketRead) -> PeerReply:
        return peer_messages.BucketsReply(
            (self._buckets.get_committed(op.name),), stamp=self._hybrid.last
        )

    def _handle_bucket_merge(self, op: peer_messages.BucketMerge) -> Deferred[PeerReply]:
        commit = self._buckets.merge(op.buckets)
        return commit.addCallback(lambda states: peer_messages.BucketsReply(tuple(states)))

    def _handle_bucket_list(self, op: peer_messages.BucketList) -> PeerReply:
        return handle_bucket_list(self._buckets, op.after)

    def _handle_bucket_sizes(self, op: peer_messages.BucketSizes) -> PeerReply:
        is_complete = not self._read_dependencies.has_missed_writes
        records = self._records
        return peer_messages.BucketSizesReply(
            records.list_bucket_usage(), is_complete, records.count_hidden_versions()
        )

    def _handle_chunk_list(self, op: peer_messages.ChunkListRead) -> PeerReply:
        records = self._records
        dropped_version = records.pins.versions.find_version(((op.bucket_id, op.key), op.version))
        if dropped_version is not None and op.stop == op.start + 1:
            chunk_list = slice_chunk_list(dropped_version, op.start, PAGE_CHUNKS)
        else:
            chunk_list = records.chunks_of(op.bucket_id, op.key, op.version, op.start, op.stop)
        return peer_messages.ChunkListReply(chunk_list)

    async def _handle_records_verify(self, op: peer_messages.RecordsVerify) -> PeerReply:
        return await verify_records(self._records, self._tree_responder.share, op)

    async def _handle_chunks_missing(self, op: peer_messages.ChunksMissing) -> PeerReply:
        records = self._records
        if op.upload:
            records.pins.renew_upload(op.upload)
            for digest in op.digests:
                records.free_chunks(records.pins.pin_for_upload(digest, op.upload))
            # Wait for deletes in progress, so that every chunk found is protected by its pin.
            await records.committer.between_commits(lambda: None)
        if staged_chunks := records.chunks.find_unsynced(op.digests):
            await records.flush_queue.wait(staged_chunks)  # This occupies no reader thread.
        missing_digests = await records.preloader.run(partial(records.missing_chunks, op.digests))
        return peer_messages.ChunksReply(missing_digests)

    def _handle_chunks_discard(self, op: peer_messages.ChunksDiscard) -> PeerReply:
        # Delete in the background, so that a large file does not delay this batch's writes.
        self._records.discard_upload(op.upload, op.digests)
        return peer_messages.ChunksReply(())

    def _handle_inspect(self, op: peer_messages.Inspect) -> PeerReply:
        owned_record, hinted_record, targets = self._records.read_owned_and_fallback(
            op.bucket_id, op.key, with_body=False
        )
        compared_at = self._tree_responder.last_compared(op.bucket_id, op.key)
        return peer_messages.InspectReply(owned_record, hinted_record, targets, compared_at)


def _gather_replies(
    replies: list[PeerReply], pending_replies: dict[int, Deferred[PeerReply]]
) -> Deferred[list[PeerReply]]:
    """Fill `replies` with the `pending_replies` by index, and fire once all have arrived."""
    outcome: Deferred[list[PeerReply]] = Deferred()

    def on_result(result: PeerReply | Failure, index: int) -> None:
        replies[index] = _error_reply(result) if isinstance(result, Failure) else result
        del pending_replies[index]
        if not pending_replies and not outcome.called:
            outcome.callback(replies)

    for index, reply in list(pending_replies.items()):
        reply.addBoth(on_result, index)
    return outcome


def _reject_unhandled(op: AnyRequest) -> PeerReply:
    """Reject a request whose handler is not registered yet."""
    raise NotReady(f"This node cannot answer {type(op).__name__} requests yet.")


def _error_reply(failure: Failure) -> PeerReply:
    error = failure.value
    if isinstance(error, DynamoError):
        return encode_error(error)
    return encode_error(NotReady(f"{type(error).__name__}: {error}"))


REPLIES_BYTES_MAX = 16 * 1024 * 1024
"""The size limit on a response batch with more than one record."""


def limit_reply_bytes(replies: Sequence[PeerReply]) -> Sequence[PeerReply]:
    """Replace the responses that exceed the batch size limit with `RETRY_REPLY`.

    The peer retries those requests. The first response is always kept, to guarantee progress.
    """
    if len(replies) < 2:
        return replies
    fitted_replies: list[PeerReply] = []
    size = 0
    for reply in replies:
        reply_size = reply.payload_bytes()
        if reply_size and fitted_replies and size + reply_size > REPLIES_BYTES_MAX:
            fitted_replies.append(RETRY_REPLY)
            continue
        size += reply_size
        fitted_replies.append(reply)
    return fitted_replies
