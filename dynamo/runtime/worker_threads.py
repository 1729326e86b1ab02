"""A thread pool for blocking calls, with results delivered in the reactor thread.

- A single-threaded pool runs calls strictly in order; the store's writer relies on this.
- A failed or cancelled call does not affect the others.
- Threads start lazily, so the process may still fork after creating the pool.
- Threads are not daemons, so interpreter exit does not interrupt a call.

Unlike with `twisted._threads.Team`, results that complete together share one reactor wake-up.
"""

import threading
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, Protocol

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure

from dynamo.errors import NotReady
from dynamo.runtime.blocked_threads import IoWaits, read_io_wait
from dynamo.runtime.stalls import timed

LARGE_BYTES = 256 * 1024
"""Minimum buffer size for which hashing is offloaded to a thread. The handoff costs about as much
CPU as hashing a smaller buffer."""


class Executor(Protocol):
    """An executor: runs a blocking call and returns a Deferred with its result."""

    def __call__[T](self, call: Callable[[], T], /) -> Deferred[T]: ...


def run_inline[T](call: Callable[[], T], /) -> Deferred[T]:
    """Run the call synchronously. This is the executor for tests and the simulator."""
    try:
        return succeed(call())
    except Exception:
        return fail(Failure())


class WorkerThreads:
    """A pool of up to `count` threads with a shared queue."""

    def __init__(self, reactor: IReactorFromThreads, name: str = "writer", count: int = 1) -> None:
        self._reactor = reactor
        self._name = name
        self._count = count
        self._threads: list[threading.Thread] = []
        self._pending_count = 0
        """The number of calls whose results were not delivered yet."""
        self._calls: SimpleQueue[tuple[Deferred[Any], Callable[[], Any]] | None] = SimpleQueue()
        self._results: deque[tuple[Deferred[Any], Any]] = deque()
        self._running_calls: dict[int, int] = {}
        """The serial number of the call that each busy thread is in, by its native id."""
        self._is_delivery_scheduled = False
        self._stopped: Deferred[None] | None = None

    def run[T](self, call: Callable[[], T], /) -> Deferred[T]:
        """Queue a call. After `stop` the Deferred fails with `NotReady`."""
        if self._stopped is not None:
            return fail(NotReady(f"The {self._name} thread has stopped."))
        if len(self._threads) <= self._pending_count and len(self._threads) < self._count:
            thread = threading.Thread(target=self._run_calls, name=self._name, daemon=False)
            self._threads.append(thread)
            thread.start()
        self._pending_count += 1
        deferred: Deferred[T] = Deferred()
        self._calls.put((deferred, call))
        return deferred

    def stop(self) -> Deferred[None]:
        """Reject new calls. The Deferred fires once the queue is drained and all threads exit."""
        if self._stopped is None:
            self._stopped = Deferred()
            for _ in self._threads:
                self._calls.put(None)
            if not self._threads:
                self._stopped.callback(None)
        waiter: Deferred[None] = Deferred()
        self._stopped.chainDeferred(waiter)
        return waiter

    def read_io_waits(self) -> IoWaits:
        """Return the running calls that are waiting for I/O."""
        return {
            (thread_id, call_number): wakeups
            for thread_id, call_number in self._running_calls.copy().items()
            if (wakeups := read_io_wait(thread_id)) is not None
        }

    def _run_calls(self) -> None:
        """Run the queued calls. This is the body of each thread."""
        thread_id = threading.get_native_id()
        call_number = 0
        while (job := self._calls.get()) is not None:
            deferred, call = job
            result: Any
            call_number += 1
            self._running_calls[thread_id] = call_number
            try:
                result = call()
            except BaseException:
                result = Failure()
            del self._running_calls[thread_id]
            self._results.append((deferred, result))
            # Do not retain the call's data while the thread is idle.
            del job, deferred, call, result
            # `_deliver` clears the flag before it reads `_results`, so it cannot miss this result.
            if not self._is_delivery_scheduled:
                self._is_delivery_scheduled = True
                self._reactor.callFromThread(self._deliver)
        self._reactor.callFromThread(self._join_thread, threading.current_thread())

    @timed
    def _deliver(self) -> None:
        self._is_delivery_scheduled = False
        while self._results:
            deferred, result = self._results.popleft()
            self._pending_count -= 1
            deferred.callback(result)  # A `Failure` goes to the errbacks.

    def _join_thread(self, thread: threading.Thread) -> None:
        self._deliver()
        assert self._stopped is not None
        thread.join()
        self._threads.remove(thread)
        if not self._threads:
            self._stopped.callback(None)
