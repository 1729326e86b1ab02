"""Lets the writes of many clients start together.

A write takes a commit on each owner, and messages between them. Each of these has a fixed cost
that is several times that of one more write in it. Writes that start together share them at every
step. Left alone, the clients of a busy node drift apart into many small groups.

So while many clients write, a new write waits for those that are about to come. The writes of a few
clients never wait. Nor do those with one copy: they take a single commit, which gathers by itself.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

CROWD_MIN = 8
"""Simultaneous writes from which on they start in waves."""

WAVE_FULL = 20
"""A wave of so many writes starts at once. So a node with more clients receives one wave while the
disks store another."""

WAVE_FULL_ON_HOST = 14
"""The same on a host with several processes. A client's next write may go to another one."""

WAIT_EACH_S = 0.002
WAIT_MAX_S = 0.024
"""Seconds that a wave may wait for each write of the last one, and in all."""

RETURN_SHARE = 0.5
"""The part of that time which a wave waits once all earlier writes are answered. Their clients may
be about to send the next ones."""


class WriteWaves:
    """The writes of one node. Each calls `enter`, and `leave` when it has ended in any way.

    `processes()` returns the number of processes on this host.
    """

    def __init__(self, clock: IReactorTime, processes: Callable[[], int] = lambda: 1) -> None:
        self._clock, self._processes = clock, processes
        self._full = WAVE_FULL
        self._present = 0
        """Writes that wait or are in progress."""
        self._crowd = 0
        """The most that were present since the last wave started."""
        self._wait_s = WAIT_EACH_S
        self._waiting: list[Deferred[None]] = []
        self._timer: IDelayedCall | None = None

    def enter(self, copies: int) -> Deferred[None] | None:
        """Count a write. Return None if it may start now, or a Deferred that fires when it may."""
        self._present += 1
        if self._present > self._crowd:
            self._crowd = self._present
        if self._crowd < CROWD_MIN or copies == 1:
            return None
        turn: Deferred[None] = Deferred()
        self._waiting.append(turn)
        if self._timer is None:
            share = RETURN_SHARE if self._present == 1 else 1
            self._timer = self._clock.callLater(self._wait_s * share, self._start_wave)
        elif len(self._waiting) == min(self._crowd, self._full):
            self._timer.reset(0)  # Requests that have arrived already still join it.
        return turn

    def leave(self) -> None:
        """Note that a write has ended."""
        self._present -= 1
        if self._timer is not None and self._present == len(self._waiting):
            left_s = self._timer.getTime() - self._clock.seconds()
            self._timer.reset(max(0, min(left_s, self._wait_s * RETURN_SHARE)))

    def _start_wave(self) -> None:
        wave, self._waiting, self._timer = self._waiting, [], None
        self._crowd, self._wait_s = self._present, min(len(wave) * WAIT_EACH_S, WAIT_MAX_S)
        self._full = WAVE_FULL_ON_HOST if self._processes() > 1 else WAVE_FULL
        for turn in wave:
            turn.callback(None)
