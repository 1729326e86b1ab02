"""A periodic timer for coroutines."""

from collections.abc import Callable, Coroutine
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.log import make_logger

RETRY_DELAY_S = 60.0
"""Retry delay after a run raises an exception."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class Repeater:
    """Like `LoopingCall`, but each run chooses the next delay, and `wake` can trigger a run
    early."""

    clock: IReactorTime

    run: Callable[[], Coroutine[Any, Any, float | None]]
    """Returns the seconds until the next run, or None to wait for `wake`."""

    _timer: IDelayedCall | None = None
    _is_running: bool = False
    _is_woken: bool = False
    _is_stopped: bool = False

    def wake(self, after_s: float = 0.0) -> None:
        """Schedule a run after `after_s`, or immediately after the run in progress."""
        if self._is_running:
            self._is_woken = True
        elif not self._is_stopped:
            self._cancel_timer()
            self._timer = self.clock.callLater(after_s, self._start_run)

    def stop(self) -> None:
        """Cancel all future runs. A run in progress continues."""
        self._is_stopped = True
        self._cancel_timer()

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _start_run(self) -> None:
        Deferred.fromCoroutine(self._run_once())

    async def _run_once(self) -> None:
        self._is_running = True
        self._is_woken = False
        delay_s: float | None = RETRY_DELAY_S
        try:
            delay_s = await self.run()
        except Exception:
            log.failure("A periodic task failed and will be retried", failure=Failure())
        self._is_running = False
        if self._is_woken:
            self.wake()
        elif delay_s is not None:
            self.wake(delay_s)
