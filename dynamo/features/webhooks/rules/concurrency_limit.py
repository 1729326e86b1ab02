"""The number of requests that a receiver gets at once.

Many receivers do one request after the other. If such a one gets too many, the last ones wait
beyond the time-out, and are sent again although it still works on them. So the number begins low,
and grows only while the answers show no long queue.
"""

from __future__ import annotations

from math import inf

import attrs

FIRST_LIMIT = 2
"""With one, a file at which the receiver stalls would hold up the others."""

QUEUE_SHARE, QUEUE_FACTOR = 0.5, 1.5
"""A request has waited in a long queue if it took this share of the time-out, and so many times as
long as one that ran alone."""

STUCK_SHARE = 0.025
"""The share of the time-out after which a request may be stuck behind another connection."""

PAUSE_MAX_S = 60.0
"""The longest pause for which a receiver can ask."""


@attrs.frozen(eq=False)
class Ticket:
    """A request that runs."""

    began: float
    running: int
    """The number of the requests that ran when it began, including itself."""


@attrs.define
class ConcurrencyLimit:
    """The limit for the requests to one receiver. Times are in seconds."""

    most: int
    timeout_s: float

    not_before: float = attrs.field(default=-inf, init=False)
    """The end of the pause for which the receiver has asked."""

    _limit: int = attrs.field(default=FIRST_LIMIT, init=False)
    _running: dict[Ticket, None] = attrs.field(factory=dict, init=False)
    _alone_s: float = attrs.field(default=0.0, init=False)
    """The time that the last request took which had no other one before it."""

    _answered: float = attrs.field(default=-inf, init=False)
    """The beginning of the latest request that has an answer."""

    @property
    def is_idle(self) -> bool:
        return not self._running

    @property
    def stuck_s(self) -> float:
        return STUCK_SHARE * self.timeout_s

    def is_stuck(self, now: float) -> bool:
        """Return True if the oldest request has waited for long."""
        oldest = next(iter(self._running), None)
        return oldest is not None and now - oldest.began >= self.stuck_s

    def can_begin(self, now: float) -> bool:
        """Return True if one more request may begin."""
        return len(self._running) < min(self._limit, self.most) and now >= self.not_before

    def begin(self, now: float) -> Ticket:
        """Note that a request begins. Call `end` when it has ended in any way."""
        if not self._running and now - self._answered > 2 * self.timeout_s:
            self._limit = min(self._limit, FIRST_LIMIT)  # The receiver may have gone to sleep.
        ticket = Ticket(now, len(self._running) + 1)
        self._running[ticket] = None
        return ticket

    def end(self, ticket: Ticket) -> None:
        """Note the end of a request."""
        del self._running[ticket]

    def note_answer(self, ticket: Ticket, now: float) -> None:
        """Learn from the time that an answer took."""
        took_s, self._answered = now - ticket.began, max(self._answered, ticket.began)
        if ticket.running == 1:
            self._alone_s = took_s
        # An answer that overtakes the very first one has nothing to be compared with.
        usual_s = self._alone_s or took_s
        if took_s > max(QUEUE_SHARE * self.timeout_s, QUEUE_FACTOR * usual_s):
            self._limit = max(1, min(self._limit, ticket.running - 1))
        else:
            self._limit = min(self._limit + 1, self.most)

    def note_silence(self, ticket: Ticket) -> None:
        """Learn from a time-out. If a later request has an answer, no queue is the reason."""
        if ticket.running > 1 and self._answered <= ticket.began:
            self._limit = 1

    def note_overload(self, now: float, pause_s: float) -> None:
        """Note that the receiver says it has too much work, and asks for a pause."""
        self._limit = 1
        self.not_before = max(self.not_before, now + min(pause_s, PAUSE_MAX_S))
