"""The base of the tasks that go through all large files, or all fragments, of each coded bucket.

Nothing of their work is stored. A *walk* through a bucket finds it again: after a start, when the
terms of the bucket change, when a member comes, goes or has restarted, and twice a day. What a walk
finds, or a commit brings in between, waits on an `WorkQueue`.
"""

from __future__ import annotations

from abc import abstractmethod
from collections import Counter
from heapq import heapify, heappop, heappush
from itertools import count, islice
from math import inf

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.bounds import backoff
from dynamo.features.erasure_coding.holder_client import CHUNKS_AT_ONCE, HolderClient, Verdict
from dynamo.features.erasure_coding.plans import Plans
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.rules.scheme import large_versions
from dynamo.kernel.background.task import Task
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import record_rows, row_keys

SCAN_INTERVAL_S = 12 * 3600.0
"""The interval of periodic scans, in seconds."""

OVERFLOW_S = 60.0
"""The minimum delay before a scan recovers work that overflowed the queue, in seconds."""

POLL_S, REST_S = 1.0, 3600.0
"""An idle task's polling interval in seconds, with and without erasure-coded buckets."""

RESTARTS_S = 5.0
"""Seconds between checks for restarts that were too quick for failure detection."""

RETRY_S, RETRY_MAX_S, LOST_S = 1.0, 30.0, 600.0
"""Retry backoff in seconds: initial, maximum, and maximum for lost files."""

RETRIES_MAX, RETRY_SCAN_S = 1000, 300.0
"""The limit on failed items in the queue, and the delay before a scan retries the excess."""

QUEUE_MAX = 50_000
BATCH = 32
PAGE_ROWS, PAGE_BYTES = 1000, 1024 * 1024

Item = tuple[bytes, bytes]
"""A unit of work: a bucket id, and a record key or fragment row key."""

Page = tuple[list[tuple[bytes, list[Version]]], bytes | None]
"""Keys with their large versions, and the first key of the next page or None."""


@attrs.define(eq=False)
class WorkQueue:
    """A priority queue of distinct items, ordered by due time."""

    due: dict[Item, float] = attrs.field(factory=dict)
    counts: Counter[bytes] = attrs.field(factory=Counter)
    """The number of items of each bucket."""

    _heap: list[tuple[float, int, Item]] = attrs.field(factory=list)
    _numbers: count[int] = attrs.field(factory=count)

    def add(self, item: Item, due: float) -> None:
        """Add an item. If it is already queued, the earlier due time applies."""
        if due < self.due.get(item, inf):
            self.counts[item[0]] += item not in self.due
            self.due[item] = due
            heappush(self._heap, (due, next(self._numbers), item))
        if len(self._heap) > 2 * len(self.due) + BATCH:
            self._heap = [each for each in self._heap if self.due.get(each[2]) == each[0]]
            heapify(self._heap)

    def discard(self, item: Item) -> None:
        if self.due.pop(item, None) is not None:
            self.counts[item[0]] -= 1
            if not self.counts[item[0]]:
                del self.counts[item[0]]

    def first(self, now: float) -> Item | None:
        """Return the item that has been due longest, or None."""
        while self._heap and self.due.get(self._heap[0][2]) != self._heap[0][0]:
            heappop(self._heap)
        return self._heap[0][2] if self._heap and self._heap[0][0] <= now else None

    def take(self, now: float) -> dict[bytes, list[bytes]]:
        """Remove up to `BATCH` items that are due, and return them by bucket."""
        taken: dict[bytes, list[bytes]] = {}
        for _ in range(BATCH):
            if (item := self.first(now)) is None:
                break
            self.discard(item)
            taken.setdefault(item[0], []).append(item[1])
        return taken


@attrs.define(eq=False)
class Scan:
    """A task's scan state for one bucket under one placement."""

    plan: CodePlan
    cursor: bytes | None = None
    """Where the current scan continues, or None if no scan is running."""

    due: float = 0.0
    """When the next scan is due."""

    has_overflowed: bool = False
    """True if the queue has dropped work since the last scan began."""

    why: str = ""
    """Why some work is blocked, or ""."""

    awaited: set[str] = attrs.field(factory=set)
    """The down members that the blocked work is waiting for."""


@attrs.define(eq=False, slots=False)
class ScanningTask(Task):
    """A task that scans buckets for work, and processes it in batches."""

    busy_s = 0.001
    wakes_on = ("member_up", "member_down", "ring")

    plans: Plans
    clock: IReactorTime
    done: int = attrs.field(default=0, init=False)
    queue: WorkQueue = attrs.field(factory=WorkQueue, init=False)
    scans: dict[bytes, Scan] = attrs.field(factory=dict, init=False)
    retries: dict[Item, tuple[int, Verdict]] = attrs.field(factory=dict, init=False)
    """Items awaiting a retry, with their failure count and last verdict."""

    _scanning: dict[bytes, Scan] = attrs.field(factory=dict, init=False)
    _in_progress: dict[bytes, list[bytes]] = attrs.field(factory=dict, init=False)
    _has_retried: bool = attrs.field(default=False, init=False)
    _known: object = attrs.field(default=None, init=False)
    _members: object = attrs.field(default=None, init=False)
    _looked: tuple[float, int] = attrs.field(default=(-inf, 0), init=False)

    def __attrs_post_init__(self) -> None:
        self.client, self.idle_s = HolderClient(self.plans), POLL_S
        self.plans.watchers.append(self.wake)

    @abstractmethod
    async def scan_page(self, scan: Scan, start: bytes) -> bytes | None:
        """Queue the work in one page of a bucket. Return the next page's start, or None."""

    @abstractmethod
    async def work(self, plan: CodePlan, keys: list[bytes]) -> dict[bytes, Verdict]:
        """Process a batch of items. Those without a verdict are finished."""

    def scans_first(self) -> bool:
        """Return True if scanning takes priority over queued work."""
        return False

    def begin_scan(self, scan: Scan) -> None:
        scan.cursor, scan.due = b"", self.clock.seconds() + SCAN_INTERVAL_S
        scan.has_overflowed, scan.why, scan.awaited = False, "", set()
        self._scanning[scan.plan.bucket_id] = scan

    def rescan(self, bucket_id: bytes) -> None:
        """Schedule a full scan of a bucket, after any scan in progress."""
        if (scan := self.scans.get(bucket_id)) is not None:
            scan.due = 0.0
            self.wake()

    def hurry(self) -> None:
        for scan in self.scans.values():
            scan.due = 0.0

    def members_changed(self, scan: Scan) -> None:
        """Have a bucket walked again, because a member may have come back or lost its disk."""
        scan.due = 0.0

    async def step(self) -> bool:
        self.idle_s = POLL_S if self.plans.watched else REST_S
        if not (self.plans.watched or self.scans):
            return False
        self._notice_changes()
        now = self.clock.seconds()
        first = self.queue.first(now)
        # Retries alternate with scanning, so that failing items cannot starve it.
        is_due = first is not None and not (self._has_retried and first in self.retries)
        self._has_retried = False
        for scan in () if is_due or self._scanning else self.scans.values():
            if scan.due <= now:
                self.begin_scan(scan)
        if self._scanning and (self.scans_first() or not is_due):
            bucket_id, scan = next(iter(self._scanning.items()))
            scan.cursor = await self.scan_page(scan, scan.cursor or b"")
            del self._scanning[bucket_id]
            if scan.cursor is not None:
                self._scanning[bucket_id] = scan  # Round-robin between buckets.
            return True
        self._has_retried = first in self.retries
        await self._process(self.queue.take(now))
        return first is not None

    def add(self, item: Item, due: float = 0.0) -> None:
        """Queue an item. If the queue is full, schedule a scan to find it again."""
        now, scan = self.clock.seconds(), self.scans.get(item[0])
        limit = QUEUE_MAX if due <= now else QUEUE_MAX * 4 // 5
        if len(self.queue.due) < limit or item in self.queue.due:
            self.queue.add(item, max(due, now))
        elif scan is not None:
            scan.due, scan.has_overflowed = min(scan.due, max(due, now + OVERFLOW_S)), True

    def is_finished(self, plan: CodePlan) -> bool:
        """Return True if the bucket was scanned under this plan and has no work left."""
        scan, bucket_id = self.scans.get(plan.bucket_id), plan.bucket_id
        if scan is None or scan.plan.terms != plan.terms or scan.cursor is not None:
            return False
        is_left = bucket_id in self._in_progress or bucket_id in self.queue.counts
        return not (is_left or scan.has_overflowed or scan.why or scan.due <= self.clock.seconds())

    def is_busy(self) -> bool:
        """Return True if a scan or an item is due or in progress."""
        now = self.clock.seconds()
        is_due = self.queue.first(now) or any(scan.due <= now for scan in self.scans.values())
        return bool(is_due or self._scanning or self._in_progress or self.retries)

    def why_waiting(self, bucket_id: bytes) -> str:
        """Return why some work on a bucket cannot be done now, or ""."""
        if (scan := self.scans.get(bucket_id)) is not None and scan.why:
            return scan.why
        lasting = (v for item, (n, v) in self.retries.items() if item[0] == bucket_id and n > 2)
        return next((verdict.why for verdict in lasting), "")

    def progress(self) -> tuple[int, int | None]:
        return self.done, None if self._scanning else len(self.queue.due)

    def granted_share(self) -> float:
        return self.client.share

    def _notice_changes(self) -> None:
        """React to changes of placement and membership."""
        view, plans, now = self.plans.view, self.plans, self.clock.seconds()
        if self._known != (known := (plans.revision, view.layout.order, view.ring.version)):
            self._known, before, self.scans = known, self.scans, {}
            for plan in filter(None, map(plans.of, plans.watched)):
                scan = before.get(plan.bucket_id)
                if scan is None or scan.plan.terms != plan.terms:
                    self.begin_scan(scan := Scan(plan))
                self.scans[plan.bucket_id] = scan
            self._scanning = {i: scan for i, scan in self._scanning.items() if i in self.scans}
        if now >= self._looked[0] + RESTARTS_S or view.revision != self._looked[1]:
            self._looked = now, view.revision
            members = self._healthy()
            for scan in self.scans.values():
                if any(map(view.is_healthy, scan.awaited)):
                    scan.due = 0.0
                elif members != self._members and scan.cursor != b"":
                    self.members_changed(scan)
            self._members = members

    def _healthy(self) -> list[tuple[str, int]]:
        view = self.plans.view
        return [(m.name, m.incarnation) for m in view.members() if view.is_healthy(m.name)]

    async def _process(self, taken: dict[bytes, list[bytes]]) -> None:
        self._in_progress = taken
        try:
            for bucket_id, keys in list(taken.items()):
                plan = self.plans.of(bucket_id)
                verdicts = {} if plan is None else await self.work(plan, keys)
                for key in taken.pop(bucket_id):
                    self._settle((bucket_id, key), verdicts.get(key))
        finally:
            for bucket_id in list(taken):
                for key in taken.pop(bucket_id):
                    self._settle((bucket_id, key), Verdict("failed", "This node's disk failed."))

    def _settle(self, item: Item, verdict: Verdict | None) -> None:
        """Finish, defer or retry an item according to its verdict."""
        failures = self.retries.pop(item, (0, None))[0]
        if verdict is None:
            return
        if verdict.outcome == "kept":
            self.done += 1
        elif verdict.outcome == "later":
            self.queue.add(item, 0.0)  # Goes first, to limit the builds in progress.
        elif verdict.outcome == "away":
            if (scan := self.scans.get(item[0])) is not None:
                scan.why = verdict.why
                scan.awaited.update(verdict.awaited)
        elif len(self.retries) >= RETRIES_MAX:
            if (scan := self.scans.get(item[0])) is not None:
                scan.why, scan.due = verdict.why, min(scan.due, self.clock.seconds() + RETRY_SCAN_S)
        else:
            self.retries[item] = failures + 1, verdict
            most_s = LOST_S if verdict.outcome == "lost" else RETRY_MAX_S
            wait_s = backoff(failures, RETRY_S, most_s)
            self.queue.add(item, self.clock.seconds() + wait_s)


def read_page(view: View, bucket_id: bytes, start: bytes) -> Page:
    """Read a page of a bucket's owned records, and return their large versions."""
    found: list[tuple[bytes, list[Version]]] = []
    size = 0
    rows = row_keys.walk(view, record_rows.RECORDS, bucket_id, start)
    for seen, (key, data) in enumerate(islice(rows, PAGE_ROWS + 1)):
        if seen == PAGE_ROWS or size > PAGE_BYTES:
            return found, key
        size += len(data)
        record = record_rows.decode_owned(row_keys.row(bucket_id, key), data)
        if versions := large_versions(key, record):
            found.append((key, versions))
    return found, None


def read_versions(view: View, bucket_id: bytes, keys: list[bytes]) -> dict[bytes, list[Version]]:
    """Return the large versions of as many leading keys as fit into one request."""
    found: dict[bytes, list[Version]] = {}
    chunks = 0
    for key in keys:
        kept = record_rows.look(view, record_rows.RECORDS, bucket_id, key)
        versions = [] if kept.is_corrupt else large_versions(key, kept.record)
        chunks += sum(len(version.chunks) for version in versions)
        if found and chunks > CHUNKS_AT_ONCE:
            break
        found[key] = versions
    return found


def worst(verdicts: list[Verdict]) -> Verdict:
    """Combine the verdicts for a key's versions, preferring the one with most work left."""
    order = ("later", "failed", "lost", "away", "kept")
    return min(verdicts, key=lambda verdict: order.index(verdict.outcome))
