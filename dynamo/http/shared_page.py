"""Renders an expensive page, such as `/metrics`, in time slices that do not block the reactor."""

from collections.abc import Callable, Iterable, Iterator

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.runtime.stalls import timed

SLICE_S = 0.004
"""Rendering time after which to yield to the reactor."""
COOLDOWN_FACTOR = 10
"""Ratio of cooldown to rendering time. Limits the page to a tenth of a CPU at any request rate."""


class SharedPage:
    """A page that is rendered incrementally, and only once for all concurrent requests.

    Rendering always starts after a request arrives, so results are never stale.
    """

    def __init__(self, clock: IReactorTime, render: Callable[[], Iterable[bytes]]) -> None:
        self._clock = clock
        self._render = render
        self._waiters: list[Deferred[bytes]] = []
        self._busy = False
        self._cooldown_until = 0.0

    def get(self) -> Deferred[bytes]:
        waiter: Deferred[bytes] = Deferred()
        self._waiters.append(waiter)
        if not self._busy:
            self._busy = True
            self._begin()
        return waiter

    @timed
    def _begin(self) -> None:
        cooldown_s = self._cooldown_until - self._clock.seconds()
        if cooldown_s > 0:
            self._clock.callLater(cooldown_s, self._begin)
            return
        waiters, self._waiters = self._waiters, []
        self._render_slice(iter(self._render()), [], waiters, 0.0)

    @timed
    def _render_slice(
        self,
        pieces: Iterator[bytes],
        rendered: list[bytes],
        waiters: list[Deferred[bytes]],
        spent_s: float,
    ) -> None:
        """Render for one time slice. When the page is complete, fire the Deferreds in `waiters`."""
        started_at = now = self._clock.seconds()
        result: bytes | Failure
        try:
            for piece in pieces:
                rendered.append(piece)
                now = self._clock.seconds()
                if now - started_at > SLICE_S:
                    self._clock.callLater(
                        0, self._render_slice, pieces, rendered, waiters, spent_s + now - started_at
                    )
                    return
            result = b"".join(rendered)
        except Exception:
            result = Failure()
        now = self._clock.seconds()
        self._cooldown_until = now + COOLDOWN_FACTOR * (spent_s + now - started_at)
        self._busy = bool(self._waiters)
        if self._busy:
            self._clock.callLater(0, self._begin)
        for waiter in waiters:
            if not waiter.called:
                waiter.callback(result)
