"""Limits the queued requests in progress to what the node completes within a target latency.

By Little's law, the limit grows while requests are faster than the target, and shrinks otherwise.
Long streams, long polls and requests that wait for a failed node do not count. The limit applies
only while the reactor lags or peers are congested, because latency between distant sites needs more
concurrency, not less.
"""

from collections import deque
from collections.abc import Callable, Container
from math import inf
from weakref import ref

import attrs

from dynamo.http.request import Request
from dynamo.http.request_body import BufferedBody
from dynamo.timeouts import REQUEST_S

LIMIT_MIN = 32
"""The lowest limit, which still lets many writes share the sync of a slow disk."""
STARVED_LIMIT_MIN = 12
STARVED_S = 10.0
"""For this long after a process pause, the node counts as starved of CPU.

Too many requests at once make a reactor iteration as long as a pause. After a pause, each request
must check for missed changes, which would make the next iteration longer still.
"""

TARGET_S = 0.5
STUCK_S = 3.0
"""A request no longer counts after this time, unless the reactor lags."""
SHORT_UPLOAD_BYTES = 8 * 1024 * 1024
"""A streamed upload of up to this size counts while the reactor lags."""


@attrs.define(eq=False, repr=False, slots=False)
class AdmissionLimit:
    """`running` holds all requests whose handlers have not finished.

    `congestion_s` returns by how much load may currently delay a peer's response, and
    `since_pause_s` the time since the last process pause.
    """

    _running: Container[Request]
    _congestion_s: Callable[[], float]
    _since_pause_s: Callable[[], float]
    _in_flight: list[tuple[ref[Request], float]] = attrs.field(factory=list)
    _completions: deque[float] = attrs.field(factory=deque)
    lagged_at: float = -inf
    """When the reactor was last too busy to run the queue on time."""

    def detect_process_pause(self) -> bool:
        """Check for a process pause, and return True if there was one recently."""
        return self._since_pause_s() < STARVED_S

    def add(self, request: Request, now: float) -> None:
        self._in_flight.append((ref(request), now))

    def count_free_slots(self, now: float) -> int:
        """Return how many more requests may start."""
        while self._completions and self._completions[0] < now - TARGET_S:
            self._completions.popleft()
        if len(self._in_flight) >= self.compute():
            is_lagging = now - self.lagged_at < TARGET_S
            self._remove_completed(now, is_lagging)
            if not is_lagging and self._congestion_s() < TARGET_S:
                self._in_flight.clear()
        return max(0, self.compute() - len(self._in_flight))

    def compute(self) -> int:
        """Check for a process pause, and return the current limit."""
        return max(
            STARVED_LIMIT_MIN if self.detect_process_pause() else LIMIT_MIN, len(self._completions)
        )

    def _remove_completed(self, now: float, is_lagging: bool) -> None:
        stuck_s = REQUEST_S if is_lagging else STUCK_S
        recent_admissions = [
            admission for admission in self._in_flight if admission[1] > now - stuck_s
        ]
        self._in_flight = [
            admission
            for admission in recent_admissions
            if self._is_in_progress(admission[0](), is_lagging)
        ]
        self._completions.extend([now] * (len(recent_admissions) - len(self._in_flight)))

    def _is_in_progress(self, request: Request | None, is_lagging: bool) -> bool:
        if request is None or request not in self._running or request.startedWriting:
            return False
        if type(request.body) is BufferedBody:
            return not request.is_long_poll
        return is_lagging and (request.body.length or inf) <= SHORT_UPLOAD_BYTES
