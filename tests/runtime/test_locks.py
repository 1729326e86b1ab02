"""Locks and semaphores with long queues."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from dynamo.runtime.locks import Lock, Semaphore

WAITERS = 3000


@pytest.mark.parametrize("tokens", [1, 4])
def test_waiters_that_finish_at_once_are_served_in_order(tokens: int) -> None:
    semaphore = Semaphore(tokens)
    gates = [Deferred() for _ in range(tokens)]
    served = []

    async def serve(number: int) -> None:
        async with semaphore:
            served.append(number)
            if number < tokens:
                await gates[number]

    for number in range(WAITERS):
        Deferred.fromCoroutine(serve(number))
    assert served == list(range(tokens))
    for gate in gates:
        gate.callback(None)
    assert served == list(range(WAITERS))
    assert semaphore.tokens == tokens


def test_waiters_that_fail_at_once_each_get_their_own_error() -> None:
    lock = Lock()
    lock.acquire()
    failures = []
    for _ in range(WAITERS):
        lock.run(int, "no number").addErrback(failures.append)
    lock.release()
    assert [failure.type for failure in failures] == [ValueError] * WAITERS
    assert not lock.locked


def test_the_handover_skips_a_cancelled_waiter_and_stops_at_the_next_holder() -> None:
    lock = Lock()
    lock.acquire()
    lock.run(int).addCallback(lambda _: cancelled.cancel())
    failures = []
    cancelled = lock.acquire().addErrback(failures.append)
    holder = lock.acquire()
    waiter = lock.acquire()
    lock.release()
    assert [failure.type for failure in failures] == [CancelledError]
    assert holder.called
    assert lock.locked
    assert not waiter.called
