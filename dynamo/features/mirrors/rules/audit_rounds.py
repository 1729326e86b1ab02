"""Schedules the rounds of a mirror's audit. Each compares both listings, one page per step.

    pace         pause   begins                                      then
    STARTUP      none    when the sender opens                       FAST after `STARTUP_PAGES`
    FULL_SPEED   none    on request, or if a faster round finds a    SLOW at the end of the round
                         missing copy or a lost file
    FAST         1 s     after STARTUP                               SLOW at the end of the round
    SLOW         60 s    at the end of any round

A mirror is not up to date during STARTUP and FULL_SPEED, or while a round is requested.
"""

from enum import Enum, auto
from math import inf

import attrs

PAUSE_S = 60.0
FAST_PAUSE_S = 1.0
STARTUP_PAGES = 8

REQUEST_INTERVAL_S = 3600.0
"""Minimum interval between the rounds that missing copies request."""


class Pace(Enum):
    STARTUP = auto()
    FULL_SPEED = auto()
    FAST = auto()
    SLOW = auto()


@attrs.define(eq=False, repr=False)
class AuditRounds:
    """The pace of the current round, and the time of its next step."""

    pace: Pace = Pace.STARTUP
    is_requested: bool = False
    """True if the next step begins a new round at full speed."""

    started_ms: int = 0
    """When the current round began, unless it is slow."""

    _page_count: int = 0
    _step_at: float = -inf
    _may_request_at: float = -inf

    @property
    def is_urgent(self) -> bool:
        return self.is_requested or self.pace in (Pace.STARTUP, Pace.FULL_SPEED)

    @property
    def due_at(self) -> float:
        """The reactor time at which the next step is due."""
        return -inf if self.is_urgent else self._step_at

    def request(self) -> None:
        self.is_requested = True

    def begin(self, pace: Pace, now_ms: int) -> None:
        self.pace = pace
        self.is_requested = False
        self.started_ms = now_ms
        self._page_count = 0

    def speed_up(self) -> None:
        """Finish the current round at full speed, unless it is slow."""
        if self.pace is not Pace.SLOW:
            self.pace = Pace.FULL_SPEED

    def end_page(self, now: float, *, is_last: bool, has_missed: bool) -> None:
        """Schedule the next step. `has_missed` is True if the page had overdue copies."""
        self._page_count += 1
        if self.pace is Pace.STARTUP and self._page_count >= STARTUP_PAGES:
            self.pace = Pace.FAST
        if has_missed:
            self.speed_up()
        if has_missed and self.pace is Pace.SLOW and now >= self._may_request_at:
            self.request()
            self._may_request_at = now + REQUEST_INTERVAL_S
        if is_last:
            self.pace = Pace.SLOW
        pause_s = PAUSE_S if self.pace is Pace.SLOW else FAST_PAUSE_S
        self._step_at = now + (0 if has_missed and not is_last else pause_s)
