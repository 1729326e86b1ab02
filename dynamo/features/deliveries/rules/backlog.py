"""The changes that a worker has read and its target has not accepted, and when to try which.

A change waits in one of three lanes: new ones, those that have failed, and those that have failed
again and again. Each lane makes its own pauses, so a file that the target always refuses does not
hold up the others.

If a target says which files it has not taken (`Backlog.refuse`), no lane pauses for that. Each of
these files rests by itself instead, and the longer the larger it is.

`Backlog.position` and `Backlog.set_aside` are stored together. Each change that the target lacks is
behind that position or among those changes. So a change that has failed lets the position pass.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from heapq import heappop, heappush
from math import inf

import attrs
import msgspec

from dynamo.bounds import backoff
from dynamo.features.feed.rules.changes import Change

FAILURES_FREE = 2
"""Failures in a row after which a lane makes no pause yet."""

PAUSE_MIN_S, PAUSE_MAX_S = 0.05, 5.0
"""The first and the longest pause of a lane. Each is twice as long as the one before."""

PAUSE_REFUSED_S = 0.1
"""The longest pause of the first two lanes while a target refuses files, because it may accept the
next one."""

TRIES_REFUSED = 8
"""Failures after which a file counts as refused."""

QUICK_RESTS_S = (0.2, 1.0)
"""The rests after the first refusals of a file. After one more it counts as refused."""

SMALL_BYTES = 64 * 1024
"""Size of the largest file that costs about as much as its request."""

REST_SMALL_S, REST_MAX_S = 15.0, 7 * 86400.0
"""The longest rest of such a file, and of any file."""

RETRIES_BESIDE_NEW = 2
"""Refused files that are tried at once while new changes wait."""


def rest_s(tries: int, size: int) -> float:
    """Return the seconds for which a file rests when it has been refused so often."""
    if tries <= len(QUICK_RESTS_S):
        return QUICK_RESTS_S[tries - 1]
    weight = size / SMALL_BYTES
    growing_s = (
        PAUSE_MAX_S * min(max(weight, 1), 6) * 4.0 ** min(tries - len(QUICK_RESTS_S) - 1, 10)
    )
    return min(growing_s, REST_MAX_S, REST_SMALL_S * max(1, weight) ** 2)


@attrs.define(eq=False)
class _Page:
    """The position behind a page of the feed, and the number of changes that keep it back."""

    next: str
    since_ms: int
    open: int = 0


@attrs.define(eq=False)
class _Lane:
    pause_max_s: float
    """The longest pause while the target is up."""

    waiting: deque[_File] = attrs.field(factory=deque)
    sending: int = 0
    failures: int = 0
    """Failures since the last success."""

    not_before: float = -inf

    @property
    def due(self) -> float:
        """The time of the next try. A lane that fails tries only one change at a time."""
        is_probing = self.sending and self.failures > FAILURES_FREE
        return self.not_before if self.waiting and not is_probing else inf


@attrs.define(eq=False)
class _File:
    change: Change
    lane: _Lane
    page: _Page | None
    """The page that this file keeps back, None if the file is set aside."""

    successes: int
    """The successes of all files at the time of this one's last failure."""

    tries: int = 0
    is_sending: bool = False
    newer: tuple[Change, _Page] | None = None
    """A change that has come while `change` is being sent."""

    is_refused: bool = False

    has_changed: bool = False
    """True if the file has changed since the target has last refused it."""

    rests_until: float | None = None


class Backlog:
    """The waiting changes of one delivery, at most one for each file."""

    def __init__(
        self, position: str, since_ms: int, set_aside: Iterable[Change] = (), refused: int = 0
    ) -> None:
        """`refused` is the number of the first changes in `set_aside` that count as refused."""
        self.position, self.since_ms = position, since_ms
        """The position from which another worker would go on, and its `ChangePage.since_ms`."""
        self._new, self._again = _Lane(PAUSE_REFUSED_S), _Lane(PAUSE_REFUSED_S)
        self._refused = _Lane(PAUSE_MAX_S)
        self._rested = _Lane(0.0)
        self._lanes = (self._again, self._refused, self._rested, self._new)
        self._resting: list[tuple[float, str]] = []
        """A heap. It may have entries of files whose rests have ended early."""
        self._pages: deque[_Page] = deque()
        self._successes = 0
        self._files = {each.key: _File(each, self._again, None, 0, 1) for each in set_aside}
        self._set_aside, self._refused_count = len(self._files), 0
        for at, file in enumerate(self._files.values()):
            if at < refused:
                file.lane, file.tries = self._rested, len(QUICK_RESTS_S)
                self._mark(file, is_refused=True)
            file.lane.waiting.append(file)

    def __len__(self) -> int:
        return len(self._files)

    def __contains__(self, key: str) -> bool:
        return key in self._files

    @property
    def unrefused(self) -> int:
        """The number of changes that do not count as refused."""
        return len(self._files) - self._refused_count

    @property
    def keeping_back(self) -> int:
        """The number of changes that are not set aside."""
        return len(self._files) - self._set_aside

    @property
    def set_aside(self) -> list[Change]:
        """The changes that have to be stored with `position`, the refused ones first."""
        files = [file for file in self._files.values() if file.page is None]
        return [file.change for file in sorted(files, key=lambda file: not file.is_refused)]

    @property
    def refused(self) -> list[str]:
        """The keys of the files that have failed again and again."""
        return [key for key, file in self._files.items() if file.is_refused]

    @property
    def oldest_ms(self) -> int | None:
        """The time of the oldest change that waits, None if there is none."""
        return min((file.change.time_ms for file in self._files.values()), default=None)

    @property
    def due(self) -> float:
        """The time from which `take` returns something. It is infinite while no try is due."""
        resting = self._resting
        while resting and not self._is_resting(*resting[0]):
            heappop(resting)
        return min(*(lane.due for lane in self._lanes), resting[0][0] if resting else inf)

    def add(self, changes: Iterable[Change], position: str, since_ms: int) -> None:
        """Add the changes of the next page, and the position behind it."""
        pages = self._pages
        while len(pages) > 1 and not pages[-1].open:
            done = pages.pop()  # So a slow file does not let the pages behind it pile up.
            pages[-1].next, pages[-1].since_ms = done.next, done.since_ms
        page = _Page(position, since_ms, 1)
        pages.append(page)
        for change in changes:
            file = self._files.get(change.key)
            if file is None:
                self._add_new(change, page)
            elif not file.is_sending:
                file.change = _join(file.change, change)
                self._try_soon(file)
            elif file.newer is None:
                file.newer = change, page
                page.open += 1
            else:
                file.newer = _join(file.newer[0], change), file.newer[1]
        self._release(page)

    def add_missed(self, changes: Iterable[Change]) -> None:
        """Add changes that are on no page of the feed. They are set aside from the start."""
        for change in changes:
            if change.key not in self._files:
                file = self._files[change.key] = _File(change, self._new, None, self._successes)
                self._new.waiting.append(file)
                self._set_aside += 1

    def take(self, now: float, count: int, bytes_max: float = inf) -> list[Change]:
        """Return up to `count` changes to send now. Call `succeed` or `fail` with them.

        A change that has failed comes alone, because it may have made a whole batch fail. So does
        one of a file with more than `bytes_max` bytes, for which the others would have to wait.
        """
        while self._resting and self._resting[0][0] <= now:
            until, key = heappop(self._resting)
            if self._is_resting(until, key):
                self._end_rest(self._files[key])
        is_new_first = self._rested.sending >= RETRIES_BESIDE_NEW and self._new.due <= now
        for lane in self._lanes:
            if lane.waiting and lane.due <= now and not (lane is self._rested and is_new_first):
                lane.sending += 1
                taken: list[Change] = []
                for _ in range(min(count, len(lane.waiting)) if lane is self._new else 1):
                    version = lane.waiting[0].change.version
                    is_large = version is not None and version.size > bytes_max
                    if not (is_large and taken):
                        file = lane.waiting.popleft()
                        file.is_sending = True
                        taken.append(file.change)
                    if is_large:
                        break
                return taken
        return []

    def succeed(self, changes: Sequence[Change]) -> None:
        """Note that the target has accepted what `take` has returned."""
        lane = self._files[changes[0].key].lane
        lane.sending -= 1
        lane.failures, lane.not_before = 0, -inf
        self._successes += 1
        for change in changes:
            self._accept(self._files[change.key])

    def refuse(
        self, changes: Sequence[Change], sizes: Mapping[str, int | None], now: float, room: int
    ) -> int:
        """Note that the files in `sizes` have failed, and that the target has accepted the others.

        A size is that of what the target has not taken, or None if the fault lies elsewhere. Return
        the number of refused files that are forgotten, because only `room` may be set aside.
        """
        lane, forgotten = self._files[changes[0].key].lane, 0
        for change in changes:
            file = self._files[change.key]
            if change.key not in sizes:
                self._successes += 1
                self._accept(file)
            elif (size := sizes[change.key]) is not None:
                if file.page is not None and self._set_aside >= room:
                    self._remove(file)
                    forgotten += 1
                else:
                    self._rest(file, size, now)
        if others := [each for each in changes if sizes.get(each.key, 0) is None]:
            self.fail(others, now, is_down=False, room=room)
        else:
            lane.sending -= 1
            if lane is self._refused and len(sizes) == len(changes):
                self._count_failure(lane, now, lane.pause_max_s)
            else:
                lane.failures, lane.not_before = 0, -inf
        return forgotten

    def fail(self, changes: Sequence[Change], now: float, *, is_down: bool, room: int) -> bool:
        """Note that a try has failed. Return False if its file has counted as refused before.

        `room` is the most changes that may be set aside.
        """
        lane = self._files[changes[0].key].lane
        lane.sending -= 1
        is_stuck = is_down
        for change in changes:
            file = self._files[change.key]
            self._end_try(file)
            # A target that seems down, but accepts other files, fails because of this one.
            if not is_down or file.successes != self._successes:
                is_stuck |= not self._blame(file, room)
            file.successes = self._successes
            file.lane.waiting.append(file)
        self._count_failure(lane, now, PAUSE_MAX_S if is_stuck else lane.pause_max_s)
        return lane is not self._refused

    def _count_failure(self, lane: _Lane, now: float, pause_max_s: float) -> None:
        lane.failures += 1
        if lane.failures > FAILURES_FREE:
            retries = min(lane.failures - FAILURES_FREE - 1, 10)
            lane.not_before = now + backoff(retries, PAUSE_MIN_S, pause_max_s)

    def _end_try(self, file: _File) -> None:
        file.is_sending = file.has_changed = False
        if file.newer is not None:
            (newer, page), file.newer = file.newer, None
            file.change, file.has_changed = _join(file.change, newer), True
            self._release(page)

    def _accept(self, file: _File) -> None:
        self._remove(file)
        if file.is_refused and not file.has_changed:
            # The target takes what it has refused, so it may take the others too.
            resting, self._resting = self._resting, []
            for until, key in sorted(resting):
                if self._is_resting(until, key):
                    self._end_rest(self._files[key])

    def _remove(self, file: _File) -> None:
        del self._files[file.change.key]
        self._refused_count -= file.is_refused
        if file.newer is not None:
            self._add_new(*file.newer)
            self._release(file.newer[1])
        if file.page is None:
            self._set_aside -= 1
        else:
            self._release(file.page)

    def _rest(self, file: _File, size: int, now: float) -> None:
        self._end_try(file)
        self._put_aside(file)
        file.tries += 1
        self._mark(file, is_refused=file.tries > len(QUICK_RESTS_S))
        file.lane = self._refused if file.is_refused and not file.has_changed else self._rested
        if file.is_refused:
            file.change = msgspec.structs.replace(file.change, version=None)  # It takes room.
        file.rests_until = now + rest_s(1 if file.has_changed else file.tries, size)
        heappush(self._resting, (file.rests_until, file.change.key))

    def _is_resting(self, until: float, key: str) -> bool:
        return key in self._files and self._files[key].rests_until == until

    def _end_rest(self, file: _File) -> None:
        file.rests_until = None
        file.lane.waiting.append(file)

    def _try_soon(self, file: _File) -> None:
        """Note that a file has changed. The target may accept the new content."""
        file.has_changed = True
        if file.rests_until is not None:
            file.lane = self._rested
            self._end_rest(file)
        elif file.lane is self._refused:
            file.lane.waiting.remove(file)
            file.lane, file.tries = self._again, 1
            self._mark(file, is_refused=False)
            file.lane.waiting.append(file)

    def _mark(self, file: _File, *, is_refused: bool) -> None:
        self._refused_count += is_refused - file.is_refused
        file.is_refused = is_refused

    def _put_aside(self, file: _File) -> None:
        if file.page is not None:
            self._release(file.page)
            file.page = None
            self._set_aside += 1

    def _blame(self, file: _File, room: int) -> bool:
        """Move a file to the lane for its failures. Return False if there is no room for it."""
        if file.page is not None and self._set_aside >= room:
            return False
        self._put_aside(file)
        file.tries += 1
        self._mark(file, is_refused=file.is_refused or file.tries >= TRIES_REFUSED)
        file.lane = self._refused if file.is_refused else self._again
        return True

    def _add_new(self, change: Change, page: _Page) -> None:
        file = self._files[change.key] = _File(change, self._new, page, self._successes)
        self._new.waiting.append(file)
        page.open += 1

    def _release(self, page: _Page) -> None:
        page.open -= 1
        while self._pages and not self._pages[0].open:
            done = self._pages.popleft()
            self.position, self.since_ms = done.next, done.since_ms


def _join(older: Change, newer: Change) -> Change:
    """Return the change that stands for two changes of a file."""
    if newer.is_minor and not older.is_minor:
        return msgspec.structs.replace(newer, is_minor=False)
    return newer
