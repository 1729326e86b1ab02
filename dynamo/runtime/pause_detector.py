"""Detects process pauses, caused by SIGSTOP, suspend, overload or blocking disk I/O.

After a pause, two things may be stale:

- Requests, which may have waited in a socket throughout. `earliest_arrival_time` bounds their age.
- Local state: buckets, access keys and files may have changed. See `Membership.check_stale`.

The reactor may service sockets before overdue timers, so callers use `check_time_since_pause`,
which does not depend on the timer having fired.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IReactorTime

HEARTBEAT_S = 0.1
"""Heartbeat interval."""

PAUSE_S = 0.3
"""A gap between heartbeats longer than this counts as a pause.

Coordinators wait at least as long before using a fallback, so a shorter pause misses no write.
"""

LONG_PAUSE_S = 0.6
"""A shorter pause, as is common on a busy machine, misses no change of buckets or keys.

Their coordinators send reminders for this long (`dynamo.kernel.gossip.swim.reminders`).
"""


class PauseDetector:
    """Detects pauses from a heartbeat timer that fires late. `clock` is the reactor."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._timer: Any = None
        self._heartbeats: tuple[float, float] | None = None
        """The times of the last two heartbeats; None until started."""
        self._pause_deadline = float("inf")
        """The time after which a missing heartbeat indicates a pause."""
        self._long_pause_deadline = float("inf")
        """The time after which the pause is a long one."""
        self._ended_at = float("-inf")
        """Time at which the last pause was noticed."""
        self._watchers: list[Callable[[bool], None]] = []

    def start(self) -> None:
        now = self._clock.seconds()
        self._heartbeats = (now, now)
        self._pause_deadline = now + PAUSE_S
        self._long_pause_deadline = now + LONG_PAUSE_S
        self._timer = self._clock.callLater(HEARTBEAT_S, self._on_heartbeat)

    def stop(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._pause_deadline = float("inf")

    def watch(self, on_resume: Callable[[bool], None]) -> None:
        """Call `on_resume(is_long)` after each pause, as soon as it is noticed."""
        self._watchers.append(on_resume)

    def check_time_since_pause(self) -> float:
        """Check for a pause, and return the seconds since the last one, or infinity if none."""
        now: float = self._clock.seconds()
        if now > self._pause_deadline:
            is_long = now > self._long_pause_deadline
            if is_long:
                self._long_pause_deadline = now + LONG_PAUSE_S
            self._pause_deadline = min(now + PAUSE_S, self._long_pause_deadline)
            self._ended_at = now
            for on_resume in self._watchers:
                on_resume(is_long)
        return now - self._ended_at

    def earliest_arrival_time(self) -> float:
        """Return a lower bound, in reactor time, on the arrival of the data now being delivered.

        Uses the second-to-last heartbeat: after a pause, the timer may fire before sockets are
        read.
        """
        return self._heartbeats[0] if self._heartbeats is not None else float(self._clock.seconds())

    def _on_heartbeat(self) -> None:
        assert self._heartbeats is not None
        self.check_time_since_pause()
        now = self._clock.seconds()
        self._heartbeats = (self._heartbeats[1], now)
        self._pause_deadline = now + PAUSE_S
        self._long_pause_deadline = now + LONG_PAUSE_S
        self._timer = self._clock.callLater(HEARTBEAT_S, self._on_heartbeat)
