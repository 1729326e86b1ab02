"""A disk that hangs gets no more work than it has, and works again when it answers."""

from functools import partial
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.errors import NotReady, Overloaded, StorageFault
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.health import HANG_TIMEOUT_S, DiskHealthTracker
from sim.world.memory_engine import MemoryEngine
from tests.support.disk import now


class Threads:
    """Threads whose calls end when the test says so."""

    def __init__(self) -> None:
        self.clock, self.calls = Clock(), list[Deferred[Any]]()
        self.health = DiskHealthTracker(self.clock.seconds)

    def run(self, call: Any) -> Deferred[Any]:
        self.calls.append(Deferred().addCallback(lambda _: call()))
        return self.calls[-1]


def test_calls_are_rejected_while_the_disk_hangs_even_after_cancellation() -> None:
    threads = Threads()
    run = threads.health.guard("chunks", threads.run, 2)
    threads.clock.advance(HANG_TIMEOUT_S)  # An idle disk does not hang.
    run(int).addErrback(lambda _: None).cancel()
    run(int)
    threads.clock.advance(HANG_TIMEOUT_S)
    with pytest.raises(NotReady):
        now(run(int))
    threads.calls[0].callback(None)
    run(int)
    assert len(threads.calls) == 3


def test_one_long_call_leaves_the_other_threads_at_work() -> None:
    threads = Threads()
    run = threads.health.guard("chunks", threads.run, 2)
    run(int)
    threads.clock.advance(HANG_TIMEOUT_S)
    run(int)
    assert len(threads.calls) == 2


def test_jobs_are_rejected_while_a_commit_hangs() -> None:
    threads = Threads()
    committer = GroupCommitter(
        MemoryEngine(),
        threads.health.watch("store", threads.run),
        is_hanging=partial(threads.health.is_stalled, "store", 60),
    )
    committer.submit(lambda txn: 1)
    waiting = committer.submit(lambda txn: 2)
    threads.clock.advance(60)
    with pytest.raises(StorageFault):
        now(committer.submit(lambda txn: 3))
    threads.calls[0].callback(None)
    threads.calls[1].callback(None)
    assert now(waiting) == 2


def test_late_calls_are_rejected_as_overload_while_no_thread_is_blocked() -> None:
    threads = Threads()
    health = DiskHealthTracker(threads.clock.seconds, check_blocked=lambda: False)
    run = health.guard("chunks", threads.run, 1)
    committer = GroupCommitter(
        MemoryEngine(),
        health.watch("store", threads.run),
        is_hanging=partial(health.is_stalled, "store", 60),
        check_disk_blocked=health.check_blocked,
    )
    run(int)
    committer.submit(lambda txn: 1)
    threads.clock.advance(60)
    with pytest.raises(Overloaded):
        now(run(int))
    with pytest.raises(Overloaded):
        now(committer.submit(lambda txn: 2))
