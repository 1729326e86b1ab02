"""The lock of a file."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from dynamo.features.conditional_writes.key_locks import KeyLocks

FILE = (b"bucket", b"key")


def hold(locks, log, name, until=None):
    async def work():
        async with locks.lock_for(FILE):
            log.append(name)
            if until is not None:
                await until

    return Deferred.fromCoroutine(work())


@pytest.mark.long
def test_thousands_get_the_lock_in_order_without_exhausting_the_stack():
    locks, log, gate = KeyLocks(), [], Deferred()
    hold(locks, log, "first", gate)
    for number in range(3000):
        hold(locks, log, number)
    assert log == ["first"]
    gate.callback(None)
    assert log == ["first", *range(3000)]
    assert Deferred.fromCoroutine(locks.wait_for_all()).called


def test_cancelled_waiter_does_not_block_the_next():
    locks, log, gate = KeyLocks(), [], Deferred()
    hold(locks, log, "first", gate)
    hold(locks, log, "gone").addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    hold(locks, log, "last")
    gate.callback(None)
    assert log == ["first", "last"]


def test_discarded_lock_holder_wakes_no_waiter():
    async def work():
        async with locks.lock_for(FILE):
            await Deferred()

    locks, log, holder = KeyLocks(), [], work()
    holder.send(None)
    hold(locks, log, "next")
    holder.close()
    assert log == []
