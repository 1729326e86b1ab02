"""The changes that a follower has read and its target has not accepted, and when to try which.

A change waits in one of three lanes: new ones, those that have failed, and those that have failed
again and again. Each lane makes its own pauses, so a file that the target always refuses does not
hold up the others. Nothing is ever given up.

`Backlog.position` and `Backlog.set_aside` are stored together. Each change that the target lacks is
behind that position or among those changes. So a change that has failed lets the position pass.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from math import inf

import attrs
import msgspec

from dynamo.core.feed.changes import Change

FAILURES_FREE = 2
"""Failures in a row after which a lane makes no pause yet."""

PAUSE_MIN_S, PAUSE_MAX_S = 0.05, 5.0
"""The first and the longest pause of a lane. Each is twice as long as the one before."""

PAUSE_REFUSED_S = 0.1
"""The longest pause of the first two lanes while a target refuses files, because it may accept the
next one."""

TRIES_REFUSED = 8
"""Failures after which a file counts as refused."""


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


class Backlog:
    """The waiting changes of one delivery, at most one for each file."""

    def __init__(self, position: str, since_ms: int, set_aside: Iterable[Change] = ()) -> None:
        self.position, self.since_ms = position, since_ms
        """The position from which another follower would go on, and its `ChangePage.since_ms`."""
        self._new, self._again = _Lane(PAUSE_REFUSED_S), _Lane(PAUSE_REFUSED_S)
        self._refused = _Lane(PAUSE_MAX_S)
        self._lanes = (self._again, self._refused, self._new)
        self._pages: deque[_Page] = deque()
        self._successes = 0
        self._files = {each.key: _File(each, self._again, None, 0, 1) for each in set_aside}
        self._again.waiting += self._files.values()
        self._set_aside = len(self._files)

    def __len__(self) -> int:
        return len(self._files)

    @property
    def keeping_back(self) -> int:
        """The number of changes that are not set aside."""
        return len(self._files) - self._set_aside

    @property
    def set_aside(self) -> list[Change]:
        """The changes that have to be stored with `position`."""
        return [file.change for file in self._files.values() if file.page is None]

    @property
    def refused(self) -> list[str]:
        """The keys of the files that have failed again and again."""
        return [key for key, file in self._files.items() if file.lane is self._refused]

    @property
    def oldest_ms(self) -> int | None:
        """The time of the oldest change that waits, None if there is none."""
        return min((file.change.time_ms for file in self._files.values()), default=None)

    @property
    def due(self) -> float:
        """The time from which `take` returns something. It is infinite while no try is due."""
        return min(self._again.due, self._refused.due, self._new.due)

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
                if file.lane is self._refused:  # The target may accept the new content.
                    file.lane.waiting.remove(file)
                    file.lane, file.tries = self._again, 1
                    file.lane.waiting.append(file)
            elif file.newer is None:
                file.newer = change, page
                page.open += 1
            else:
                file.newer = _join(file.newer[0], change), file.newer[1]
        self._release(page)

    def take(self, now: float, count: int, bytes_max: float = inf) -> list[Change]:
        """Return up to `count` changes to send now. Call `succeed` or `fail` with them.

        A change that has failed comes alone, because it may have made a whole batch fail. So does
        one of a file with more than `bytes_max` bytes, for which the others would have to wait.
        """
        for lane in self._lanes:
            if lane.waiting and lane.due <= now:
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
            file = self._files.pop(change.key)
            if file.newer is not None:
                self._add_new(*file.newer)
                self._release(file.newer[1])
            if file.page is None:
                self._set_aside -= 1
            else:
                self._release(file.page)

    def fail(self, changes: Sequence[Change], now: float, *, is_down: bool, room: int) -> bool:
        """Note that a try has failed. Return False if its file has counted as refused before.

        `room` is the most changes that may be set aside.
        """
        lane = self._files[changes[0].key].lane
        lane.sending -= 1
        is_stuck = is_down
        for change in changes:
            file = self._files[change.key]
            file.is_sending = False
            if file.newer is not None:
                (newer, page), file.newer = file.newer, None
                file.change = _join(change, newer)
                self._release(page)
            # A target that seems down, but accepts other files, fails because of this one.
            if not is_down or file.successes != self._successes:
                is_stuck |= not self._blame(file, room)
            file.successes = self._successes
            file.lane.waiting.append(file)
        lane.failures += 1
        if lane.failures > FAILURES_FREE:
            pause = PAUSE_MIN_S * 2 ** min(lane.failures - FAILURES_FREE - 1, 10)
            lane.not_before = now + min(pause, PAUSE_MAX_S if is_stuck else lane.pause_max_s)
        return lane is not self._refused

    def _blame(self, file: _File, room: int) -> bool:
        """Move a file to the lane for its failures. Return False if there is no room for it."""
        if file.page is not None:
            if self._set_aside >= room:
                return False
            self._release(file.page)
            file.page = None
            self._set_aside += 1
        file.tries += 1
        file.lane = self._again if file.tries < TRIES_REFUSED else self._refused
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
