"""Group commit: jobs that arrive during a commit share the next one, and its sync.

- Jobs are committed in submission order, and each caller gets its result once that is durable.
- Beyond `queue_max` waiting jobs, new ones fail with `Overloaded`. While the disk hangs, they fail
  with `StorageFault`.
- Cancelling a Deferred does not cancel its job, which may be on disk already. The job's `settle`
  callback still runs, so that in-memory state matches the disk.

See DeWitt et al., "Implementation techniques for main memory database systems" (1984), §5.2.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, TypeVar

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from dynamo.errors import NotReady, Overloaded, StorageFault
from dynamo.kernel.storage.disk.engine import Engine, Job
from dynamo.kernel.storage.disk.health import SILENT
from dynamo.runtime.worker_threads import Run

GATHER_EACH_S = 0.0002
"""Commit delay per write in the previous commit, to build larger batches. A single writer is not
delayed."""

GATHER_MAX_S = 0.005

T = TypeVar("T")

Settle = Callable[[Any], Any]
"""A callback that maps a committed job's result to the value that its caller receives."""

Answer = tuple[Deferred[Any], Settle | None]


class GroupCommitter:
    """The single writer of an `Engine`.

    `run` is a single-threaded executor. `on_commit` receives the job count of each commit. With
    `call_soon`, an idle committer first waits for the end of the reactor iteration. With
    `call_later`, it pauses briefly after a commit of several writes, since more are likely.
    """

    def __init__(
        self,
        engine: Engine,
        run: Run,
        *,
        jobs_max: int = 1024,
        queue_max: int = 20000,
        on_commit: Callable[[int], object] | None = None,
        call_soon: Callable[[Callable[[], None]], object] | None = None,
        call_later: Callable[[float, Callable[[], None]], object] | None = None,
        is_hanging: Callable[[], bool] = lambda: False,
    ) -> None:
        self._engine = engine
        self._is_hanging = is_hanging
        self._run = run
        self._jobs_max = jobs_max
        self._queue_max = queue_max
        self._on_commit = on_commit
        self._call_soon = call_soon
        self._call_later = call_later
        self.commits = 0
        self.last_job: Job | None = None
        """A job appended to every commit. Its result is discarded."""
        self._gathering = False
        self._queue: deque[tuple[Job, Answer, int]] = deque()
        self._outcomes: deque[tuple[Answer, Any]] = deque()
        self._soon = False
        self._pumping = False
        self._committing = False
        self._delivering = False
        self._closing = False
        self._closed = False
        self._close_waiters: list[Deferred[None]] = []

    def __len__(self) -> int:
        """Return the number of jobs that wait for the next commit."""
        return len(self._queue)

    @property
    def is_closing(self) -> bool:
        return self._closing

    @property
    def is_idle(self) -> bool:
        """True if no job is queued, running or awaiting delivery of its result."""
        return not (self._queue or self._committing or self._outcomes)

    @property
    def is_overflowing(self) -> bool:
        """True if more jobs wait than one commit can take."""
        return len(self._queue) > self._jobs_max

    def submit(self, job: Job, settle: Settle | None = None, writes: int = 1) -> Deferred[Any]:
        """Queue a job. The Deferred fires with its result or exception after the commit.

        `settle` receives the result first, in job order, even after cancellation, and must not
        raise. `writes` is the number of client writes in the job.
        """
        if self._closing:
            return fail(NotReady("This node is stopping."))
        if len(self._queue) >= self._queue_max:
            return fail(Overloaded("commit queue"))
        if self._committing and self._is_hanging():
            return fail(StorageFault(SILENT))
        answer: Deferred[Any] = Deferred()
        self._queue.append((job, (answer, settle), writes))
        if self._call_soon is None:
            self._pump()
        elif not (self._soon or self._busy()):
            self._soon = True
            self._call_soon(self._pump)
        return answer

    def between_commits(self, call: Callable[[], T]) -> Deferred[T]:
        """Run a blocking call on the commit thread, outside any transaction."""
        return self._run(call)

    def close(self) -> Deferred[None]:
        """Reject new jobs, commit the queued ones, and close the engine."""
        waiter: Deferred[None] = Deferred()
        self._close_waiters.append(waiter)
        if self._closed:
            self._tell_closed(None)
        elif not self._closing:
            self._closing = True
            self._pump()
        return waiter

    def _busy(self) -> bool:
        """Return True if the next commit cannot start now. `_pump` is then called again later."""
        return self._pumping or self._committing or self._delivering or self._gathering

    def _pump(self) -> None:
        """Start the next commit, if possible."""
        self._soon = False
        if not (self._queue or self._closing) or self._busy():
            return
        self._pumping = True
        while self._queue and not self._committing:
            self._begin()
        self._pumping = False
        if self._closing and not self._committing and not self._closed:
            self._closed = True
            self._run(self._engine.close).addBoth(self._tell_closed)

    def _begin(self) -> None:
        self._committing = True
        jobs: list[Job] = []
        answers, writes = [], 0
        while self._queue and len(jobs) < self._jobs_max:
            job, answer, its_writes = self._queue.popleft()
            jobs.append(job)
            answers.append(answer)
            writes += its_writes
        if self.last_job is not None:
            jobs.append(self.last_job)
        ends = (answers, writes)
        self._run(lambda: self._engine.commit(jobs)).addCallbacks(
            self._committed, self._failed, callbackArgs=ends, errbackArgs=ends
        )

    def _committed(self, outcomes: list[Any], answers: list[Answer], writes: int) -> None:
        self._committing = False
        self.commits += 1
        self._outcomes.extend(zip(answers, outcomes, strict=False))
        if writes > 1 and self._call_later is not None and not self._closing:
            self._gathering = True
            wait = min(GATHER_EACH_S * writes, GATHER_MAX_S)
            self._call_later(wait, self._gathered)
        # Start the next commit before delivering results, to keep the disk busy.
        self._pump()
        self._deliver()
        if self._on_commit is not None:
            self._on_commit(len(answers))

    def _gathered(self) -> None:
        self._gathering = False
        self._pump()

    def _failed(self, failure: Failure, answers: list[Answer], writes: int) -> None:
        self._committed([failure.value] * len(answers), answers, writes)

    def _deliver(self) -> None:
        """Deliver job results. Jobs that the callbacks submit share the next commit."""
        if self._delivering:
            return
        self._delivering = True
        while self._outcomes:
            (answer, settle), outcome = self._outcomes.popleft()
            if isinstance(outcome, BaseException):
                answer.errback(Failure(outcome))
            else:
                answer.callback(outcome if settle is None else settle(outcome))
        self._delivering = False
        self._pump()

    def _tell_closed(self, result: Any) -> None:
        waiters, self._close_waiters = self._close_waiters, []
        for waiter in waiters:
            waiter.callback(result)
