"""A page that takes long to compute, made without blocking other requests."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.runtime.stalls import timed

SLICE_S = 0.004
"""Seconds of computing after which the reactor may serve other requests."""
REST = 10
"""After a page was computed, there is a pause of this many times the time that it took. So the page
uses at most a tenth of the processor, however often it is requested."""


class SharedPage:
    """A page that joins all `pieces()`. Requests that arrive together share one computation.

    The computation always begins after the request, so no client gets an old page.
    """

    def __init__(self, clock: Any, pieces: Callable[[], Iterable[bytes]]) -> None:
        self._clock = clock
        self._pieces = pieces
        self._asked: list[Deferred[bytes]] = []
        self._busy = False
        self._rests_until = 0.0

    def get(self) -> Deferred[bytes]:
        """Return a Deferred with the page, computed from now on."""
        asked: Deferred[bytes] = Deferred()
        self._asked.append(asked)
        if not self._busy:
            self._busy = True
            self._begin()
        return asked

    @timed
    def _begin(self) -> None:
        rest = self._rests_until - self._clock.seconds()
        if rest > 0:
            self._clock.callLater(rest, self._begin)
            return
        asked, self._asked = self._asked, []
        self._go_on(iter(self._pieces()), [], asked, 0.0)

    @timed
    def _go_on(
        self, left: Iterator[bytes], done: list[bytes], asked: list[Deferred[bytes]], cost: float
    ) -> None:
        """Compute one slice of the page. At its end, send the page to all that have `asked`."""
        began = now = self._clock.seconds()
        result: bytes | Failure
        try:
            for piece in left:
                done.append(piece)
                now = self._clock.seconds()
                if now - began > SLICE_S:
                    self._clock.callLater(0, self._go_on, left, done, asked, cost + now - began)
                    return
            result = b"".join(done)
        except Exception:
            result = Failure()
        now = self._clock.seconds()
        self._rests_until = now + REST * (cost + now - began)
        self._busy = bool(self._asked)
        if self._busy:
            self._clock.callLater(0, self._begin)
        for waiting in asked:
            if not waiting.called:
                waiting.callback(result)
