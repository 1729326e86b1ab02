"""Reads a bucket's change feed, sends the changes to a target, and checkpoints its progress."""

from collections import OrderedDict
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from math import inf
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from dynamo.api.deliveries import DeliveryStatus
from dynamo.common.bounds import backoff
from dynamo.errors import DynamoError
from dynamo.features.deliveries.coroutine_group import CoroutineGroup
from dynamo.features.deliveries.interfaces import (
    ERROR_CHARS_MAX,
    AuditingSender,
    ChangeSender,
    DeliveryFailed,
    FilesFailed,
)
from dynamo.features.deliveries.progress import DeliveryCheckpointStore, DeliveryProgress
from dynamo.features.deliveries.rules.backlog import PAUSE_MAX_S, Backlog
from dynamo.features.deliveries.rules.delete_order import DeleteOrder, DeletePermits
from dynamo.features.deliveries.rules.deliveries import EXAMPLE_KEYS_MAX, Delivery
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.rules.changes import EVERYTHING, Change, ChangePage, PositionExpired
from dynamo.kernel.model.formats.versions import NULL
from dynamo.log import make_logger
from dynamo.runtime.locks import Semaphore
from dynamo.text.shortening import shorten_message

LONG_POLL_S = 60.0
"""Long-poll timeout for reading the feed."""

GATHER_S = 0.1
"""Delay between feed reads, which batches changes under load."""

RETRY_S = 0.5
"""Initial backoff after a failed feed read."""

SAVE_INTERVAL_S = 1.0
"""Minimum checkpoint interval. It grows by this much per 100 changes awaiting retry."""

CHECK_INTERVAL_S = 60.0
"""Interval between probes of an idle target."""

RECHECK_INTERVAL_S = 10.0
"""Interval between probes after a failure."""

RECORDS_AT_ONCE = 16
"""Maximum concurrent checkpoint operations per member."""

CHECKS_AT_ONCE = 4
"""Maximum concurrent probes per target."""

LATE_MS = 600_000
"""Tolerance for change timestamps that are out of order in the feed."""

RETRY_LIST_PAGES = 50
"""Capacity of a mirror's retry list, in feed pages. The audit finds files that do not fit.

As many deletes can be held."""

AUDIT_POLL_S = 1.0
"""Polling interval while an audit step is not yet due."""

AUDIT_DUE_POLL_S = 0.25
"""Polling interval while an audit step waits for the backlog."""

log = make_logger()


@attrs.define(kw_only=True, repr=False)
class DeliveryWorkerContext:
    """State shared by all delivery workers of a member."""

    feed: FeedReader
    clock: IReactorTime
    keep_s: float
    """The change feed's retention, after which a position expires."""

    page_size: int = 0
    """Each worker's feed page size, which also bounds its retry list."""

    checkpoint_slots: Semaphore = attrs.field(factory=lambda: Semaphore(RECORDS_AT_ONCE))


class TargetScheduler:
    """Lets the workers of one target send round robin, at most `concurrency_limit` at a time."""

    def __init__(self, concurrency_limit: int) -> None:
        self.concurrency_limit = concurrency_limit
        self.sent = self.failed = 0
        """Counts of delivered changes and failed attempts in this process."""
        self.probe_slots = Semaphore(CHECKS_AT_ONCE)
        self._ready: OrderedDict[DeliveryWorker, None] = OrderedDict()
        self._running = 0
        self._is_starting = False

    def wake(self, worker: DeliveryWorker) -> None:
        """Add a worker to the rotation, and start sends up to the concurrency limit."""
        self._ready[worker] = None
        if self._is_starting:
            return
        self._is_starting = True
        try:
            while self._running < self.concurrency_limit and self._ready:
                next_worker = next(iter(self._ready))
                self._running += 1
                if next_worker.send_next():
                    self._ready.move_to_end(next_worker)
                else:
                    self._running -= 1
                    del self._ready[next_worker]
        finally:
            self._is_starting = False

    def end_attempt(self, worker: DeliveryWorker) -> None:
        """Release the slot of a finished attempt, and start the next one."""
        self._running -= 1
        self.wake(worker)


class DeliveryWorker:
    """Runs one delivery on this member, from `start` until `stop`."""

    def __init__(
        self,
        context: DeliveryWorkerContext,
        record: DeliveryCheckpointStore,
        sender: ChangeSender,
        scheduler: TargetScheduler,
    ) -> None:
        self.record = record
        self.delivery = record.delivery
        self._context = context
        self._sender = sender
        self._scheduler = scheduler
        self._clock = context.clock
        self._wall_ms = record.coordinator.wall_ms
        self._progress = DeliveryProgress(position="", since_ms=self.delivery.created_ms)
        self._backlog = Backlog("", self.delivery.created_ms)
        self._unread_ms: int | None = None
        """Time since which the feed may have unread changes, or None when caught up."""
        self._feed_failure = (0, "")
        """Start time and last error of the current failure to read the feed."""
        self._probe_failure = (0, "")
        """Start time and last error of the current failure to probe the target."""
        self._audit_failure = (0, "")
        """Start time and last error of the current audit failure."""
        self._auditor = sender if isinstance(sender, AuditingSender) else None
        self._order = DeleteOrder(self._backlog)
        self._long_poll: Deferred[ChangePage] | None = None
        self._has_dropped = False
        """True if a rejected file was dropped from the backlog during this audit round."""
        self._was_down = False
        self._work = CoroutineGroup()
        self._has_capacity: Deferred[None] | None = None
        """Fires when the backlog has capacity for the next page."""
        self._retry_timer: IDelayedCall | None = None
        self._is_stopped = self._is_saving = self._is_changed = False

    def start(self) -> None:
        """Resume from the stored checkpoint."""
        self._work.spawn(self._follow_feed())
        self._work.spawn(self._run_probes())
        if self._auditor is not None:
            self._work.spawn(self._run_audit(self._auditor))

    def stop(self) -> None:
        """Cancel all work in flight. The next worker repeats it."""
        self._is_stopped = True
        if self._retry_timer is not None and self._retry_timer.active():
            self._retry_timer.cancel()
        self._work.cancel()

    async def save_checkpoint(self) -> None:
        """Save the checkpoint if it has changed. A failure only causes duplicates."""
        if not self._is_changed:
            return
        async with self._hold_slot(self._context.checkpoint_slots):
            self._is_changed = False
            backlog = self._backlog
            progress = self._progress
            progress.position = backlog.position
            progress.since_ms = backlog.since_ms
            progress.refused = (
                0 if self._auditor is None else len(backlog) - backlog.unrefused_count
            )
            try:
                await self.record.save(progress, backlog.retry_list + self._order.changes)
            except BaseException as error:
                self._is_changed = True
                if not isinstance(error, DynamoError):
                    raise

    def make_status(self) -> DeliveryStatus:
        backlog = self._backlog
        delivery = self.delivery
        refused_keys = self._backlog.refused_keys
        fields = msgspec.structs.asdict(self._progress)
        del fields["position"], fields["since_ms"], fields["skips_before_ms"], fields["refused"]
        now_ms = self._wall_ms()
        is_unreadable = bool(self._feed_failure[0])
        target_failure = max(self._probe_failure, self._audit_failure)
        blocker = self._feed_failure if is_unreadable else target_failure
        if blocker[0]:
            fields["failing_since_ms"], fields["last_error"] = blocker
            fields["last_error_ms"] = now_ms
        held_times = [change.time_ms for change in self._order.changes]
        times = (backlog.oldest_ms, self._unread_ms, *held_times)
        pending_times = [time_ms for time_ms in times if time_ms is not None]
        oldest_ms = max(min(pending_times, default=now_ms), delivery.created_ms)
        is_busy = bool(pending_times) or not backlog.position or self._progress.has_more_refused
        blockers = [
            key if version_id == NULL else f"{key} (version {version_id})"
            for key, version_id in self._order.blockers.items()
        ]
        status = DeliveryStatus(
            **delivery_identity_fields(self.record.bucket, delivery),
            state="failing" if fields["failing_since_ms"] else "sending" if is_busy else "current",
            address=self._sender.address,
            member=self.record.coordinator.name,
            waiting=len(backlog) + len(held_times),
            has_more=self._unread_ms is not None,
            behind_s=max(0, now_ms - oldest_ms) / 1000 if pending_times else 0.0,
            is_unreadable=is_unreadable,
            refused=len(refused_keys),
            refused_keys=tuple(refused_keys[:EXAMPLE_KEYS_MAX]),
            was_down=self._was_down,
            waiting_deletes=len(self._order),
            deletes_wait_for=tuple(blockers[:EXAMPLE_KEYS_MAX]),
            **fields,
        )
        return status if self._auditor is None else self._auditor.amend_status(status)

    # Reading.

    async def _follow_feed(self) -> None:
        position = ""
        retries = 0
        while not self._is_stopped:
            try:
                position = await (
                    self._read_page(position) if position else self._load_checkpoint()
                )
                retries = 0
            except PositionExpired:
                position = self._start_full_scan()
            except Exception as error:
                if self._is_stopped:
                    return
                reason = f"The change feed cannot be read. {self._explain_error(error)}"
                self._feed_failure = (self._feed_failure[0] or self._wall_ms(), reason)
                self._unread_ms = self._unread_ms or self._feed_failure[0]
                await deferLater(self._clock, backoff(retries, RETRY_S, PAUSE_MAX_S))
                retries += 1

    async def _load_checkpoint(self) -> str:
        """Load the checkpoint, and return its feed position."""
        async with self._hold_slot(self._context.checkpoint_slots):
            progress, retry_list = await self.record.load()
        changes = filter(self._sender.is_wanted, retry_list)
        self._progress = progress
        self._backlog = Backlog(progress.position, progress.since_ms, changes, progress.refused)
        self._order = DeleteOrder(self._backlog, self._retry_capacity() if self._auditor else 0)
        self._unread_ms = self._wall_ms()
        self._scheduler.wake(self)
        return progress.position

    async def _read_page(self, position: str) -> str:
        """Add the next feed page to the backlog, and return the following position."""
        context = self._context
        backlog = self._backlog
        while self._is_full():
            self._unread_ms = self._unread_ms or self._wall_ms()
            self._has_capacity = Deferred()
            await self._has_capacity
        page = await self._read_feed(position)
        self._unread_ms = page.since_ms if page.has_more else None
        self._feed_failure = (0, "")
        is_wanted = self._sender.is_wanted
        oldest_ms = self._progress.skips_before_ms
        changes = [
            change for change in page.changes if change.time_ms >= oldest_ms and is_wanted(change)
        ]
        self._order.add_page(changes, page)
        if not page.has_more:
            self._progress.skips_before_ms = 0
        # A stored position must not expire, even if the bucket never changes.
        if page.changes or backlog.since_ms - self._progress.since_ms > context.keep_s * 1000 / 8:
            self._schedule_save()
        if not backlog:
            self._progress.failing_since_ms = 0  # A rule change may have dropped the failed events.
        self._scheduler.wake(self)
        await deferLater(self._clock, 0.0 if page.has_more else GATHER_S)
        return page.next

    def _is_full(self) -> bool:
        blocker_count = self._backlog.checkpoint_blocker_count
        return blocker_count >= self._context.page_size or self._order.is_full

    async def _read_feed(self, position: str) -> ChangePage:
        """Read a page. `_advance` interrupts a long poll if a delete has to wait for a new read."""
        context = self._context
        is_idle = self._unread_ms is None and not self._order.needs_feed
        self._order.begin_read(self._wall_ms())
        reading = Deferred.fromCoroutine(
            context.feed.read(
                self.record.bucket,
                position,
                wait_s=min(LONG_POLL_S, context.keep_s / 8) if is_idle else 0.0,
                limit=context.page_size,
                prefix=self.delivery.prefix,
                with_minor=self.delivery.with_minor,
            )
        )
        self._long_poll = reading if is_idle else None
        try:
            return await reading
        except CancelledError:
            if self._is_stopped or not is_idle:
                raise
        await deferLater(self._clock, GATHER_S)
        return await self._read_feed(position)

    def _advance(self) -> None:
        """Resume reading if there is capacity again, or if a held delete needs it."""
        if self._has_capacity is not None and not self._is_full():
            waiter, self._has_capacity = self._has_capacity, None
            if not waiter.called:
                waiter.callback(None)
        if self._long_poll is not None and self._order.needs_feed:
            self._long_poll.cancel()

    def _start_full_scan(self) -> str:
        """Fall back to a full scan after the feed position has expired. Return the new position."""
        progress = self._progress
        since_ms = self._backlog.since_ms
        progress.gap_ms = self._wall_ms()
        self._unread_ms = since_ms
        if self.delivery.start != EVERYTHING:
            progress.skips_before_ms = max(self.delivery.created_ms, since_ms - LATE_MS)
        log.warn(
            "The {kind} {target} lags behind bucket {bucket!r} by more than events.keep_seconds. "
            "It will receive the changed files, but may miss deletes.",
            **delivery_identity_fields(self.record.bucket, self.delivery),
        )
        self._schedule_save()
        return EVERYTHING

    # Sending.

    def send_next(self) -> bool:
        """Start sending the next batch. Return False if none is due."""
        if self._is_stopped:
            return False
        now = self._clock.seconds()
        changes = self._backlog.take_batch(
            now, self._sender.batch_max, self._sender.batched_bytes_max
        )
        if changes:
            permits = self._order.begin_attempt(changes)
            attempt = Deferred.fromCoroutine(
                self._auditor.send(changes, permits)
                if self._auditor
                else self._sender.send(changes)
            )
            self._work[attempt] = None
            attempt.addBoth(self._on_attempt_finished, attempt, changes, permits)
        elif (due_at := self._backlog.due_at) < inf:
            if self._retry_timer is not None and self._retry_timer.active():
                self._retry_timer.cancel()
            self._retry_timer = self._clock.callLater(due_at - now, self._scheduler.wake, self)
        return bool(changes)

    def _on_attempt_finished(
        self, result: object, attempt: Deferred[None], changes: list[Change], permits: DeletePermits
    ) -> None:
        del self._work[attempt]
        error = result.value if isinstance(result, Failure) else None
        is_down = isinstance(error, DeliveryFailed) and error.is_down
        failed_keys: Collection[str] = ()
        if isinstance(error, FilesFailed):
            failed_keys = error.files
            permits.damaged = {key: file.damage for key, file in error.files.items() if file.damage}
        elif error is not None:
            failed_keys = {change.key for change in changes}
        sent_count = len(changes) - len({*failed_keys, *permits.denied})
        if sent_count:
            self._count_sent(sent_count)
        if error is None:
            self._backlog.succeed(changes, is_held=not sent_count)
        elif isinstance(error, FilesFailed):
            self._record_refusal(changes, error)
        elif not self._is_stopped:
            self._record_failure(changes, error, is_down=is_down)
        self._order.end_attempt(permits, changes, failed_keys, is_down=is_down)
        if permits.denied:
            self._schedule_save()
        self._scheduler.end_attempt(self)
        self._advance()

    def _count_sent(self, count: int) -> None:
        progress = self._progress
        self._probe_failure = (0, "")
        self._scheduler.sent += count
        progress.sent += count
        progress.last_success_ms = self._wall_ms()
        progress.failing_since_ms = 0
        self._schedule_save()

    def _count_failure(self, reason: str, *, is_down: bool = False) -> None:
        self._was_down = is_down
        self._scheduler.failed += 1
        self._progress.failed += 1
        self._progress.last_error = reason
        self._progress.last_error_ms = self._wall_ms()

    def _record_refusal(self, changes: list[Change], error: FilesFailed) -> None:
        progress = self._progress
        backlog = self._backlog
        reason = self._explain_error(error)
        sizes = {key: failure.refused_bytes for key, failure in error.files.items()}
        old_state = (backlog.checkpoint_blocker_count, backlog.unrefused_count, progress.last_error)
        if backlog.refuse(changes, sizes, self._clock.seconds(), self._retry_capacity()):
            progress.has_more_refused = self._has_dropped = True
        self._count_failure(reason)
        since_ms = progress.failing_since_ms or progress.last_error_ms
        progress.failing_since_ms = since_ms if backlog.unrefused_count else 0
        if old_state != (backlog.checkpoint_blocker_count, backlog.unrefused_count, reason):
            self._schedule_save()

    def _retry_capacity(self) -> int:
        return self._context.page_size * (1 if self._auditor is None else RETRY_LIST_PAGES)

    def _record_failure(
        self, changes: list[Change], error: BaseException, *, is_down: bool
    ) -> None:
        progress = self._progress
        backlog = self._backlog
        reason = self._explain_error(error)
        old_state = (
            backlog.checkpoint_blocker_count,
            progress.failing_since_ms,
            progress.last_error,
        )
        now = self._clock.seconds()
        capacity = self._retry_capacity()
        self._count_failure(reason, is_down=is_down)
        if backlog.fail(changes, now, is_down=is_down, capacity=capacity) or is_down:
            progress.failing_since_ms = progress.failing_since_ms or progress.last_error_ms
        if old_state != (backlog.checkpoint_blocker_count, progress.failing_since_ms, reason):
            self._schedule_save()

    async def _run_probes(self) -> None:
        """Probe the target while idle, so that an outage is noticed without traffic."""
        while not self._is_stopped:
            try:
                if not self._backlog:
                    async with self._hold_slot(self._scheduler.probe_slots):
                        await self._sender.probe_target()
                self._probe_failure = (0, "")
            except Exception as error:
                if self._is_stopped:
                    return
                self._probe_failure = (
                    self._probe_failure[0] or self._wall_ms(),
                    self._explain_error(error),
                )
            await deferLater(
                self._clock, RECHECK_INTERVAL_S if self._probe_failure[0] else CHECK_INTERVAL_S
            )

    async def _run_audit(self, sender: AuditingSender) -> None:
        """Run audit steps whenever they are due and the worker has caught up."""
        while not self._is_stopped:
            backlog = self._backlog
            has_caught_up = bool(backlog.position) and self._unread_ms is None
            has_capacity = len(backlog) < self._retry_capacity() // 2
            if self._order.needs_audit or (self._progress.has_more_refused and has_capacity):
                sender.request_fast_round()
            if has_caught_up:
                await sender.track_lag(self.make_status())
            is_due = self._clock.seconds() >= sender.audit_at
            pause_s = AUDIT_DUE_POLL_S if is_due else AUDIT_POLL_S
            if is_due and has_caught_up and backlog.unrefused_count < self._context.page_size // 2:
                try:
                    reason = await self._audit_step(sender)
                    pause_s = 0.0
                except Exception as error:
                    if self._is_stopped:
                        return
                    reason = self._explain_error(error)
                    pause_s = PAUSE_MAX_S
                since_ms = self._audit_failure[0] or self._wall_ms()
                self._audit_failure = (since_ms if reason else 0, reason)
            await deferLater(self._clock, pause_s)

    async def _audit_step(self, sender: AuditingSender) -> str:
        """Run one audit step, and return any non-fatal error message."""
        backlog = self._backlog
        progress = self._progress
        order = self._order
        is_full = len(backlog) >= self._retry_capacity() or order.is_full
        async with self._hold_slot(self._scheduler.probe_slots):
            step_result = await sender.audit(lambda key: is_full or key in backlog or key in order)
        order.add_missed(step_result.missed_changes, ends_round=step_result.ends_round)
        self._has_dropped |= is_full
        if step_result.ends_round:
            if progress.has_more_refused and not self._has_dropped:
                progress.has_more_refused = False
                self._schedule_save()
            self._has_dropped = False
        self._scheduler.wake(self)
        self._advance()
        return step_result.warning

    @asynccontextmanager
    async def _hold_slot(self, semaphore: Semaphore) -> AsyncIterator[None]:
        await semaphore.acquire()
        try:
            # Yield to the reactor, or a long series of immediate failures would block it.
            await deferLater(self._clock, 0.0)
            yield
        except BaseException as error:
            # During garbage collection, the waiting coroutines are closed too.
            if not isinstance(error, GeneratorExit):
                semaphore.release()
            raise
        semaphore.release()

    def _explain_error(self, error: BaseException | None) -> str:
        """Return a user-facing message for an error, and log it if it is unexpected."""
        if isinstance(error, DynamoError):
            return shorten_message(str(error), ERROR_CHARS_MAX)
        reason = "This node had an unexpected error. Its log has the details."
        failures = (self._feed_failure, self._probe_failure, self._audit_failure)
        if reason not in self._progress.last_error + "".join(message for _, message in failures):
            log.failure("A delivery failed and will be retried", failure=Failure(error))
        return reason

    # Saving.

    def _schedule_save(self) -> None:
        self._is_changed = True
        if not self._is_saving and not self._is_stopped:
            self._is_saving = True
            self._work.spawn(self._save_soon())

    async def _save_soon(self) -> None:
        try:
            while self._is_changed and not self._is_stopped:
                backlog = self._backlog
                retry_count = len(backlog) - backlog.checkpoint_blocker_count + len(self._order)
                await deferLater(self._clock, SAVE_INTERVAL_S * (1 + retry_count // 100))
                await self.save_checkpoint()
        finally:
            self._is_saving = False


def delivery_identity_fields(bucket: str, delivery: Delivery) -> dict[str, Any]:
    fields = ("kind", "target", "title", "id")
    return {"bucket": bucket, **{name: getattr(delivery, name) for name in fields}}
