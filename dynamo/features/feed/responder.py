"""Writes this member's change logs, and serves them to peers."""

from collections.abc import Sequence
from functools import partial

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, DynamoError, NotReady
from dynamo.features.feed.messages import FeedLook, FeedLookReply, FeedRead, FeedReadReply, FeedWake
from dynamo.features.feed.rules.changes import PAGE_MAX
from dynamo.features.feed.rules.entries import LogExcerpt
from dynamo.features.feed.rules.page import MemberNews
from dynamo.features.feed.rules.replica_states import FileCopy
from dynamo.features.feed.storage import logs
from dynamo.features.feed.storage.files import VERSIONS_MAX, next_files, read_file
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.model.hybrid_clock import HybridClock
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.replica.page_reader import SCAN_BYTES
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records.hooks import RecordChange
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.message import AnyRequest, PeerReply


@attrs.define(eq=False, repr=False)
class FeedResponder:
    """A `CommitHook` that logs changes and wakes long polls, plus the feed's peer handlers."""

    view: ClusterView
    records: RecordStore
    read_dependencies: ReadDependencies
    hybrid: HybridClock
    clock: AgreedClock
    _sequence: int = 0
    """The highest change sequence number that any coordinator has reported to this member."""

    _pending_watermark: tuple[int, int] = (0, 0)
    """An epoch of in-flight work and its time, which becomes the watermark once that work ends."""

    _resolved_ms: int = 0

    _waiters: dict[bytes, dict[str, None]] = attrs.field(factory=dict)
    """The members that wait for the next entry, by bucket id."""

    def handlers(self) -> dict[type[AnyRequest], Handler]:
        return {FeedRead: self._handle_read, FeedLook: self._handle_lookup}

    def before_commit(self, txn: Transaction, changes: Sequence[tuple[RecordChange, bool]]) -> None:
        logs.append_changes(txn, changes, self.clock.peek_ms())

    def after_commit(self, changes: Sequence[RecordChange]) -> None:
        if self._waiters:
            for bucket_id, _, _, _ in changes:
                self._wake_waiters(bucket_id)

    async def _handle_read(self, op: FeedRead) -> PeerReply:
        if not self.view.joined:
            raise NotReady(self.view.not_joined_reason())
        records = self.records
        limit = min(max(op.limit, 1), PAGE_MAX)
        if op.passed is not None and records.preloader.is_needed:
            await records.preload_range(op.bucket_id, max(op.passed, op.scope.prefix), limit)
        view = records.engine.view()
        log = logs.read_log(view, op.bucket_id, op.after, op.scope, limit)
        files: list[bytes] = []
        if log is None:
            end_offset = logs.last_intact_row_number(view, op.bucket_id)
            del view
            log = LogExcerpt(False, end_offset or await self._begin_log(op.bucket_id))
        elif op.passed is not None:
            files = next_files(view, op.bucket_id, op.passed, op.scope.prefix, limit)
        if op.waiter and not log.entries:
            self._waiters.setdefault(op.bucket_id, {})[op.waiter] = None
        now_ms = self.clock.wall_ms()
        stamp = self.hybrid.tick(now_ms)
        resolved_ms = self._advance_watermark(now_ms)
        has_more = len(files) >= limit
        return FeedReadReply(
            MemberNews(log, stamp, now_ms, self._sequence, tuple(files), has_more, resolved_ms)
        )

    def _advance_watermark(self, now_ms: int) -> int:
        """Return this member's watermark: no in-flight work or hint predates it."""
        in_flight = self.records.in_flight
        if in_flight.has_passed(self._pending_watermark[0]) and not self.records.hints.has_any():
            self._resolved_ms = self._pending_watermark[1]
            self._pending_watermark = (in_flight.advance_epoch(), now_ms)
            if in_flight.has_passed(self._pending_watermark[0]):
                self._resolved_ms = now_ms
        return self._resolved_ms

    def _begin_log(self, bucket_id: bytes) -> Deferred[int]:
        now_ms = self.clock.wall_ms()
        return self.records.submit(
            lambda txn, _: logs.begin_log(txn, bucket_id, now_ms), frees_space=True
        )

    def _wake_waiters(self, bucket_id: bytes) -> None:
        """Notify long-polling members. This is best effort, since they also poll."""
        for name in self._waiters.pop(bucket_id, ()):
            if self.view.is_healthy(name):
                notification = self.view.replica(name).call(FeedWake(bucket_id))
                notification.addErrback(lambda failure: failure.trap(DynamoError))

    def _handle_lookup(self, op: FeedLook) -> PeerReply | Deferred[PeerReply]:
        self._sequence = max(self._sequence, op.order)
        record_ids = [(op.bucket_id, file) for file in op.files[:PAGE_MAX]]
        if not record_ids:
            return FeedLookReply(())
        return self.records.when_loaded(record_ids, partial(self._read_copies, op))

    def _read_copies(self, op: FeedLook) -> PeerReply:
        """Return the requested replicas and their log status from one consistent view."""
        view = self.records.engine.view()
        bucket_id = op.bucket_id
        later_log = logs.read_log(view, bucket_id, op.after, op.scope, logs.SCANNED_MAX)
        changed_files = (
            {file for _, file, _ in later_log.entries}
            if later_log and later_log.is_at_end
            else None
        )
        copies: list[FileCopy] = []
        size = 0
        for file in op.files[:PAGE_MAX]:
            try:
                records = read_file(view, bucket_id, file)
            except Corrupt:
                self.records.request_repair(bucket_id, file)
                copies.append(FileCopy(None))
                continue
            is_truncated = len(records.versions) >= VERSIONS_MAX
            awaited_members = self.read_dependencies.members_awaited(bucket_id, file, True)
            counts_for_quorum = not is_truncated and not awaited_members
            copies.append(
                FileCopy(
                    records,
                    counts_for_quorum,
                    changed_files is not None and file not in changed_files,
                )
            )
            size += estimate_record_size(records.own)
            for _, record in records.versions:
                size += estimate_record_size(record)
            if size > SCAN_BYTES:
                break
        return FeedLookReply(tuple(copies))
