"""Simulated disk latency and I/O threads.

A simulated thread is a series of scheduled steps, which stop when its process dies. The steps and
Deferreds of a dead process stay referenced, because garbage collection would run `finally` blocks
that a killed process never reaches.
"""

import random
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

import attrs
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from dynamo.errors import NotReady
from dynamo.kernel.storage.disk.preloader import Preloader
from dynamo.runtime.worker_threads import run_inline
from sim.world.memory_engine import SimEngine

WAKE_S = 0.0001
"""The maximum wake-up latency of a thread or the reactor."""

SLOW_ODDS = 0.01
"""The probability that an operation takes `SLOW_FACTOR` times as long."""
SLOW_FACTOR = 10


class Scheduler(Protocol):
    """The part of a reactor that the disk needs."""

    def seconds(self) -> float: ...

    def callLater(self, delay: float, call: Callable[..., Any], /, *args: Any) -> Any: ...


@attrs.define
class DiskLatencyModel:
    scheduler: Scheduler
    rng: random.Random

    latency_s: tuple[float, float]
    """The normal range of I/O latency, in seconds."""

    has_cold_cache: bool = False
    """True to simulate page cache misses, as in a store that is larger than memory."""

    slowdown: float = 1.0
    """A multiplier for all delays."""

    stalled: bool = False
    """True while the disk hangs."""

    def draw_io_delay(self) -> float:
        """Return a random I/O latency, in seconds."""
        low, high = self.latency_s
        latency = low + (high - low) * self.rng.random()
        return latency * SLOW_FACTOR if self.rng.random() < SLOW_ODDS else latency

    def draw_wake_delay(self) -> float:
        """Return a random wake-up latency, in seconds."""
        return WAKE_S * self.rng.random()


@attrs.define(eq=False, repr=False)
class DiskThreadScheduler:
    """The simulated threads of one node process, until it ends or dies."""

    latency: DiskLatencyModel
    _dead_references: list[Any]
    dead: bool = False
    _stalled_steps: list[Callable[[], None]] = attrs.field(factory=list, init=False)

    def call_later(self, delay: float, step: Callable[[], None]) -> None:
        """Run a step after `delay` seconds, or later if the disk is slow."""
        self.latency.scheduler.callLater(delay * self.latency.slowdown, self._run_step, step)

    def schedule_cached_read(self, step: Callable[[], object]) -> None:
        """Schedule a cached read, which takes the minimum latency even on a stalled disk."""
        delay = self.latency.latency_s[0] * self.latency.slowdown
        self.latency.scheduler.callLater(
            delay, lambda: self._dead_references.append(step) if self.dead else step()
        )

    def resume(self) -> None:
        """Run the steps that fell due while the disk was stalled, in their order."""
        steps, self._stalled_steps = self._stalled_steps, []
        for step in steps:
            self.latency.scheduler.callLater(0, self._run_step, step)

    def never_fire(self) -> Deferred[Any]:
        """Return a Deferred that never fires, for a caller in a dead process."""
        deferred: Deferred[Any] = Deferred()
        self._dead_references.append(deferred)
        return deferred

    def _run_step(self, step: Callable[[], None]) -> None:
        if self.dead:
            self._dead_references.append(step)
        elif self.latency.stalled:
            self._stalled_steps.append(step)
        else:
            step()


class SimPreloader(Preloader):
    """Simulated reader threads, used while the disk is slow. All their reads hit the cache."""

    def __init__(self, process: DiskThreadScheduler) -> None:
        # The host's real page faults must not affect a run.
        super().__init__(self._read, seconds=lambda: 0.0, count_faults=lambda: 0)
        self._process = process

    @property
    def is_needed(self) -> bool:
        return self._process.latency.slowdown > 1 or self._process.latency.stalled

    @property
    def has_recent_miss(self) -> bool:
        return self._process.latency.has_cold_cache

    def _read[T](self, call: Callable[[], T], /) -> Deferred[T]:
        if self._process.dead:
            return self._process.never_fire()
        deferred: Deferred[T] = Deferred()
        self._process.schedule_cached_read(lambda: run_inline(call).chainDeferred(deferred))
        return deferred


class SimCommitThread:
    """The simulated commit thread, with the interface of `WorkerThreads`.

    A commit becomes visible after its sync latency. The caller gets the result at the next reactor
    wake-up, when the following call may already be running.
    """

    def __init__(self, process: DiskThreadScheduler, engine: SimEngine) -> None:
        self._process = process
        self._latency = process.latency
        self._engine = engine
        self._calls: deque[tuple[Deferred[Any], Callable[[], Any]]] = deque()
        self._results: deque[tuple[Deferred[Any], Any]] = deque()
        self._working = False
        self._waking = False
        self._stopped: Deferred[None] | None = None
        self._sync_started_at = 0.0
        self._sync_ends_at = 0.0

    def run[T](self, call: Callable[[], T], /) -> Deferred[T]:
        """Queue a call. After `stop` the Deferred fails with `NotReady`.

        If the process is dead, the Deferred never fires.
        """
        if self._process.dead:
            return self._process.never_fire()
        if self._stopped is not None:
            return fail(NotReady("The writer thread has stopped."))
        deferred: Deferred[T] = Deferred()
        self._calls.append((deferred, call))
        if not self._working:
            self._working = True
            self._process.call_later(self._latency.draw_wake_delay(), self._run_calls)
        return deferred

    def stop(self) -> Deferred[None]:
        """Reject new calls. The Deferred fires when the queued ones have completed."""
        if self._stopped is None:
            self._stopped = Deferred()
            self._check_stopped()
        waiter: Deferred[None] = Deferred()
        self._stopped.addCallback(waiter.callback)
        return waiter

    def sync_progress(self) -> float:
        """Return how much of the current sync is done, from 0 to 1."""
        duration_s = self._sync_ends_at - self._sync_started_at
        elapsed_s = self._latency.scheduler.seconds() - self._sync_started_at
        return 1.0 if elapsed_s >= duration_s else elapsed_s / duration_s

    def _run_calls(self) -> None:
        """Run calls until one of them needs a sync."""
        while self._calls:
            deferred, call = self._calls.popleft()
            self._engine.hold_commit()
            result: Any
            try:
                result = call()
            except BaseException:
                result = Failure()
            if self._engine.pending_commit is not None:
                latency = self._latency.draw_io_delay()
                self._sync_started_at = self._latency.scheduler.seconds()
                self._sync_ends_at = self._sync_started_at + latency * self._latency.slowdown
                self._process.call_later(latency, partial(self._finish_sync, deferred, result))
                return
            self._finish_call(deferred, result)
        self._working = False

    def _finish_sync(self, deferred: Deferred[Any], result: Any) -> None:
        self._finish_call(deferred, result)
        self._run_calls()

    def _finish_call(self, deferred: Deferred[Any], result: Any) -> None:
        self._results.append((deferred, result))
        if not self._waking:
            self._waking = True
            self._process.call_later(self._latency.draw_wake_delay(), self._deliver_results)
        self._engine.publish_commit()

    def _deliver_results(self) -> None:
        self._waking = False
        while self._results and not self._process.dead:
            deferred, result = self._results.popleft()
            deferred.callback(result)  # A `Failure` goes to the errbacks.
        self._check_stopped()

    def _check_stopped(self) -> None:
        is_idle = not (self._working or self._waking)
        if is_idle and self._stopped is not None and not self._stopped.called:
            self._stopped.callback(None)
