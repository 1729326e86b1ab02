"""The writer thread, with a reactor that is only a queue."""

import threading
from collections.abc import Callable, Iterator
from functools import partial
from queue import SimpleQueue
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from dynamo.errors import NotReady
from dynamo.runtime.worker_threads import WorkerThreads, run_inline

PATIENCE_S = 120


class QueueReactor:
    """A reactor that keeps the calls of other threads until the test runs them."""

    def __init__(self) -> None:
        self.calls: SimpleQueue[tuple[Callable[..., Any], tuple[Any, ...]]] = SimpleQueue()
        self.wakes = 0

    def callFromThread(self, call: Callable[..., Any], /, *args: Any) -> None:
        self.wakes += 1
        self.calls.put((call, args))

    def run_until(self, deferred: Deferred[Any]) -> Any:
        """Run the calls of other threads until the Deferred fires, and return its result."""
        outcome: list[Any] = []
        deferred.addBoth(outcome.append)
        while not outcome:
            call, args = self.calls.get(timeout=PATIENCE_S)
            call(*args)
        return outcome[0]


@pytest.fixture
def reactor() -> QueueReactor:
    return QueueReactor()


@pytest.fixture
def writer(reactor: QueueReactor) -> Iterator[WorkerThreads]:
    made = WorkerThreads(reactor, "writer")
    yield made
    reactor.run_until(made.stop())


def test_calls_run_in_order_in_one_other_thread(
    reactor: QueueReactor, writer: WorkerThreads
) -> None:
    order: list[int] = []
    threads: set[int] = set()

    def call(number: int) -> int:
        order.append(number)
        threads.add(threading.get_ident())
        return number

    answers = [writer.run(partial(call, number)) for number in range(100)]
    assert [reactor.run_until(answer) for answer in answers] == list(range(100))
    assert order == list(range(100))
    assert len(threads) == 1
    assert threading.get_ident() not in threads


def test_results_arrive_in_the_reactors_thread(
    reactor: QueueReactor, writer: WorkerThreads
) -> None:
    """The Deferred does not fire when the call has ended, but when the reactor gets to it."""
    ended = threading.Event()
    where: list[int] = []
    answer = writer.run(ended.set)
    answer.addCallback(lambda _: where.append(threading.get_ident()))
    assert ended.wait(PATIENCE_S)
    assert not where
    reactor.run_until(answer)
    assert where == [threading.get_ident()]


def test_a_call_that_raises_fails_only_its_own_result(
    reactor: QueueReactor, writer: WorkerThreads
) -> None:
    """Even `SystemExit` does not end the thread."""

    def exit_call() -> None:
        raise SystemExit(3)

    first = writer.run(lambda: 1 // 0)
    second = writer.run(exit_call)
    third = writer.run(lambda: "alive")
    assert reactor.run_until(first).check(ZeroDivisionError)
    assert reactor.run_until(second).check(SystemExit)
    assert reactor.run_until(third) == "alive"


def test_cancelling_a_call_does_not_disturb_the_thread(
    reactor: QueueReactor, writer: WorkerThreads
) -> None:
    """The call still runs, but its result is dropped."""
    gate = threading.Event()
    ran: list[str] = []
    blocked = writer.run(lambda: gate.wait(PATIENCE_S))
    returns = writer.run(lambda: ran.append("returned"))
    raises = writer.run(lambda: ran.append("raised") or 1 // 0)
    for answer in (returns, raises):
        answer.cancel()
        assert reactor.run_until(answer).check(CancelledError)
    gate.set()
    assert reactor.run_until(blocked) is True
    assert reactor.run_until(writer.run(lambda: "alive")) == "alive"
    assert ran == ["returned", "raised"]


def test_one_wake_up_of_the_reactor_delivers_many_results(
    reactor: QueueReactor, writer: WorkerThreads
) -> None:
    answers = [writer.run(lambda: None) for _ in range(50)]
    last = threading.Event()
    answers.append(writer.run(last.set))
    assert last.wait(PATIENCE_S)
    for answer in answers:
        reactor.run_until(answer)
    # The last call may have ended between the wake-up and its delivery.
    assert reactor.wakes <= 2


def test_stop_waits_for_all_earlier_calls(reactor: QueueReactor) -> None:
    """The thread has ended by then, and later calls fail."""
    writer = WorkerThreads(reactor)
    done: list[int] = []
    answers = [writer.run(partial(done.append, number)) for number in range(20)]
    assert reactor.run_until(writer.stop()) is None
    assert done == list(range(20))
    assert all(answer.called for answer in answers)
    assert not [thread for thread in threading.enumerate() if thread.name == "writer"]
    late = reactor.run_until(writer.run(lambda: None))
    assert isinstance(late, Failure)
    assert late.check(NotReady)
    assert reactor.run_until(writer.stop()) is None


def test_the_thread_starts_with_the_first_call(reactor: QueueReactor) -> None:
    """So a process can still fork after it has made a writer."""
    before = set(threading.enumerate())
    writer = WorkerThreads(reactor)
    assert set(threading.enumerate()) <= before  # Threads of earlier tests may end meanwhile.
    assert reactor.run_until(writer.stop()) is None


def test_run_here_returns_results_and_failures_at_once() -> None:
    heard: list[Any] = []
    run_inline(lambda: 1).addCallback(heard.append)
    run_inline(lambda: 1 // 0).addErrback(lambda f: heard.append(f.type))
    assert heard == [1, ZeroDivisionError]
