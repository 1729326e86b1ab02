"""Retry queues and backoff for undelivered changes.

New, failed and repeatedly rejected changes have separate queues with independent backoff, so one
bad file cannot block the rest. If a failure is attributable to specific files (`Backlog.refuse`),
each backs off individually instead, longer for larger files.

`position` and the retry list are checkpointed together. Every undelivered change is
after the position or in that list, so the position can advance past failed changes.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from heapq import heappop, heappush
from math import inf

import attrs
import msgspec

from dynamo.common.bounds import backoff
from dynamo.features.feed.rules.changes import Change

FAILURES_BEFORE_BACKOFF = 2
"""Consecutive failures before a queue starts to back off."""

PAUSE_MIN_S = 0.05
"""Initial exponential backoff of a queue."""

PAUSE_MAX_S = 5.0
"""Maximum exponential backoff of a queue."""

PAUSE_REFUSED_S = 0.1
"""Maximum queue backoff while the target is up. It is short because other files may succeed."""

FAILURES_UNTIL_REJECTED = 8
"""Failures after which a file is reported as rejected."""

QUICK_RETRIES_S = (0.2, 1.0)
"""Delays before a file's first retries. If they fail too, it is reported as rejected."""

SMALL_BYTES = 64 * 1024
"""Up to this size, a transfer's cost is dominated by request overhead."""

BACKOFF_SMALL_S = 15.0
"""Maximum backoff for a small file."""

BACKOFF_MAX_S = 7 * 86400.0
"""Maximum backoff for any file."""

RETRIES_BESIDE_NEW = 2
"""Maximum concurrent retries of rejected files while new changes are queued."""


def file_backoff_s(attempts: int, size: int) -> float:
    """Return the backoff for a file of this size after `attempts` rejections."""
    if attempts <= len(QUICK_RETRIES_S):
        return QUICK_RETRIES_S[attempts - 1]
    weight = size / SMALL_BYTES
    max_s = min(BACKOFF_MAX_S, BACKOFF_SMALL_S * max(1, weight) ** 2)
    doublings = 2 * (attempts - len(QUICK_RETRIES_S) - 1)
    return backoff(doublings, PAUSE_MAX_S * min(max(weight, 1), 6), max_s)


@attrs.define(eq=False, repr=False)
class _PendingFeedPage:
    """The position after a feed page, and the number of the page's outstanding changes."""

    next: str
    since_ms: int
    outstanding: int = 0


@attrs.define(eq=False, repr=False)
class _SendQueue:
    pause_max_s: float
    """Maximum backoff while the target is up."""

    waiting: deque[_QueuedFile] = attrs.field(factory=deque)
    sending: int = 0
    failures: int = 0
    """Failures since the last success."""

    not_before: float = -inf

    @property
    def due_at(self) -> float:
        """Time of the next attempt. A failing queue makes only one attempt at a time."""
        is_probing = self.sending and self.failures > FAILURES_BEFORE_BACKOFF
        return self.not_before if self.waiting and not is_probing else inf


@attrs.define(eq=False, repr=False)
class _QueuedFile:
    change: Change
    lane: _SendQueue
    page: _PendingFeedPage | None
    """The feed page whose checkpoint this file blocks, or None if it is in the retry list."""

    successes: int
    """Total successful sends at this file's last failure, to detect if others succeeded since."""

    tries: int = 0
    is_sending: bool = False
    newer: tuple[Change, _PendingFeedPage] | None = None
    """A newer change that arrived while `change` was in flight."""

    is_refused: bool = False

    has_changed: bool = False
    """True if the file has changed since it was last rejected."""

    retry_at: float | None = None


class Backlog:
    """The undelivered changes for one target and bucket, at most one per file."""

    def __init__(
        self,
        position: str,
        since_ms: int,
        retry_list: Iterable[Change] = (),
        refused_count: int = 0,
    ) -> None:
        """Resume from a checkpoint and its retry list, which starts with `refused_count` rejected
        files."""
        self.position = position
        """The feed position to checkpoint."""
        self.since_ms = since_ms
        """The `ChangePage.since_ms` of `position`."""
        self._new = _SendQueue(PAUSE_REFUSED_S)
        self._retries = _SendQueue(PAUSE_REFUSED_S)
        self._refused = _SendQueue(PAUSE_MAX_S)
        self._due_retries = _SendQueue(0.0)
        self._deletes = _SendQueue(PAUSE_REFUSED_S)
        self._lanes = (self._retries, self._refused, self._due_retries, self._deletes, self._new)
        self._backoff_heap: list[tuple[float, str]] = []
        """Heap of (retry time, key). It may contain stale entries."""
        self._pages: deque[_PendingFeedPage] = deque()
        self._successes = 0
        self._files = {
            change.key: _QueuedFile(change, self._retries, None, 0, 1) for change in retry_list
        }
        self._retry_count = len(self._files)
        self._refused_count = 0
        for index, file in enumerate(self._files.values()):
            if index < refused_count:
                file.lane = self._due_retries
                file.tries = len(QUICK_RETRIES_S)
                self._set_rejected(file, is_refused=True)
            file.lane.waiting.append(file)

    def __len__(self) -> int:
        return len(self._files)

    def __contains__(self, key: str) -> bool:
        return key in self._files

    def is_refused(self, key: str) -> bool:
        return self._files[key].is_refused

    @property
    def unrefused_count(self) -> int:
        """The number of queued changes, excluding repeatedly rejected ones."""
        return len(self._files) - self._refused_count

    @property
    def checkpoint_blocker_count(self) -> int:
        """The number of undelivered changes that keep the checkpoint from advancing."""
        return len(self._files) - self._retry_count

    @property
    def retry_list(self) -> list[Change]:
        """The retry list to checkpoint with `position`, rejected changes first."""
        files = [file for file in self._files.values() if file.page is None]
        return [file.change for file in sorted(files, key=lambda file: not file.is_refused)]

    @property
    def refused_keys(self) -> list[str]:
        """The keys of repeatedly rejected files."""
        return [key for key, file in self._files.items() if file.is_refused]

    @property
    def oldest_ms(self) -> int | None:
        """The time of the oldest queued change, or None."""
        return min((file.change.time_ms for file in self._files.values()), default=None)

    @property
    def due_at(self) -> float:
        """When `take_batch` will next return changes, or infinity if nothing is scheduled."""
        heap = self._backoff_heap
        while heap and not self._is_backing_off(*heap[0]):
            heappop(heap)
        return min(*(lane.due_at for lane in self._lanes), heap[0][0] if heap else inf)

    def add_page(self, changes: Iterable[Change], position: str, since_ms: int) -> None:
        """Queue a feed page's changes. `position` is the position after that page."""
        pages = self._pages
        while len(pages) > 1 and not pages[-1].outstanding:
            # Merge finished pages, so they do not pile up behind a slow file.
            finished_page = pages.pop()
            pages[-1].next = finished_page.next
            pages[-1].since_ms = finished_page.since_ms
        page = _PendingFeedPage(position, since_ms, 1)
        pages.append(page)
        for change in changes:
            file = self._files.get(change.key)
            if file is None:
                self._add_new(change, page)
            elif not file.is_sending:
                file.change = _coalesce_changes(file.change, change)
                self._retry_soon(file)
            elif file.newer is None:
                file.newer = change, page
                page.outstanding += 1
            else:
                file.newer = _coalesce_changes(file.newer[0], change), file.newer[1]
        self._release_page(page)

    def add_missed(self, changes: Iterable[Change]) -> None:
        """Queue changes found by the audit. They go straight into the checkpointed retry list."""
        for change in changes:
            if change.key not in self._files:
                self._add_listed(change, self._new)

    def add_deletes(self, changes: Iterable[Change]) -> None:
        """Queue deletes that were held. They have had their turn, so they precede new changes."""
        for change in changes:
            if change.key not in self._files:
                self._add_listed(change, self._deletes)
            elif not self._files[change.key].is_sending:
                self._retry_soon(self._files[change.key])

    def _add_listed(self, change: Change, lane: _SendQueue) -> None:
        file = self._files[change.key] = _QueuedFile(change, lane, None, self._successes)
        lane.waiting.append(file)
        self._retry_count += 1

    def take_batch(self, now: float, count: int, bytes_max: float = inf) -> list[Change]:
        """Return up to `count` changes to send. Follow with `succeed`, `refuse` or `fail`.

        Retries are not batched, since one bad change can fail a batch. Neither are files above
        `bytes_max`, which would delay the others.
        """
        while self._backoff_heap and self._backoff_heap[0][0] <= now:
            retry_at, key = heappop(self._backoff_heap)
            if self._is_backing_off(retry_at, key):
                self._end_backoff(self._files[key])
        is_new_first = self._due_retries.sending >= RETRIES_BESIDE_NEW and self._new.due_at <= now
        for lane in self._lanes:
            if (
                lane.waiting
                and lane.due_at <= now
                and not (lane is self._due_retries and is_new_first)
            ):
                lane.sending += 1
                batch: list[Change] = []
                is_batched = lane in (self._new, self._deletes)
                for _ in range(min(count, len(lane.waiting)) if is_batched else 1):
                    version = lane.waiting[0].change.version
                    is_large = version is not None and version.size > bytes_max
                    if not (is_large and batch):
                        file = lane.waiting.popleft()
                        file.is_sending = True
                        batch.append(file.change)
                    if is_large:
                        break
                return batch
        return []

    def succeed(self, changes: Sequence[Change], *, is_held: bool = False) -> None:
        """Record that the target accepted a batch from `take_batch`.

        `is_held` means that it had only deletes that must wait, which proves nothing of the target.
        """
        lane = self._files[changes[0].key].lane
        lane.sending -= 1
        lane.failures = 0
        lane.not_before = -inf
        self._successes += not is_held
        for change in changes:
            self._accept(self._files[change.key])

    def refuse(
        self, changes: Sequence[Change], sizes: Mapping[str, int | None], now: float, capacity: int
    ) -> int:
        """Record that the files in `sizes` failed, and the rest of the batch was delivered.

        A size of None marks a local failure. Return the number of rejected files that were dropped
        because the retry list has reached its capacity.
        """
        lane = self._files[changes[0].key].lane
        dropped_count = 0
        for change in changes:
            file = self._files[change.key]
            if change.key not in sizes:
                self._successes += 1
                self._accept(file)
            elif (size := sizes[change.key]) is not None:
                if self._retry_count + (file.page is not None) > capacity:
                    self._remove(file)
                    dropped_count += 1
                else:
                    self._back_off(file, size, now)
        if local_failures := [change for change in changes if sizes.get(change.key, 0) is None]:
            self.fail(local_failures, now, is_down=False, capacity=capacity)
        else:
            lane.sending -= 1
            if lane is self._refused and len(sizes) == len(changes):
                self._count_failure(lane, now, lane.pause_max_s)
            else:
                lane.failures = 0
                lane.not_before = -inf
        return dropped_count

    def fail(self, changes: Sequence[Change], now: float, *, is_down: bool, capacity: int) -> bool:
        """Record a failed attempt. Return False if the file was already marked as rejected.

        `capacity` limits the length of the retry list.
        """
        lane = self._files[changes[0].key].lane
        lane.sending -= 1
        is_stuck = is_down
        for change in changes:
            file = self._files[change.key]
            self._end_attempt(file)
            # If the target seems down but accepts other files, this file is the cause.
            if not is_down or file.successes != self._successes:
                is_stuck |= not self._queue_for_retry(file, capacity)
            file.successes = self._successes
            file.lane.waiting.append(file)
        self._count_failure(lane, now, PAUSE_MAX_S if is_stuck else lane.pause_max_s)
        return lane is not self._refused

    def _count_failure(self, lane: _SendQueue, now: float, pause_max_s: float) -> None:
        lane.failures += 1
        if lane.failures > FAILURES_BEFORE_BACKOFF:
            retries = min(lane.failures - FAILURES_BEFORE_BACKOFF - 1, 10)
            lane.not_before = now + backoff(retries, PAUSE_MIN_S, pause_max_s)

    def _end_attempt(self, file: _QueuedFile) -> None:
        file.is_sending = file.has_changed = False
        if file.newer is not None:
            (newer_change, page), file.newer = file.newer, None
            file.change = _coalesce_changes(file.change, newer_change)
            file.has_changed = True
            self._release_page(page)

    def _accept(self, file: _QueuedFile) -> None:
        self._remove(file)
        if file.is_refused and not file.has_changed:
            # The target accepted a file that it had rejected, so retry the others now.
            backoffs, self._backoff_heap = self._backoff_heap, []
            for retry_at, key in sorted(backoffs):
                if self._is_backing_off(retry_at, key):
                    self._end_backoff(self._files[key])

    def _remove(self, file: _QueuedFile) -> None:
        del self._files[file.change.key]
        self._refused_count -= file.is_refused
        if file.newer is not None:
            self._add_new(*file.newer)
            self._release_page(file.newer[1])
        if file.page is None:
            self._retry_count -= 1
        else:
            self._release_page(file.page)

    def _back_off(self, file: _QueuedFile, size: int, now: float) -> None:
        self._end_attempt(file)
        self._move_to_retry_list(file)
        file.tries += 1
        self._set_rejected(file, is_refused=file.tries > len(QUICK_RETRIES_S))
        file.lane = self._refused if file.is_refused and not file.has_changed else self._due_retries
        if file.is_refused:
            file.change = msgspec.structs.replace(file.change, version=None)  # Saves memory.
        file.retry_at = now + file_backoff_s(1 if file.has_changed else file.tries, size)
        heappush(self._backoff_heap, (file.retry_at, file.change.key))

    def _is_backing_off(self, retry_at: float, key: str) -> bool:
        return key in self._files and self._files[key].retry_at == retry_at

    def _end_backoff(self, file: _QueuedFile) -> None:
        file.retry_at = None
        file.lane.waiting.append(file)

    def _retry_soon(self, file: _QueuedFile) -> None:
        """Retry a changed file early, since the target may accept its new content."""
        file.has_changed = True
        if file.retry_at is not None:
            file.lane = self._due_retries
            self._end_backoff(file)
        elif file.lane is self._refused:
            file.lane.waiting.remove(file)
            file.lane = self._retries
            file.tries = 1
            self._set_rejected(file, is_refused=False)
            file.lane.waiting.append(file)

    def _set_rejected(self, file: _QueuedFile, *, is_refused: bool) -> None:
        self._refused_count += is_refused - file.is_refused
        file.is_refused = is_refused

    def _move_to_retry_list(self, file: _QueuedFile) -> None:
        if file.page is not None:
            self._release_page(file.page)
            file.page = None
            self._retry_count += 1

    def _queue_for_retry(self, file: _QueuedFile, capacity: int) -> bool:
        """Move a failed file to a retry queue. Return False if the retry list is full."""
        if file.page is not None and self._retry_count >= capacity:
            return False
        self._move_to_retry_list(file)
        file.tries += 1
        self._set_rejected(
            file, is_refused=file.is_refused or file.tries >= FAILURES_UNTIL_REJECTED
        )
        file.lane = self._refused if file.is_refused else self._retries
        return True

    def _add_new(self, change: Change, page: _PendingFeedPage) -> None:
        file = self._files[change.key] = _QueuedFile(change, self._new, page, self._successes)
        self._new.waiting.append(file)
        page.outstanding += 1

    def _release_page(self, page: _PendingFeedPage) -> None:
        page.outstanding -= 1
        while self._pages and not self._pages[0].outstanding:
            finished_page = self._pages.popleft()
            self.position = finished_page.next
            self.since_ms = finished_page.since_ms


def _coalesce_changes(older: Change, newer: Change) -> Change:
    """Coalesce two changes to the same file."""
    if newer.is_minor and not older.is_minor:
        return msgspec.structs.replace(newer, is_minor=False)
    return newer
