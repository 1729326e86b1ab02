"""Distinguishes sustained overload from a long but stable queue.

A burst, or a fixed number of clients that each wait for their response, builds a queue that stops
growing. All of those requests can be served. A node is overloaded only if requests keep arriving
faster than it serves them, and its backlog exceeds the request timeout or that of its clients. It
then shortens its queue, so that it recovers as soon as the overload ends.

The queue shrinks gradually, and refused requests wait as long as served ones. A node that refused
at once would have the fewest connections, so a load balancer would send it the whole excess.
"""

from collections import deque
from math import exp2, inf

import attrs

from dynamo.timeouts import BURST_S, QUEUE_S, REQUEST_S

PERIOD_S = 1.0
PERIODS = 10
GROWING_PERIODS = round(BURST_S / PERIOD_S)
"""In this many of the last `PERIODS`, arrivals must have exceeded starts by the factor `GROWTH`."""
GROWTH = 1.25

ABANDONED_S = 2.0
"""The queue is too long for its clients if they have abandoned this many seconds of work."""

SHORT_WAIT_S = 0.5
HALF_LIFE_S = 3.0
"""During an overload, the longest wait halves in this time, until it reaches `SHORT_WAIT_S`."""

RECOVERY_S = 3.0
"""An overload ends after this time without a refusal."""


@attrs.define
class QueueCounts:
    """Counts of queued requests."""

    started_at: float
    arrived: int = 0
    started: int = 0
    abandoned: int = 0
    """Requests whose clients disconnected while they waited. They do not count as started."""


class OverloadDetector:
    """Decides which requests to refuse. `backlog_s` is the backlog that is always accepted."""

    def __init__(self, backlog_s: float) -> None:
        self._backlog_s = backlog_s
        self._queue_s = QUEUE_S * backlog_s / REQUEST_S
        self._current = QueueCounts(-inf)
        self._history: deque[QueueCounts] = deque(maxlen=PERIODS)
        self._overloaded_since = 0.0
        self._initial_wait_s = 0.0
        self._overloaded_until = -inf

    def wait_max_s(self, now: float) -> float:
        """Return the time after which a waiting request is refused."""
        if now >= self._overloaded_until:
            return self._queue_s
        decay = exp2((self._overloaded_since - now) / HALF_LIFE_S)
        return max(SHORT_WAIT_S, self._initial_wait_s * decay)

    def count_arrival(
        self, now: float, queue_length: int, longest_wait_s: float, *, is_paced: bool, is_full: bool
    ) -> None:
        """Count a new request, given the queue's length and the age of its head.

        `is_paced` means that a balancer's handshakes may have stretched a burst, which then looks
        like an overload. Its backlog is accepted for as long as the queue can serve it.
        """
        if now - self._current.started_at >= PERIOD_S:
            self._end_period(now)
            backlog_s = self._queue_s if is_paced else self._backlog_s
            if now >= self._overloaded_until and (
                is_full or self._is_overloaded(now, queue_length, backlog_s)
            ):
                self._overloaded_since = now
                self._overloaded_until = now + RECOVERY_S
                self._initial_wait_s = longest_wait_s
        self._current.arrived += 1

    def count_refusal(self, now: float) -> None:
        if now < self._overloaded_until:
            self._overloaded_until = now + RECOVERY_S

    def count_departure(self, *, is_abandoned: bool) -> None:
        """Count a request that has reached the head of the queue."""
        if is_abandoned:
            self._current.abandoned += 1
        else:
            self._current.started += 1

    def _end_period(self, now: float) -> None:
        if now - self._current.started_at > RECOVERY_S:  # The load or this process has paused.
            self._history.clear()
        else:
            self._history.append(self._current)
        self._current = QueueCounts(now)

    def _is_overloaded(self, now: float, queue_length: int, backlog_s: float) -> bool:
        history = self._history
        if sum(period.arrived > GROWTH * period.started for period in history) < GROWING_PERIODS:
            return False
        start_rate = sum(period.started for period in history) / (now - history[0].started_at)
        abandoned_count = sum(period.abandoned for period in history)
        return queue_length > start_rate * backlog_s or abandoned_count > start_rate * ABANDONED_S
