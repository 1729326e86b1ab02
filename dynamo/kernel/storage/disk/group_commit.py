"""Group commit: jobs that arrive during a commit share the next one, and its sync.

- Jobs are committed in submission order, and each caller gets its result once that is durable.
- New jobs fail with `Overloaded` beyond `queue_max` waiting ones, or while a commit hangs. If the
  disk causes the hang, they fail with `StorageFault`.
- Cancelling a Deferred does not cancel its job, which may be on disk already. The job's `settle`
  callback still runs, so that in-memory state matches the disk.

See DeWitt et al., "Implementation techniques for main memory database systems" (1984), §5.2.
"""

from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from dynamo.errors import NotReady, Overloaded, StorageFault
from dynamo.kernel.storage.disk.engine import Engine, Job
from dynamo.kernel.storage.disk.health import UNRESPONSIVE_MESSAGE
from dynamo.runtime.worker_threads import Executor

GATHER_PER_WRITE_S = 0.0002
"""Commit delay per write in the previous commit, to build larger batches. A single writer is not
delayed."""

GATHER_MAX_S = 0.005
QUEUE_MAX = 20_000


Settle = Callable[[Any], Any]
"""A callback that maps a committed job's result to the value that its caller receives."""

QueuedJob = tuple[Job, Deferred[Any], Settle | None, int]
"""A job, its caller's Deferred, its `settle` callback, and its number of client writes."""


class CommitState(Enum):
    IDLE = auto()  # The next job leads to SCHEDULED.
    SCHEDULED = auto()  # COMMITTING follows at the end of this reactor iteration.
    COMMITTING = auto()  # A commit runs or delivers its results. The last leads to IDLE or CLOSED.
    GATHERING = auto()  # A pause between two commits.
    CLOSED = auto()


@attrs.define(eq=False, repr=False, slots=False)
class GroupCommitter:
    """The single writer of an `Engine`.

    `run` is a single-threaded executor. `on_commit` receives the job count of each commit. With
    `call_soon`, an idle committer first waits for the end of the reactor iteration. With
    `call_later`, it pauses briefly after a commit of several writes, since more are likely.
    """

    _engine: Engine
    _run: Executor
    _jobs_max: int = 1024
    _queue_max: int = QUEUE_MAX
    _on_commit: Callable[[int], object] = lambda jobs: None
    _call_soon: Callable[[Callable[[], None]], object] = lambda start: start()
    _call_later: Callable[[float, Callable[[], None]], object] | None = None
    _is_hanging: Callable[[], bool] = lambda: False
    _check_disk_blocked: Callable[[], bool] = lambda: True
    commits: int = attrs.field(default=0, init=False)
    last_job: Job | None = attrs.field(default=None, init=False)
    """A job appended to every commit. Its result is discarded."""

    _state: CommitState = attrs.field(default=CommitState.IDLE, init=False)
    queue: deque[QueuedJob] = attrs.field(factory=deque, init=False)
    _closed: Deferred[None] | None = attrs.field(default=None, init=False)

    @property
    def is_closing(self) -> bool:
        return self._closed is not None

    @property
    def is_idle(self) -> bool:
        """True if no job is queued, running or awaiting delivery of its result."""
        return not self.queue and self._state is not CommitState.COMMITTING

    @property
    def is_overflowing(self) -> bool:
        """True if more jobs wait than one commit can take."""
        return len(self.queue) > self._jobs_max

    def submit(self, job: Job, settle: Settle | None = None, writes: int = 1) -> Deferred[Any]:
        """Queue a job. The Deferred fires with its result or exception after the commit.

        `settle` receives the result first, in job order, even after cancellation, and must not
        raise. `writes` is the number of client writes in the job.
        """
        if self._closed is not None:
            return fail(NotReady("This node is stopping."))
        if len(self.queue) >= self._queue_max:
            return fail(Overloaded("commit queue"))
        if self._state is CommitState.COMMITTING and self._is_hanging():
            if self._check_disk_blocked():
                return fail(StorageFault(UNRESPONSIVE_MESSAGE))
            return fail(Overloaded("commit queue"))
        deferred: Deferred[Any] = Deferred()
        self.queue.append((job, deferred, settle, writes))
        if self._state is CommitState.IDLE:
            self._state = CommitState.SCHEDULED
            self._call_soon(self._start)
        return deferred

    def replace_executor(self, run: Executor) -> Executor:
        """Run later commits with `run`, and return the executor that ran them so far."""
        previous, self._run = self._run, run
        return previous

    def between_commits[T](self, call: Callable[[], T]) -> Deferred[T]:
        """Run a blocking call on the commit thread, outside any transaction."""
        return self._run(call)

    def close(self) -> Deferred[None]:
        """Reject new jobs, commit the queued ones, and close the engine."""
        if self._closed is None:
            self._closed = Deferred()
            self._start()
        waiter: Deferred[None] = Deferred()
        self._closed.chainDeferred(waiter)
        return waiter

    def _start(self) -> None:
        if self._state in (CommitState.IDLE, CommitState.SCHEDULED):
            Deferred.fromCoroutine(self._commit_queued())

    async def _commit_queued(self) -> None:
        running_commit = None
        while running_commit or self.queue:
            batch, commit = running_commit or self._begin_commit()
            outcomes = await commit
            self.commits += 1
            pause = self._begin_pause(sum([writes for _, _, _, writes in batch]))
            # Start the next commit before delivering results, to keep the disk busy.
            running_commit = self._begin_commit() if self.queue and pause is None else None
            _deliver_outcomes(batch, outcomes)
            self._on_commit(len(batch))
            if pause is not None:
                self._state = CommitState.GATHERING
                await pause
        self._state = CommitState.IDLE
        if self._closed is not None:
            self._state = CommitState.CLOSED
            self._run(self._engine.close).chainDeferred(self._closed)

    def _begin_commit(self) -> tuple[list[QueuedJob], Deferred[list[Any]]]:
        self._state = CommitState.COMMITTING
        batch = [self.queue.popleft() for _ in range(min(len(self.queue), self._jobs_max))]
        jobs = [job for job, _, _, _ in batch]
        if self.last_job is not None:
            jobs.append(self.last_job)
        commit = self._run(lambda: self._engine.commit(jobs))
        return batch, commit.addErrback(lambda failure: [failure.value] * len(jobs))

    def _begin_pause(self, writes: int) -> Deferred[None] | None:
        if writes < 2 or self._call_later is None or self.is_closing:
            return None
        pause: Deferred[None] = Deferred()
        self._call_later(
            min(GATHER_PER_WRITE_S * writes, GATHER_MAX_S), partial(pause.callback, None)
        )
        return pause


def _deliver_outcomes(batch: list[QueuedJob], outcomes: list[Any]) -> None:
    for (_, deferred, settle, _), outcome in zip(batch, outcomes, strict=False):
        if isinstance(outcome, BaseException):
            deferred.errback(Failure(outcome))
            continue
        try:
            result = outcome if settle is None else settle(outcome)
        except Exception:  # A bug in one callback must not stop all later commits.
            result = Failure()
        deferred.callback(result)
