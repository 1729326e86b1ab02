"""Which background tasks count as stalled."""

from collections.abc import Awaitable, Callable, Collection
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock, deferLater

from dynamo.errors import NotReady
from dynamo.ops.problems.examiner import CHECK_INTERVAL_S
from dynamo.ops.problems.rules.task_rules import STALLED_S
from dynamo.ops.problems.stall_watch import TaskStallDetector
from tests.support.tasks import ScriptedTask, make_runner

LATE_S = STALLED_S + 2 * CHECK_INTERVAL_S


class WatchedTask:
    """The task "work" in a runner, and its watch."""

    def __init__(self, step: Callable[[], Awaitable[bool]], **more: Any) -> None:
        self.clock = Clock()
        self.runner = make_runner(self.clock)
        self.runner.add(ScriptedTask("work", step, idle_s=1.0, **more))
        self.watch = TaskStallDetector(self.runner)

    def stalled_after(self, seconds: float, codes: Collection[str] = ()) -> dict[str, str]:
        for _ in range(int(seconds / CHECK_INTERVAL_S)):
            self.clock.advance(CHECK_INTERVAL_S)
            self.watch.poll(codes)
        return self.watch.stalled_tasks()


async def rest() -> bool:
    return False


async def fail() -> bool:
    raise NotReady("It burns.")


async def hang() -> bool:
    return await Deferred()


def test_a_task_that_fails_hangs_or_handles_its_errors_is_stalled() -> None:
    for task, why in (
        (WatchedTask(fail), "It burns."),
        (WatchedTask(hang), ""),
        (WatchedTask(rest, failure_reason=lambda: "No room."), "No room."),
    ):
        assert task.stalled_after(STALLED_S) == {}
        assert task.stalled_after(2 * CHECK_INTERVAL_S) == {"work": why}


def test_a_stall_ends_with_a_successful_step() -> None:
    steps = [fail]
    task = WatchedTask(lambda: steps[-1]())
    assert task.stalled_after(LATE_S)
    steps.append(rest)
    task.runner.hurry("work")
    assert task.stalled_after(CHECK_INTERVAL_S) == {}


def test_an_idle_or_paused_task_is_not_stalled() -> None:
    assert WatchedTask(rest).stalled_after(LATE_S) == {}
    task = WatchedTask(fail)
    task.stalled_after(CHECK_INTERVAL_S)
    task.runner.pause("work")
    assert task.stalled_after(LATE_S) == {}


def test_a_task_that_progresses_despite_failures_is_not_stalled() -> None:
    done = [0]

    async def work_and_fail() -> bool:
        done[0] += 1
        return await fail()

    assert WatchedTask(work_and_fail, progress=lambda: (done[0], None)).stalled_after(LATE_S) == {}


def test_a_long_throttled_step_is_not_stalled() -> None:
    async def copy() -> bool:
        while True:
            await deferLater(task.clock, 20)
            await task.runner.throttle("work")

    task = WatchedTask(copy)
    assert task.stalled_after(3 * LATE_S) == {}


def test_a_pause_of_the_process_is_no_stall() -> None:
    task = WatchedTask(hang)
    task.stalled_after(CHECK_INTERVAL_S)
    task.clock.advance(3600)
    assert task.stalled_after(CHECK_INTERVAL_S) == {}


def test_a_stall_counts_only_once_its_reported_cause_has_ended() -> None:
    task = WatchedTask(fail)
    assert task.stalled_after(LATE_S, {"node_away"}) == {}
    assert task.stalled_after(STALLED_S, {"hints_stay", "clock_off"}) == {}
    assert task.stalled_after(2 * CHECK_INTERVAL_S, {"hints_stay"}) == {"work": "It burns."}
