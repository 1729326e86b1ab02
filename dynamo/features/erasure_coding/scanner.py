"""The base class of the tasks that process the large files or the fragments of each bucket.

Commits supply new work. A full scan of a bucket's metadata finds the rest: after a crash, when the
placement or a store epoch changes, and twice a day. Work that needs a down member is deferred until
the membership changes, so a restart causes no scan.
"""

from abc import abstractmethod
from itertools import islice
from math import inf
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.common.bounds import backoff
from dynamo.features.erasure_coding.holder_client import BATCH_CHUNKS_MAX, HolderClient, Verdict
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.placement import CodePlan, Terms
from dynamo.features.erasure_coding.rules.scheme import large_versions
from dynamo.features.erasure_coding.store_epochs import StoreEpochTracker
from dynamo.features.erasure_coding.work_queue import WorkItem, WorkQueue
from dynamo.kernel.background.task import Task
from dynamo.kernel.handover.gate import HandoverGate, HeldForSnapshots
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import record_rows, row_keys

SCAN_INTERVAL_S = 12 * 3600.0
"""The interval of periodic scans, in seconds."""

OVERFLOW_RESCAN_S = 60.0
"""The minimum delay before a scan recovers work that overflowed the queue, in seconds."""

# An idle task's polling interval in seconds, with and without erasure-coded buckets.
POLL_S = 1.0
IDLE_POLL_S = 3600.0

RESTART_CHECK_S = 5.0
"""Seconds between checks for restarts that were too quick for failure detection."""

# Retry backoff in seconds: initial, maximum, and maximum for lost files.
RETRY_S = 1.0
RETRY_MAX_S = 30.0
LOST_RETRY_MAX_S = 600.0

# The limit on failed items in the queue, and the delay before a scan retries the excess.
RETRIES_MAX = 1000
RETRY_SCAN_S = 300.0

DEFERRED_MAX = 10_000
"""The limit on deferred items per bucket. Beyond it, a scan finds them again."""

QUEUE_MAX = 50_000
PAGE_ROWS = 1000
PAGE_BYTES = 1024 * 1024

ScanPage = tuple[list[tuple[bytes, list[Version]]], bytes | None]
"""Keys with their large versions, and the first key of the next page or None."""


@attrs.define(eq=False, repr=False)
class BucketScan:
    """A task's scan state for one bucket under one placement."""

    plan: CodePlan
    cursor: bytes | None = None
    """Where the current scan continues, or None if no scan is running."""

    due_at: float = 0.0
    """When the next scan is due."""

    has_overflowed: bool = False
    """True if the queue has dropped work since the last scan began."""

    wait_reason: str = ""
    """Why some work is blocked, or ""."""

    awaited_members: set[str] = attrs.field(factory=set)
    """The down members that the blocked work is waiting for."""

    deferred_keys: dict[bytes, None] = attrs.field(factory=dict)
    """The keys to retry after the next membership change."""

    def defer(self, key: bytes) -> None:
        if len(self.deferred_keys) < DEFERRED_MAX:
            self.deferred_keys[key] = None


class SavedScan(NamedTuple):
    """A completed scan and its remaining work. Times are seconds from the shutdown."""

    terms: Terms
    due_s: float
    has_overflowed: bool
    items: dict[bytes, float]


@attrs.define(eq=False, repr=False, slots=False)
class ScanningTask(Task):
    """A task that scans buckets for work, and processes it in batches."""

    busy_s = 0.001
    wakes_on = ("member_up", "member_down", "ring")
    scans_first = False
    """True if scanning takes priority over queued work."""

    plans: CodePlanRegistry
    clock: IReactorTime
    epochs: StoreEpochTracker
    gate: HandoverGate
    done: int = attrs.field(default=0, init=False)
    queue: WorkQueue = attrs.field(factory=WorkQueue, init=False)
    scans: dict[bytes, BucketScan] = attrs.field(factory=dict, init=False)
    retries: dict[WorkItem, tuple[int, Verdict]] = attrs.field(factory=dict, init=False)
    """Items awaiting a retry, with their failure count and last verdict."""

    _active_scans: dict[bytes, BucketScan] = attrs.field(factory=dict, init=False)
    _in_progress: dict[bytes, list[bytes]] = attrs.field(factory=dict, init=False)
    _awaits_hold: bool = attrs.field(default=False, init=False)
    _has_retried: bool = attrs.field(default=False, init=False)
    _placement_key: object = attrs.field(default=None, init=False)
    _members: object = attrs.field(default=None, init=False)
    _last_check: tuple[float, int] = attrs.field(default=(-inf, 0), init=False)

    def __attrs_post_init__(self) -> None:
        self.client = HolderClient(self.plans)
        self.idle_s = POLL_S
        self.plans.watchers.append(self.wake)

    @abstractmethod
    async def scan_page(self, scan: BucketScan, start: bytes) -> bytes | None:
        """Queue the work in one page of a bucket. Return the next page's start, or None."""

    @abstractmethod
    async def process_batch(self, plan: CodePlan, keys: list[bytes]) -> dict[bytes, Verdict]:
        """Process queued items of a bucket, and return their outcomes. Omitted items are
        finished."""

    def begin_scan(self, scan: BucketScan) -> None:
        scan.cursor = b""
        scan.due_at = self.clock.seconds() + SCAN_INTERVAL_S
        scan.has_overflowed = False
        scan.wait_reason = ""
        scan.awaited_members = set()
        scan.deferred_keys = {}
        self._active_scans[scan.plan.bucket_id] = scan

    def rescan(self, bucket_id: bytes) -> None:
        """Schedule a full scan of a bucket, after any scan in progress."""
        if (scan := self.scans.get(bucket_id)) is not None:
            scan.due_at = 0.0
            self.wake()

    def hurry(self) -> None:
        for scan in self.scans.values():
            scan.due_at = 0.0

    def store_changed(self) -> None:
        """Scan all buckets again, because a member may have lost data."""
        for bucket_id in self.scans:
            self.rescan(bucket_id)

    async def members_changed(self) -> None:
        """Retry all deferred and failed work, because a member has stopped or started."""
        for scan in self.scans.values():
            self._resume_deferred(scan)
        for item in self.retries:
            self.enqueue(item)

    def save_scans(self) -> dict[bytes, SavedScan]:
        """Return the state of each completely scanned bucket, for a checkpoint."""
        now = self.clock.seconds()
        saved_scans = {}
        for bucket_id, scan in self.scans.items():
            if scan.cursor is None and len(scan.deferred_keys) < DEFERRED_MAX:
                items = dict.fromkeys(
                    [*scan.deferred_keys, *self._in_progress.get(bucket_id, ())], 0.0
                )
                saved_scans[bucket_id] = SavedScan(
                    scan.plan.terms, scan.due_at - now, scan.has_overflowed, items
                )
        for item, due_at in self.queue.due_times.items():
            if item[0] in saved_scans:
                saved_scans[item[0]].items.setdefault(
                    item[1], 0.0 if item in self.retries else due_at - now
                )
        return saved_scans

    def restore_scans(self, saved_scans: dict[bytes, SavedScan], downtime_s: float) -> None:
        """Resume from a checkpoint, for the buckets whose placement is unchanged."""
        saved_at = self.clock.seconds() - downtime_s
        for bucket_id, saved_scan in saved_scans.items():
            if (plan := self.plans.plan_for(bucket_id)) and plan.terms == saved_scan.terms:
                self.scans[bucket_id] = BucketScan(
                    plan, None, saved_at + saved_scan.due_s, saved_scan.has_overflowed
                )
                for key, due_s in saved_scan.items.items():
                    self.enqueue((bucket_id, key), saved_at + due_s)

    async def step(self) -> bool:
        self.idle_s = POLL_S if self.plans.watched_buckets else IDLE_POLL_S
        if not (self.plans.watched_buckets or self.scans):
            return False
        await self._check_members()
        self._check_placement()
        self._resume_after_hold()
        now = self.clock.seconds()
        next_item = self.queue.peek_due(now)
        # Retries alternate with scanning, so that failing items cannot starve it.
        is_due = next_item is not None and not (self._has_retried and next_item in self.retries)
        self._has_retried = False
        for scan in () if is_due or self._active_scans else self.scans.values():
            if scan.due_at <= now:
                self.begin_scan(scan)
        if self._active_scans and (self.scans_first or not is_due):
            bucket_id, scan = next(iter(self._active_scans.items()))
            scan.cursor = await self.scan_page(scan, scan.cursor or b"")
            del self._active_scans[bucket_id]
            if scan.cursor is not None:
                self._active_scans[bucket_id] = scan  # Round-robin between buckets.
            return True
        self._has_retried = next_item in self.retries
        await self._process_items(self.queue.pop_due(now))
        return next_item is not None

    def enqueue(self, item: WorkItem, due_at: float = 0.0) -> None:
        """Queue an item. If the queue is full, schedule a scan to find it again."""
        now = self.clock.seconds()
        scan = self.scans.get(item[0])
        limit = QUEUE_MAX if due_at <= now else QUEUE_MAX * 4 // 5
        if len(self.queue.due_times) < limit or item in self.queue.due_times:
            self.queue.add(item, max(due_at, now))
        elif scan is not None:
            scan.due_at = min(scan.due_at, max(due_at, now + OVERFLOW_RESCAN_S))
            scan.has_overflowed = True

    def is_finished(self, plan: CodePlan) -> bool:
        """Return True if the bucket was scanned under this plan and has no work left."""
        scan = self.scans.get(plan.bucket_id)
        bucket_id = plan.bucket_id
        if scan is None or scan.plan.terms != plan.terms or scan.cursor is not None:
            return False
        has_work = bucket_id in self._in_progress or bucket_id in self.queue.counts
        return not (
            has_work
            or scan.has_overflowed
            or scan.wait_reason
            or scan.due_at <= self.clock.seconds()
        )

    def is_busy(self) -> bool:
        """Return True if a scan or an item is due or in progress."""
        now = self.clock.seconds()
        is_due = self.queue.peek_due(now) or any(scan.due_at <= now for scan in self.scans.values())
        return bool(is_due or self._active_scans or self._in_progress or self.retries)

    def wait_reason(self, bucket_id: bytes) -> str:
        """Return why some work on a bucket cannot be done now, or ""."""
        if (scan := self.scans.get(bucket_id)) is not None and scan.wait_reason:
            return scan.wait_reason
        repeated_failures = (
            v for item, (n, v) in self.retries.items() if item[0] == bucket_id and n > 2
        )
        return next((verdict.reason for verdict in repeated_failures), "")

    def failure_reason(self) -> str:
        return next(
            (verdict.reason for _, verdict in self.retries.values() if verdict.outcome == "failed"),
            "",
        )

    def progress(self) -> tuple[int, int | None]:
        return self.done, None if self._active_scans else len(self.queue.due_times)

    def granted_share(self) -> float:
        return self.client.share

    def defer_for_hold(self, error: HeldForSnapshots) -> Verdict:
        """Return the verdict that defers an item until the hold for snapshots ends."""
        self._awaits_hold = True
        return Verdict("away", str(error))

    def _resume_after_hold(self) -> None:
        if self._awaits_hold and not self.gate.wait_reason():
            self._awaits_hold = False
            for scan in self.scans.values():
                self._resume_deferred(scan)

    def _check_placement(self) -> None:
        """Start a scan of each bucket whose placement parameters have changed."""
        view = self.plans.view
        plans = self.plans
        if self._placement_key != (
            placement_key := (plans.revision, view.layout.order, view.ring.version)
        ):
            self._placement_key = placement_key
            old_scans = self.scans
            self.scans = {}
            for plan in plans.list_watched():
                scan = old_scans.get(plan.bucket_id)
                if scan is None or scan.plan.terms != plan.terms:
                    self.begin_scan(scan := BucketScan(plan))
                self.scans[plan.bucket_id] = scan
            self._active_scans = {
                i: scan for i, scan in self._active_scans.items() if i in self.scans
            }

    async def _check_members(self) -> None:
        view = self.plans.view
        now = self.clock.seconds()
        if now < self._last_check[0] + RESTART_CHECK_S and view.revision == self._last_check[1]:
            return
        self._last_check = now, view.revision
        await self.epochs.refresh()
        if (members := self.epochs.list_running()) != self._members:
            await self.members_changed()
            self._members = members
        for scan in self.scans.values():
            if any(
                map(view.is_healthy, scan.awaited_members)
            ):  # It was down only between two checks.
                self._resume_deferred(scan)

    def _resume_deferred(self, scan: BucketScan) -> None:
        if len(scan.deferred_keys) >= DEFERRED_MAX:
            scan.due_at = 0.0
            return
        for key in scan.deferred_keys:
            self.enqueue((scan.plan.bucket_id, key))
        scan.wait_reason = ""
        scan.awaited_members = set()
        scan.deferred_keys = {}

    async def _process_items(self, keys_by_bucket: dict[bytes, list[bytes]]) -> None:
        self._in_progress = keys_by_bucket
        try:
            for bucket_id, keys in list(keys_by_bucket.items()):
                plan = self.plans.plan_for(bucket_id)
                verdicts = {} if plan is None else await self.process_batch(plan, keys)
                for key in keys_by_bucket.pop(bucket_id):
                    self._settle_item((bucket_id, key), verdicts.get(key))
        finally:
            for bucket_id in list(keys_by_bucket):
                for key in keys_by_bucket.pop(bucket_id):
                    self._settle_item(
                        (bucket_id, key), Verdict("failed", "This node's disk failed.")
                    )

    def _settle_item(self, item: WorkItem, verdict: Verdict | None) -> None:
        """Finish, defer or retry a work item, according to the holders' combined response."""
        failures = self.retries.pop(item, (0, None))[0]
        if verdict is None:
            return
        if verdict.outcome == "kept":
            self.done += 1
        elif verdict.outcome == "later":
            self.queue.add(item, 0.0)  # Goes first, to limit the builds in progress.
        elif verdict.outcome == "away":
            if (scan := self.scans.get(item[0])) is not None:
                scan.wait_reason = verdict.reason
                scan.awaited_members.update(verdict.awaited_members)
                scan.defer(item[1])
        elif len(self.retries) >= RETRIES_MAX:
            if (scan := self.scans.get(item[0])) is not None:
                scan.wait_reason = verdict.reason
                scan.due_at = min(scan.due_at, self.clock.seconds() + RETRY_SCAN_S)
                scan.defer(item[1])
        else:
            self.retries[item] = failures + 1, verdict
            max_s = LOST_RETRY_MAX_S if verdict.outcome == "lost" else RETRY_MAX_S
            wait_s = backoff(failures, RETRY_S, max_s)
            self.queue.add(item, self.clock.seconds() + wait_s)


def read_page(view: View, bucket_id: bytes, start: bytes) -> ScanPage:
    """Read a page of a bucket's owned records, and return their large versions."""
    page: list[tuple[bytes, list[Version]]] = []
    size = 0
    rows = row_keys.walk_keys(view, record_rows.RECORDS, bucket_id, start)
    for row_count, (key, data) in enumerate(islice(rows, PAGE_ROWS + 1)):
        if row_count == PAGE_ROWS or size > PAGE_BYTES:
            return page, key
        size += len(data)
        record = record_rows.decode_owned(row_keys.row_key(bucket_id, key), data)
        if versions := large_versions(key, record):
            page.append((key, versions))
    return page, None


def read_versions(bucket_id: bytes, keys: list[bytes], view: View) -> dict[bytes, list[Version]]:
    """Return the large versions of as many leading keys as fit into one request."""
    versions_by_key: dict[bytes, list[Version]] = {}
    chunk_count = 0
    for key in keys:
        stored_row = record_rows.read_stored(view, record_rows.RECORDS, bucket_id, key)
        versions = [] if stored_row.is_corrupt else large_versions(key, stored_row.record)
        chunk_count += sum(len(version.chunks) for version in versions)
        if versions_by_key and chunk_count > BATCH_CHUNKS_MAX:
            break
        versions_by_key[key] = versions
    return versions_by_key


def worst_verdict(verdicts: list[Verdict]) -> Verdict:
    """Combine the verdicts for a key's versions, preferring the one with most work left."""
    ranking = ("later", "failed", "lost", "away", "kept")
    return min(verdicts, key=lambda verdict: ranking.index(verdict.outcome))
