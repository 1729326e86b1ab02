"""Notices that this process stood still, while the clients and the other nodes went on.

A process stands still if somebody stops it, if its machine sleeps or is overloaded, or if a call to
the disk hangs. When it goes on, it finds two things that are old:

- **Requests.** They may have waited in a socket for as long as the pause lasted. Sockets do not
  tell when their data arrived. `oldest_arrival` returns a time before which it was not there.
- **Its own knowledge.** The others may have changed buckets, keys and files without this node.
  `Membership.was_away` tells if the node still has to ask them.

The reactor may serve the sockets before it runs a timer that is overdue. So everybody who depends
on a pause calls `since_pause`, which does not rely on the timer.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

BEAT_S = 0.1
"""Seconds between two beats."""

PAUSE_S = 0.3
"""Seconds without a beat after which this process counts as having stood still.

Other nodes wait as long for an answer before they store a write on a fallback instead. After a
shorter pause nobody has given this node up, and what it has missed is in its sockets.
"""


class PauseDetector:
    """A timer that notices when it runs too late. `clock` is the reactor."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._timer: Any = None
        self._beats: tuple[float, float] | None = None
        """The times of the last two beats. None before the start."""
        self._late_from = float("inf")
        """Time from which on a missing beat means that the process stood still."""
        self._ended_at = float("-inf")
        """Time at which the last pause was noticed."""
        self._watchers: list[Callable[[], None]] = []

    def start(self) -> None:
        """Begin to watch the clock."""
        now = self._clock.seconds()
        self._beats, self._late_from = (now, now), now + PAUSE_S
        self._timer = self._clock.callLater(BEAT_S, self._beat)

    def stop(self) -> None:
        """Watch the clock no longer."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._late_from = float("inf")

    def watch(self, resumed: Callable[[], None]) -> None:
        """Call `resumed()` after each pause, as soon as it is noticed."""
        self._watchers.append(resumed)

    def since_pause(self) -> float:
        """Return the seconds since the last pause was noticed, or infinity if there was none.

        This notices a pause itself, if no timer has run since.
        """
        now: float = self._clock.seconds()
        if now > self._late_from:
            self._late_from, self._ended_at = now + PAUSE_S, now
            for resumed in self._watchers:
                resumed()
        return now - self._ended_at

    def oldest_arrival(self) -> float:
        """Return a time before the arrival of whatever the reactor delivers now, in its seconds.

        This is the last beat but one. After a pause, the last beat may already have come when the
        sockets are read, and would be too recent.
        """
        return self._beats[0] if self._beats is not None else float(self._clock.seconds())

    def _beat(self) -> None:
        assert self._beats is not None
        self.since_pause()
        now = self._clock.seconds()
        self._beats, self._late_from = (self._beats[1], now), now + PAUSE_S
        self._timer = self._clock.callLater(BEAT_S, self._beat)
