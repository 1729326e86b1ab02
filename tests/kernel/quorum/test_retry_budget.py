"""Blocked requests share a retry rate."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from dynamo.kernel.quorum.retry_budget import INTERVAL_MIN_S, RetryBudget
from sim.world.schedule import VirtualTimeScheduler


@pytest.mark.parametrize(("blocked", "per_second"), [(1, 10), (20, 200), (100, 200), (400, 400)])
def test_the_interval_grows_with_the_number_of_blocked_requests(blocked, per_second):
    clock = VirtualTimeScheduler()
    budget = RetryBudget(clock)
    attempts = []

    async def retry():
        while True:
            await budget.wait(float("inf"))
            attempts.append(clock.now)

    requests = [Deferred.fromCoroutine(retry()) for _ in range(blocked)]
    clock.run_until(clock.now + 20)
    assert len(attempts) == pytest.approx(20 * per_second, rel=0.05)

    urgent = Deferred.fromCoroutine(budget.wait(clock.now + 2 * INTERVAL_MIN_S))
    for request in requests:
        request.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    alone = Deferred.fromCoroutine(budget.wait(float("inf")))
    clock.run_until(clock.now + 1.1 * INTERVAL_MIN_S)
    assert (urgent.called, alone.called) == (True, True)
