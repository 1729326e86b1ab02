"""The runner of background tasks: when a task takes its next step, and its share of the time."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock, deferLater
from twisted.logger import LogLevel

from dynamo.api.model import TaskStatus, ThrottleStatus
from dynamo.errors import QuorumNotMet
from dynamo.kernel.background.admission import FULL_GUARANTEE, GROWTH_S, AdmissionControl
from dynamo.kernel.background.admission import PAUSE_MAX_S as THROTTLE_MAX_S
from dynamo.kernel.background.runner import PAUSE_MAX_S, Runner, ScheduledTask
from tests.support.examples import examples
from tests.support.http import Errors, logged_errors
from tests.support.logs import hearing
from tests.support.tasks import ScriptedNode, ScriptedTask, make_runner

__all__ = ["logged_errors"]


class Bench:
    """A runner with one task, whose steps the test ends. `steps` has the times at which they
    began."""

    def __init__(self, admission: AdmissionControl | None = None, **more: Any) -> None:
        self.clock = Clock()
        self.runner = make_runner(self.clock, admission)
        self.steps: list[float] = []
        self.cancelled = 0
        self.waiting: Deferred[bool] | None = None
        self.task = self.runner.add(ScriptedTask("work", self._step, **({"idle_s": 10.0} | more)))

    async def _step(self) -> bool:
        self.steps.append(self.clock.seconds())
        self.waiting = Deferred()
        try:
            return await self.waiting
        except CancelledError:
            self.cancelled += 1
            raise

    def answer(self, result: Any) -> None:
        waiting, self.waiting = self.waiting, None
        assert waiting is not None
        waiting.errback(result) if isinstance(result, Exception) else waiting.callback(result)

    def until(self, seconds: float) -> None:
        self.clock.advance(seconds - self.clock.seconds())


def test_a_busy_task_takes_its_next_step_sooner_than_an_idle_one() -> None:
    bench = Bench(busy_s=0.5)
    bench.until(0.5)
    bench.answer(True)
    bench.until(1.0)
    bench.answer(False)
    bench.until(10.9)
    assert bench.steps == [0.5, 1.0]
    bench.until(11.0)
    assert bench.steps == [0.5, 1.0, 11.0]


def test_a_task_takes_one_step_at_a_time() -> None:
    """A long step and calls of `wake` do not change this."""
    bench = Bench()
    bench.until(0.0)
    for _ in range(5):
        bench.runner.wake("work")
        bench.clock.advance(100)
    assert bench.steps == [0.0]


@pytest.mark.parametrize("method", ["wake", "hurry"])
def test_a_step_that_wakes_its_own_task_starts_no_concurrent_step(method):
    clock = Clock()
    runner = make_runner(clock)
    steps = []

    async def step():
        getattr(runner, method)("work")
        steps.append(Deferred())
        assert len(steps) < 10
        return await steps[-1]

    runner.add(ScriptedTask("work", step))
    clock.advance(100)
    assert len(steps) == 1
    steps[0].callback(True)
    clock.advance(100)
    assert len(steps) == 2


def test_a_task_that_is_woken_during_a_step_takes_another_immediately() -> None:
    """This holds even if the first step found nothing to do."""
    bench = Bench()
    bench.until(0.0)
    bench.runner.wake("work")
    bench.answer(False)
    bench.clock.advance(0)
    assert len(bench.steps) == 2
    bench.answer(False)
    bench.clock.advance(9)
    assert len(bench.steps) == 2


def test_waking_an_idle_task_starts_a_step_immediately() -> None:
    bench = Bench()
    bench.until(0.0)
    bench.answer(False)
    bench.until(3.0)
    bench.runner.wake("other")
    bench.clock.advance(0)
    assert bench.steps == [0.0]
    bench.runner.wake("work")
    bench.clock.advance(0)
    assert bench.steps == [0.0, 3.0]


@pytest.mark.parametrize("error", [QuorumNotMet("read", 0, 1), ValueError("a bug")])
def test_the_pause_after_a_failed_step_doubles_up_to_a_limit(
    error: Exception, logged_errors: Errors
) -> None:
    """After one success the task runs as before."""
    seen: list[Any] = []
    with hearing(seen.append):
        bench = Bench(idle_s=1.0)
        bench.until(0.0)
        pauses = []
        for _ in range(9):
            failed_at = bench.clock.seconds()
            bench.answer(error)
            while bench.waiting is None:
                bench.clock.advance(0.5)
            pauses.append(bench.clock.seconds() - failed_at)
    assert pauses == [2, 4, 8, 16, 32, PAUSE_MAX_S, PAUSE_MAX_S, PAUSE_MAX_S, PAUSE_MAX_S]
    loud = [e for e in seen if e["log_level"] >= LogLevel.warn]
    assert bool(loud) is isinstance(error, ValueError), "only a bug is logged as a warning"
    logged_errors.clear()
    bench.answer(False)
    assert bench.task.faults == 0
    assert bench.runner.status("work").state == "idle"


def test_no_task_takes_a_step_after_the_stop() -> None:
    """A running step is cancelled."""
    bench = Bench()
    bench.until(0.0)
    bench.runner.stop()
    assert bench.cancelled == 1
    bench.runner.wake("work")
    bench.clock.advance(1000)
    assert bench.steps == [0.0]
    assert bench.clock.getDelayedCalls() == []
    idle = Bench(busy_s=1.0)
    idle.runner.stop()
    idle.clock.advance(1000)
    assert idle.steps == []


# Clients come first.


class Works:
    """Tasks that are always busy, with steps of a given length. `worked` has the seconds that each
    has worked."""

    def __init__(self, clock: Clock, runner: Runner) -> None:
        self.clock, self.runner = clock, runner
        self.worked: dict[str, float] = {}

    def add(self, name: str, seconds: float, **more: Any) -> ScheduledTask:
        self.worked[name] = 0.0

        async def step() -> bool:
            await deferLater(self.clock, seconds)
            self.worked[name] += seconds
            return True

        return self.runner.add(ScriptedTask(name, step, idle_s=10.0, **more))

    def run(self, seconds: float) -> None:
        until = self.clock.seconds() + seconds
        while self.clock.seconds() < until:
            due = min(call.getTime() for call in self.clock.getDelayedCalls())
            self.clock.advance(max(0.0, min(due, until) - self.clock.seconds()))


class Granted(AdmissionControl):
    """An admission control with a fixed share."""

    def __init__(self, share: float) -> None:
        super().__init__()
        self._share = share

    def _adjust_share(self) -> None: ...


def works(share: float) -> Works:
    clock = Clock()
    return Works(clock, make_runner(clock, Granted(share)))


@pytest.mark.parametrize("share", [0.05, 0.5, 0.75])
def test_a_busy_task_uses_no_more_than_its_share(share: float) -> None:
    """After each step it pauses in proportion to the time that the step took."""
    busy = works(share)
    busy.add("scrub", 0.05)
    busy.run(200)
    assert busy.worked["scrub"] / 200 == pytest.approx(share, abs=0.01)


def test_busy_tasks_divide_the_share_by_weight() -> None:
    """The length of their steps does not matter. An idle or paused task leaves its part to the
    others."""
    busy = works(0.2)
    busy.add("handoff", 0.01, weight=3.0)
    scrub = busy.add("scrub", 0.05)
    busy.run(100)
    assert busy.worked["handoff"] / 100 == pytest.approx(0.15, abs=0.01)
    assert busy.worked["scrub"] / 100 == pytest.approx(0.05, abs=0.01)
    busy.runner.pause("scrub")
    before = dict(busy.worked)
    busy.run(100)
    assert (busy.worked["handoff"] - before["handoff"]) / 100 == pytest.approx(0.2, abs=0.01)
    assert busy.worked["scrub"] - before["scrub"] <= 0.05
    assert scrub.state == "paused"


@pytest.mark.long
def test_a_task_uses_no_more_than_the_share_that_its_peers_allow() -> None:
    """If the peers allow more than this node, the share of this node counts."""
    busy, theirs = works(0.5), [0.1]
    busy.add("transfer", 0.01, granted_share=lambda: theirs[0])
    busy.run(100)
    assert busy.worked["transfer"] / 100 == pytest.approx(0.1, abs=0.01)
    theirs[0] = 1.0
    busy.run(100)
    assert busy.worked["transfer"] / 100 == pytest.approx((0.1 + 0.5), abs=0.02)


def test_tasks_do_not_pause_if_clients_do_not_wait() -> None:
    """A task still keeps to its own `busy_s`."""
    busy = works(1.0)
    busy.add("handoff", 0.1)
    busy.add("scrub", 0.1, busy_s=0.1)
    busy.run(100)
    assert busy.worked["handoff"] == pytest.approx(100, abs=0.2)
    assert busy.worked["scrub"] == pytest.approx(50, abs=0.2)


@pytest.mark.parametrize(("share", "part"), [(1.0, 1.0), (0.75, 0.75), (0.05, FULL_GUARANTEE)])
def test_a_long_step_pauses_between_its_pieces(share: float, part: float) -> None:
    """Others wait for the step to end, so it gets the guaranteed share."""
    busy, worked = works(share), [0.0]

    async def step() -> bool:
        while True:
            await task.throttle()
            await deferLater(busy.clock, 0.1)
            worked[0] += 0.1

    task = ScriptedTask("copy", step, idle_s=10.0)
    busy.runner.add(task)
    busy.run(GROWTH_S)
    worked[0] = 0.0
    busy.run(50)
    assert worked[0] / 50 == pytest.approx(part, abs=0.01)


def test_the_pause_after_a_long_step_is_limited() -> None:
    """The node may have much less to do by then."""
    bench = Bench(admission=Granted(0.05))
    bench.until(0.0)
    bench.until(30.0)
    bench.answer(True)
    bench.until(30.0 + THROTTLE_MAX_S - 0.1)
    assert bench.steps == [0.0]
    bench.until(30.0 + THROTTLE_MAX_S)
    assert bench.steps == [0.0, 35.0]


def test_a_step_that_finds_nothing_to_do_costs_no_pause() -> None:
    bench = Bench(admission=Granted(0.05))
    bench.until(0.0)
    bench.until(2.0)
    bench.answer(False)
    bench.until(2.5)
    bench.runner.wake("work")
    bench.clock.advance(0)
    assert bench.steps == [0.0, 2.5]


def test_waking_a_busy_task_does_not_shorten_its_pause() -> None:
    bench = Bench(admission=Granted(0.5))
    bench.until(0.0)
    bench.until(1.0)
    bench.answer(True)
    bench.until(1.5)
    bench.runner.wake("work")
    bench.until(1.9)
    assert bench.steps == [0.0]
    bench.until(2.0)
    assert bench.steps == [0.0, 2.0]


@pytest.mark.parametrize("paused_at", [0.5, 1.2])
def test_pausing_and_resuming_a_task_does_not_shorten_its_wait(paused_at: float) -> None:
    """The task waits for the time that its step used, whenever the operator paused it."""
    bench = Bench(admission=Granted(0.5))
    bench.until(0.0)
    for at in sorted((paused_at, 1.0)):
        bench.until(at)
        bench.answer(True) if at == 1.0 else bench.runner.pause("work")
    bench.until(1.5)
    bench.runner.resume("work")
    bench.until(1.9)
    assert bench.steps == [0.0]
    bench.until(2.0)
    assert bench.steps == [0.0, 2.0]


def test_a_clock_that_is_set_back_does_not_stop_a_task() -> None:
    bench = Bench(admission=Granted(0.5))
    bench.until(1.0)
    bench.answer(True)
    bench.clock.rightNow -= 1000
    bench.runner.wake("work")
    bench.clock.advance(THROTTLE_MAX_S)
    assert len(bench.steps) == 2


@pytest.mark.long
def test_the_share_falls_while_clients_wait_and_rises_afterwards() -> None:
    """A full queue has the same effect as slow answers."""
    clock, admission, node = Clock(), AdmissionControl(0.05), ScriptedNode()
    busy = Works(clock, make_runner(clock, admission, node))
    busy.add("scrub", 0.01)

    def worked(seconds: int, latency: float | None) -> float:
        before = busy.worked["scrub"]
        for _ in range(seconds * 10):
            if latency is not None:
                admission.record_latency(clock.seconds(), latency)
            busy.run(0.1)
        return (busy.worked["scrub"] - before) / seconds

    assert worked(10, 0.01) == pytest.approx(1.0, abs=0.01)
    worked(10, 0.3)
    assert worked(10, 0.3) == pytest.approx(0.05, abs=0.01)
    worked(65, 0.01)
    assert worked(10, 0.01) == pytest.approx(1.0, abs=0.01)
    node.crowded = True
    worked(10, None)
    assert worked(10, None) == pytest.approx(0.05, abs=0.02)
    node.crowded = False
    worked(11, None)
    assert worked(10, None) == pytest.approx(1.0, abs=0.01)


# The guaranteed share.


class Restoring:
    """A runner with a task that restores lost copies. It has `work` seconds of work, in steps of
    `each`.

    In each second, clients wait for `waits[second % len(waits)]` seconds. None stands for a queue
    that overflows. `told` has pairs of a time and the seconds that were expected to be left then.
    """

    def __init__(self, work: float, each: float, waits: list[float | None]) -> None:
        self.clock, self.admission, self.waits = Clock(), AdmissionControl(), waits
        self.runner = make_runner(self.clock, self.admission)
        self.busy = Works(self.clock, self.runner)
        self.work, self.each, self.done = round(work / each), each, 0
        self.told: list[tuple[float, float]] = []
        self.runner.add(
            ScriptedTask(
                "refill",
                self._step,
                idle_s=1.0,
                progress=lambda: (self.done, self.work - self.done),
                is_restoring=lambda: self.done < self.work,
                granted_share=lambda: 0.0,
            )
        )

    async def _step(self) -> bool:
        if self.done == self.work:
            return False
        await deferLater(self.clock, self.each)
        self.done += 1
        return True

    def run(self, longest: float) -> float:
        """Run until the work is done, or until `longest`. Return the time."""
        while self.done < self.work and self.clock.seconds() < longest:
            now = self.clock.seconds()
            wait = self.waits[int(now) % len(self.waits)]
            self.admission.record_overflow(now) if wait is None else self.admission.record_latency(
                now, wait
            )
            self.busy.run(0.25)
            left = self.runner.status("refill").seconds_left
            if left is not None:
                self.told.append((self.clock.seconds(), left))
        return self.clock.seconds()


waits = st.lists(st.none() | st.floats(0.001, 10), min_size=1, max_size=30)


@given(waits, st.floats(1, 60), st.floats(0.05, 2.0), st.integers(0, 3))
@settings(max_examples=examples(40), deadline=None)
def test_redundancy_restoring_task_finishes_under_any_load(
    waits: list[float | None], work: float, each: float, others: int
) -> None:
    """Clients here and at its sources may wait for any time, and other tasks may be busy."""
    restoring = Restoring(work, each, waits)
    for number in range(others):
        restoring.busy.add(f"scrub {number}", 0.1, weight=10.0)
    longest = GROWTH_S + work / FULL_GUARANTEE + 2 * each + 1
    assert restoring.run(2 * longest) <= longest


def test_a_task_that_restores_nothing_has_no_guaranteed_share() -> None:
    restoring = Restoring(30.0, 0.1, [1.0])
    restoring.busy.add("scrub", 0.1)
    ended = restoring.run(1000)
    assert restoring.busy.worked["scrub"] / ended <= 0.05
    standing = restoring.runner.status("scrub")
    assert (standing.guaranteed, standing.hurried, standing.seconds_left) == (0.0, False, None)


@pytest.mark.parametrize("waits", [[0.001], [1.0], [1.0] * 20 + [0.001] * 20])
def test_the_forecast_of_the_time_left_is_right(waits: list[float | None]) -> None:
    """It may be wrong by a third, or by half if the load changes."""
    restoring = Restoring(60.0, 0.2, waits)
    ended = restoring.run(1000)
    off = 0.5 if len(waits) > 1 else 0.33
    assert len(restoring.told) > 100
    for at, left in restoring.told:
        if 2.0 < at < ended - 2.0:
            assert left == pytest.approx(ended - at, rel=off, abs=2.0)


def test_restoring_tasks_divide_the_guaranteed_share_evenly() -> None:
    """Their weights do not matter. A task that has ended leaves its part to the other."""
    busy, lacking = works(0.05), [True]
    busy.add("handoff", 0.1, weight=4.0, is_restoring=lambda: lacking[0])
    busy.add("transfer", 0.1, is_restoring=lambda: True)
    busy.run(GROWTH_S)
    before = dict(busy.worked)
    busy.run(100)
    for name in ("handoff", "transfer"):
        assert (busy.worked[name] - before[name]) / 100 == pytest.approx(
            FULL_GUARANTEE / 2, abs=0.02
        )
    lacking[0], before = False, dict(busy.worked)
    busy.run(100)
    assert (busy.worked["transfer"] - before["transfer"]) / 100 == pytest.approx(
        FULL_GUARANTEE, abs=0.02
    )
    assert (busy.worked["handoff"] - before["handoff"]) / 100 <= 0.05


def test_an_expedited_task_makes_no_pauses_until_its_work_is_done() -> None:
    """If it is pausing when it is hurried, the pause ends."""
    more = [True]
    bench = Bench(admission=Granted(0.05), is_restoring=lambda: more[0], idle_s=1.0)
    bench.until(0.0)
    bench.until(1.0)
    bench.answer(True)
    bench.until(1.5)
    bench.runner.hurry("work")
    bench.clock.advance(0)
    assert bench.steps == [0.0, 1.5]
    assert bench.runner.status("work").hurried
    bench.until(3.0)
    bench.answer(True)
    bench.clock.advance(0)
    assert bench.steps == [0.0, 1.5, 3.0]
    bench.answer(False)
    assert bench.runner.status("work").hurried, "it may be waiting for a peer"
    bench.until(4.0)
    more[0] = False
    bench.answer(False)
    assert not bench.runner.status("work").hurried


def test_resuming_an_expedited_task_makes_it_pause_again() -> None:
    """Hurrying a paused task resumes it."""
    bench = Bench(admission=Granted(0.05), is_restoring=lambda: True)
    bench.until(0.0)
    bench.runner.hurry("work")
    bench.until(1.0)
    bench.runner.resume("work")
    bench.answer(True)
    bench.clock.advance(0)
    assert bench.steps == [0.0]
    bench.runner.pause("work")
    bench.runner.hurry("work")
    bench.clock.advance(0)
    assert bench.steps == [0.0, 1.0]
    with pytest.raises(KeyError):
        bench.runner.hurry("other")


# Pausing and resuming, and the status of tasks.


def test_a_paused_task_ends_its_step_and_takes_no_other() -> None:
    """It does not take one when its time comes or when it is woken. A second pause or resume
    changes nothing."""
    bench = Bench(idle_s=1.0)
    bench.until(0.0)
    for _ in range(2):
        bench.runner.pause("work")
        assert bench.runner.status("work").state == "paused"
    assert bench.cancelled == 0
    bench.answer(True)
    bench.runner.wake("work")
    bench.clock.advance(100)
    assert bench.steps == [0.0]
    for _ in range(2):
        bench.runner.resume("work")
        bench.clock.advance(0)
        assert bench.steps == [0.0, 100.0]
        assert bench.runner.status("work").state == "running"
    bench.answer(False)
    assert bench.runner.status("work").state == "idle"
    bench.runner.resume("work")
    bench.until(100.9)
    assert bench.steps == [0.0, 100.0], "there was no pause to end"
    bench.until(101.0)
    assert bench.steps == [0.0, 100.0, 101.0]


def test_resuming_a_task_during_its_step_starts_no_second_one() -> None:
    bench = Bench(idle_s=1.0)
    bench.until(0.0)
    bench.runner.pause("work")
    bench.runner.resume("work")
    bench.clock.advance(100)
    assert bench.steps == [0.0]
    bench.answer(False)
    bench.until(101.0)
    assert bench.steps == [0.0, 101.0]


def test_a_paused_task_is_not_retried_after_a_failure() -> None:
    """After the stop, resuming it has no effect."""
    bench = Bench(idle_s=1.0)
    bench.until(0.0)
    bench.runner.pause("work")
    bench.answer(QuorumNotMet("read", 0, 1))
    assert not bench.task.busy
    bench.clock.advance(100)
    bench.runner.resume("work")
    bench.until(100.0)
    bench.answer(False)
    bench.runner.pause("work")
    bench.clock.advance(100)
    assert bench.steps == [0.0, 100.0]
    bench.runner.stop()
    bench.runner.resume("work")
    assert bench.clock.getDelayedCalls() == []


def test_the_status_of_a_task_shows_its_progress() -> None:
    """The numbers are in the task's own unit. Without one, they count steps."""
    done = [0]
    bench = Bench(progress=lambda: (done[0], 7))
    bench.until(0.0)
    for _ in range(10):
        bench.clock.advance(1.0)
        done[0] += 5
        bench.answer(True)
        bench.clock.advance(0)
    assert bench.runner.status("work") == TaskStatus("work", "running", 50, 7, 5.0, 1.4)
    assert bench.runner.step_counts() == {"work": 10}
    assert bench.runner.names == ("work",)
    plain = Bench()
    plain.until(0.0)
    plain.answer(True)
    assert plain.runner.status("work") == TaskStatus("work", "running", 1, None, 1.0)
    for call in (plain.runner.pause, plain.runner.resume, plain.runner.status):
        with pytest.raises(KeyError):
            call("other")


def test_the_throttle_status_shows_the_share_and_the_clients_wait() -> None:
    clock, admission = Clock(), AdmissionControl(0.05)
    runner = make_runner(clock, admission)
    assert runner.throttle_status() == ThrottleStatus(1.0, None, 0.05)
    admission.record_latency(0.0, 0.05)
    clock.advance(1.0)
    assert runner.throttle_status() == ThrottleStatus(1.0, 0.05, 0.05)


def test_a_task_whose_progress_function_fails_continues(logged_errors: Errors) -> None:
    """The failure is logged, and the task is tried again later."""
    broken = [False]

    def progress() -> tuple[int, None]:
        if broken[0]:
            raise ValueError("a bug")
        return 0, None

    bench = Bench(idle_s=1.0, progress=progress)
    bench.until(0.0)
    broken[0] = True
    bench.answer(True)
    bench.until(2.0)
    assert bench.steps == [0.0, 2.0]
    assert len(logged_errors) == 1
    logged_errors.clear()


def test_waking_a_task_again_does_not_set_another_timer() -> None:
    """Setting a timer costs time, and the step is about to start anyway."""
    bench = Bench()
    bench.until(0.0)
    bench.answer(False)
    bench.until(1.0)
    bench.runner.wake("work")
    timer = bench.task.timer
    for _ in range(5):
        bench.runner.wake("work")
    assert bench.task.timer is timer
    bench.until(1.0)
    assert bench.steps == [0.0, 1.0]


def test_waking_a_task_after_a_failure_ends_its_pause() -> None:
    """This holds even if the task was also woken during the failed step."""
    bench = Bench()
    bench.until(0.0)
    bench.runner.wake("work")
    bench.answer(QuorumNotMet("read", 0, 1))
    bench.until(1.0)
    bench.runner.wake("work")
    bench.until(1.0)
    assert bench.steps == [0.0, 1.0]


def test_idle_tasks_wake_the_node_together() -> None:
    clock, steps = Clock(), []
    runner = make_runner(clock)

    async def step() -> bool:
        steps.append(clock.seconds())
        return False

    for number, idle_s in enumerate((1.0, 1.0, 2.0)):
        clock.advance(0.25)
        runner.add(ScriptedTask(f"t{number}", step, idle_s=idle_s))
    clock.pump([0.0] + [0.25] * 13)
    assert [at for at in steps if at >= 1] == [1, 1, 2, 2, 2, 3, 3, 4, 4, 4]


def test_task_is_woken_only_by_its_declared_triggers() -> None:
    appeared: list[str] = []
    bench = Bench(wakes_on=("member_up",), member_appeared=appeared.append)
    bench.until(0.0)
    bench.answer(False)
    bench.runner.ring_changed()
    bench.runner.member_changed("n2", "dead")
    bench.until(1.0)
    assert (bench.steps, appeared) == ([0.0], [])
    bench.runner.member_changed("n2", "alive")
    bench.until(1.0)
    assert (bench.steps, appeared) == ([0.0, 1.0], ["n2"])


def test_only_disk_maintenance_runs_while_the_node_is_not_a_member() -> None:
    clock, node = Clock(), ScriptedNode()
    node.joined = False
    busy = Works(clock, make_runner(clock, node=node))
    busy.add("handoff", 0.1)
    busy.add("scrub", 0.1, needs_membership=False)
    busy.run(1.0)
    assert busy.worked["handoff"] == 0 < busy.worked["scrub"]
    node.joined = True
    busy.run(11.0)
    assert busy.worked["handoff"] > 0
