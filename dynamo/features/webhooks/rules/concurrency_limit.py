"""Adaptive concurrency limit for requests to a webhook.

Many receivers are single-threaded. Too many requests would time out in their queue and be sent
twice. The limit therefore starts low, and grows only while latency shows no long queue.
"""

from math import inf

import attrs

INITIAL_LIMIT = 2
"""Initial concurrency. With 1, a single stalled event would block all others."""

QUEUE_SHARE = 0.5
QUEUE_FACTOR = 1.5
"""A request counts as queued if its latency exceeds both `QUEUE_SHARE` of the timeout and this
multiple of the unloaded latency."""

STUCK_SHARE = 0.025
"""Fraction of the timeout after which a request may be stuck behind another connection."""

PAUSE_MAX_S = 60.0
"""Upper limit on a receiver's `Retry-After`."""


@attrs.frozen(eq=False)
class RequestTicket:
    """A request in flight."""

    started_at: float
    concurrency: int
    """Requests in flight when this one started, including itself."""


@attrs.define(repr=False)
class AdaptiveConcurrencyLimit:
    maximum: int
    timeout_s: float

    not_before: float = attrs.field(default=-inf, init=False)
    """When the receiver's `Retry-After` expires."""

    _limit: int = attrs.field(default=INITIAL_LIMIT, init=False)
    _running: dict[RequestTicket, None] = attrs.field(factory=dict, init=False)
    _baseline_s: float = attrs.field(default=0.0, init=False)
    """Latency of the last request that started with no other in flight."""

    _last_served_start: float = attrs.field(default=-inf, init=False)
    """Start time of the latest request that got a response."""

    @property
    def is_idle(self) -> bool:
        return not self._running

    @property
    def stuck_s(self) -> float:
        return STUCK_SHARE * self.timeout_s

    def is_stuck(self, now: float) -> bool:
        """Return True if the oldest request has been in flight for at least `stuck_s`."""
        oldest = next(iter(self._running), None)
        return oldest is not None and now - oldest.started_at >= self.stuck_s

    def can_begin(self, now: float) -> bool:
        return len(self._running) < min(self._limit, self.maximum) and now >= self.not_before

    def begin(self, now: float) -> RequestTicket:
        """Register a request. Call `end` afterwards, whatever the outcome."""
        if not self._running and now - self._last_served_start > 2 * self.timeout_s:
            self._limit = min(self._limit, INITIAL_LIMIT)  # The receiver may need a cold start.
        ticket = RequestTicket(now, len(self._running) + 1)
        self._running[ticket] = None
        return ticket

    def end(self, ticket: RequestTicket) -> None:
        del self._running[ticket]

    def on_response(self, ticket: RequestTicket, now: float) -> None:
        """Adjust the limit according to a response's latency."""
        latency_s = now - ticket.started_at
        self._last_served_start = max(self._last_served_start, ticket.started_at)
        if ticket.concurrency == 1:
            self._baseline_s = latency_s
        # There is no baseline until the first request has completed.
        baseline_s = self._baseline_s or latency_s
        if latency_s > max(QUEUE_SHARE * self.timeout_s, QUEUE_FACTOR * baseline_s):
            self._limit = max(1, min(self._limit, ticket.concurrency - 1))
        else:
            self._limit = min(self._limit + 1, self.maximum)

    def on_timeout(self, ticket: RequestTicket) -> None:
        """Reduce the limit after a timeout, unless a later response rules out queueing."""
        if ticket.concurrency > 1 and self._last_served_start <= ticket.started_at:
            self._limit = 1

    def on_overload(self, now: float, pause_s: float) -> None:
        """Reduce the limit to 1 and pause, after the receiver reported overload."""
        self._limit = 1
        self.not_before = max(self.not_before, now + min(pause_s, PAUSE_MAX_S))
