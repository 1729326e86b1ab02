"""Group commit, run step by step without threads or a clock."""

from collections.abc import Callable, Sequence
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from dynamo.errors import NoSuchFile, NotReady, Overloaded, StorageFault
from dynamo.kernel.storage.disk.engine import Job, Transaction
from dynamo.kernel.storage.disk.group_commit import (
    GATHER_MAX_S,
    GATHER_PER_WRITE_S,
    GroupCommitter,
)
from dynamo.runtime.worker_threads import run_inline
from sim.world.memory_engine import MemoryEngine
from tests.support.disk import Steps


class CountingEngine(MemoryEngine):
    """An engine that notes the size of each commit, and fails if the test says so."""

    def __init__(self) -> None:
        super().__init__()
        self.batches: list[int] = []
        self.breaks: Exception | None = None
        self.closed = False

    def commit(self, jobs: Sequence[Job]) -> list[Any]:
        self.batches.append(len(jobs))
        if self.breaks is not None:
            raise self.breaks
        return super().commit(jobs)

    def close(self) -> None:
        super().close()
        self.closed = True


class Bench:
    """A committer on a counting engine.

    `heard` holds the answers in the order in which they came.
    """

    def __init__(self, **options: Any) -> None:
        self.engine = CountingEngine()
        self.steps = Steps()
        self.committed: list[int] = []
        self.heard: list[Any] = []
        self.committer = GroupCommitter(
            self.engine, self.steps, on_commit=self.committed.append, **options
        )

    def submit(self, number: int, writes: int = 1) -> Deferred[Any]:
        def job(t: Any) -> int:
            t.put("records", b"%06d" % number, b"")
            return number

        return self.committer.submit(job, writes=writes).addBoth(self.hear)

    def hear(self, outcome: Any) -> Any:
        self.heard.append(outcome.value if isinstance(outcome, Failure) else outcome)

    def keys(self) -> list[int]:
        return [int(key) for key, _ in self.engine.view().scan("records", b"")]


def test_jobs_submitted_during_a_commit_share_the_next_one() -> None:
    """Only one commit runs at a time."""
    bench = Bench()
    for number in range(10):
        bench.submit(number)
    assert len(bench.steps.waiting) == 1
    assert bench.heard == []

    bench.steps.step()
    assert bench.heard == [0]
    bench.steps.step()

    assert bench.heard == list(range(10))
    assert bench.engine.batches == bench.committed == [1, 9]
    assert bench.steps.waiting == []


def test_call_soon_batches_the_jobs_of_one_reactor_iteration() -> None:
    """They share the first commit, and `call_soon` is called only once."""
    turn: list[Callable[[], None]] = []
    bench = Bench(call_soon=turn.append)
    for number in range(5):
        bench.submit(number)
    assert bench.steps.waiting == []
    assert len(turn) == 1

    turn.pop()()
    bench.submit(5)
    bench.steps.step()
    bench.steps.step()

    assert bench.engine.batches == [5, 1]
    assert bench.heard == list(range(6))
    assert turn == []


def test_a_commit_is_no_larger_than_jobs_max() -> None:
    """The jobs of a long queue are committed in order."""
    bench = Bench(jobs_max=4)
    for number in range(10):
        bench.submit(number)
    while bench.steps.waiting:
        bench.steps.step()
    assert bench.engine.batches == [1, 4, 4, 1]
    assert bench.heard == list(range(10))


def test_the_queue_overflows_when_more_waits_than_one_commit_takes() -> None:
    """Jobs that are being committed do not count."""
    bench = Bench(jobs_max=3)
    for number in range(4):
        bench.submit(number)
    assert not bench.committer.is_overflowing
    bench.submit(4)
    assert bench.committer.is_overflowing
    bench.steps.step()
    assert not bench.committer.is_overflowing


def test_a_full_queue_rejects_immediately() -> None:
    """The jobs that already wait are not affected. There is room again when a batch has
    left the queue."""
    bench = Bench(queue_max=3)
    for number in range(6):
        bench.submit(number)
    assert [type(answer) for answer in bench.heard] == [Overloaded, Overloaded]
    assert bench.heard[0].queue == "commit queue"

    bench.steps.step()
    bench.submit(6)
    bench.steps.step()
    bench.steps.step()

    assert bench.heard[2:] == [0, 1, 2, 3, 6]
    assert bench.keys() == [0, 1, 2, 3, 6]


def test_each_submitter_gets_the_result_of_its_own_job() -> None:
    """A job that raises an exception fails alone."""
    bench = Bench()
    refusal = NoSuchFile("b", "k")

    def refuse(t: Any) -> None:
        raise refusal

    bench.submit(1)
    bench.committer.submit(refuse).addBoth(bench.hear)
    bench.submit(2)
    bench.steps.step()
    bench.steps.step()
    assert bench.heard == [1, refusal, 2]


def test_a_failed_commit_does_not_affect_the_next_one() -> None:
    """All jobs of the failed commit get its error."""
    bench = Bench()
    bench.engine.breaks = StorageFault("gone")
    for number in range(3):
        bench.submit(number)
    bench.steps.step()
    bench.engine.breaks = None
    bench.steps.step()
    assert [type(answer) for answer in bench.heard] == [StorageFault, int, int]


def test_cancelling_a_submission_does_not_affect_the_others() -> None:
    """The cancelled job is still committed."""
    bench = Bench()
    first, second, third = (bench.submit(number) for number in range(3))
    first.cancel()
    second.cancel()
    bench.steps.step()
    bench.steps.step()
    assert [type(answer) for answer in bench.heard] == [CancelledError, CancelledError, int]
    assert bench.keys() == [0, 1, 2]
    assert third.called


def test_settle_is_called_for_every_committed_job() -> None:
    """It is called in the order of the jobs, before the submitter gets its answer, and even if the
    submitter has cancelled. It is not called for a job that failed."""
    bench = Bench()
    heard: list[str] = []

    def settle(result: str) -> str:
        heard.append(result)
        return result.upper()

    def fails(txn: Transaction) -> None:
        raise StorageFault("no")

    given_up = bench.committer.submit(lambda txn: "first", settle)
    failed = bench.committer.submit(fails, settle)
    told = bench.committer.submit(lambda txn: "third", settle)
    for answer in (given_up, failed):
        answer.addErrback(lambda _: None)
    given_up.cancel()
    told.addCallback(heard.append)
    bench.steps.step()
    bench.steps.step()
    assert heard == ["first", "third", "THIRD"]


def test_the_last_job_runs_at_the_end_of_every_commit() -> None:
    """It sees what the other jobs of its commit have written."""
    bench = Bench()
    seen: list[int] = []
    bench.committer.last_job = lambda txn: seen.append(sum(1 for _ in txn.scan("records", b"")))
    for number in range(3):
        bench.submit(number)
    bench.steps.step()
    bench.steps.step()
    assert seen == [1, 3]
    assert len(bench.heard) == 3


def test_the_next_commit_starts_before_the_responses_go_out() -> None:
    """So the disk works while the answers are handled."""
    bench = Bench()
    begun: list[int] = []
    bench.submit(0).addCallback(lambda _: begun.append(len(bench.steps.waiting)))
    bench.submit(1)
    bench.steps.step()
    assert begun == [1]
    bench.steps.step()


def test_jobs_submitted_by_responses_share_one_commit() -> None:
    bench = Bench()
    for number in range(4):
        bench.submit(number).addCallback(lambda _, later: bench.submit(later), 10 + number)
    while bench.steps.waiting:
        bench.steps.step()
    assert bench.engine.batches == [1, 3, 1, 3]
    assert bench.heard == [0, 1, 2, 3, 10, 11, 12, 13]


def test_a_synchronous_run_does_not_recurse() -> None:
    """A long chain of submissions does not use up the stack."""
    turn: list[Callable[[], None]] = []
    committer = GroupCommitter(MemoryEngine(), run_inline, call_soon=turn.append)
    done: list[int] = []

    def go_on(number: int) -> None:
        done.append(number)
        if number < 3000:
            committer.submit(lambda t: number + 1).addCallback(go_on)

    committer.submit(lambda t: 0).addCallback(go_on)
    turn.pop()()
    assert done == list(range(3001))


def test_close_first_commits_the_queued_jobs() -> None:
    """It refuses new jobs, closes the engine after the last commit, and then answers all
    who called it."""
    bench = Bench()
    for number in range(3):
        bench.submit(number)
    closes = [bench.committer.close(), bench.committer.close()]
    bench.submit(3)
    assert isinstance(bench.heard.pop(), NotReady)

    bench.steps.step()
    bench.steps.step()
    assert bench.heard == [0, 1, 2]
    assert not any(close.called for close in closes)
    bench.steps.step()

    assert bench.engine.closed
    assert all(close.called for close in [*closes, bench.committer.close()])


def test_close_does_not_wait_for_more_jobs() -> None:
    """It also commits the jobs that `call_soon` was still gathering."""
    turn: list[Callable[[], None]] = []
    bench = Bench(call_soon=turn.append)
    bench.submit(0)
    closed = bench.committer.close()
    bench.steps.step()
    bench.steps.step()
    assert closed.called
    assert bench.heard == [0]
    turn.pop()()
    assert bench.steps.waiting == []


def test_jobs_fail_if_the_worker_threads_has_stopped() -> None:
    """Otherwise the submitters would wait for ever."""

    def refuse(call: Callable[[], Any], /) -> Deferred[Any]:
        return fail(NotReady("The writer thread has stopped."))

    committer = GroupCommitter(MemoryEngine(), refuse)
    heard: list[Any] = []
    committer.submit(lambda t: None).addErrback(lambda f: heard.append(f.type))
    assert heard == [NotReady]


@pytest.mark.parametrize("count", [1, 7, 40])
def test_on_commit_counts_every_job(count: int) -> None:
    bench = Bench(jobs_max=8)
    for number in range(count):
        bench.submit(number)
    while bench.steps.waiting:
        bench.steps.step()
    assert sum(bench.committed) == count


def crowd(**options: Any) -> tuple[Bench, Clock]:
    """Return a bench whose first commit had three jobs and has just ended."""
    clock = Clock()
    bench = Bench(call_soon=lambda f: clock.callLater(0, f), call_later=clock.callLater, **options)
    for number in range(3):
        bench.submit(number)
    clock.advance(0)
    bench.steps.step()
    assert bench.engine.batches == [3]
    return bench, clock


def test_after_a_large_commit_the_next_one_waits_for_more_jobs() -> None:
    """It waits a moment for each write of the last commit, so that the writes that follow
    share it."""
    bench, clock = crowd()
    bench.submit(7)
    clock.advance(GATHER_PER_WRITE_S)
    bench.submit(8)
    assert not bench.steps.waiting
    clock.advance(3 * GATHER_PER_WRITE_S)
    bench.steps.step()
    assert bench.engine.batches == [3, 2]


def test_a_job_with_many_writes_makes_the_next_commit_wait_longer() -> None:
    """A batch from a peer is a single job, but as much load as its writes one by one."""
    clock = Clock()
    bench = Bench(call_soon=lambda f: clock.callLater(0, f), call_later=clock.callLater)
    bench.submit(1, writes=4)
    clock.advance(0)
    bench.steps.step()
    bench.submit(2)
    clock.advance(3.9 * GATHER_PER_WRITE_S)
    assert not bench.steps.waiting
    clock.advance(0.2 * GATHER_PER_WRITE_S)
    assert len(bench.steps.waiting) == 1


def test_the_wait_for_more_jobs_is_limited() -> None:
    clock = Clock()
    bench = Bench(call_soon=lambda f: clock.callLater(0, f), call_later=clock.callLater)
    for number in range(1000):
        bench.submit(number)
    clock.advance(0)
    bench.steps.step()
    bench.submit(1000)
    clock.advance(GATHER_MAX_S)
    assert len(bench.steps.waiting) == 1


def test_a_single_writer_does_not_wait_for_others() -> None:
    """After a commit of one job the next commit starts at once."""
    clock = Clock()
    bench = Bench(call_soon=lambda f: clock.callLater(0, f), call_later=clock.callLater)
    bench.submit(1)
    clock.advance(0)
    bench.submit(2)
    bench.steps.step()
    assert len(bench.steps.waiting) == 1


def test_close_commits_jobs_that_wait_for_others() -> None:
    bench, clock = crowd()
    bench.submit(9)
    closed: list[None] = []
    bench.committer.close().addCallback(closed.append)
    clock.advance(GATHER_MAX_S)
    bench.steps.step()
    assert (bench.engine.batches, closed) == ([3, 1], [])
    bench.steps.step()
    assert (bench.engine.closed, closed) == (True, [None])


def test_a_failing_settle_callback_stops_no_other_job():
    committer = GroupCommitter(MemoryEngine(), run_inline)
    results = []
    for divisor in (0, 1):
        job = committer.submit(lambda _, n=divisor: n, lambda n: 1 // n)
        job.addErrback(lambda failure: failure.type).addCallback(results.append)
    assert results == [ZeroDivisionError, 1]
