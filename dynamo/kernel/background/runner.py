"""The scheduler of a node's background tasks.

A `Task` does a bounded amount of work in `step()` and returns True if more remains. An idle task
waits until it is woken or its interval elapses. A failed step is retried with exponential backoff.

After each productive step, the task pauses in proportion to the step's duration, including waits
for disks and peers. `dynamo.kernel.background.admission` sets the overall time budget, which busy
tasks divide by weight. Long steps also pause between chunks (`Runner.throttle`).

Tasks that restore redundancy or add capacity have a guaranteed minimum. An operator can `hurry` a
task, which disables throttling until its work is done.
"""

from math import inf
from typing import Protocol

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from dynamo.api.model import Liveness, TaskState, TaskStatus, ThrottleStatus
from dynamo.common.bounds import backoff
from dynamo.errors import DynamoError
from dynamo.kernel.background.admission import PAUSE_MAX_S as THROTTLE_MAX_S
from dynamo.kernel.background.admission import AdmissionControl, RateMeter, guaranteed_share
from dynamo.kernel.background.eta import EtaEstimator, estimate_wall_time
from dynamo.kernel.background.task import Task, WakeUp
from dynamo.log import make_logger
from dynamo.runtime.stalls import rename_current_call, timed

PAUSE_MAX_S = 60.0

IDLE_TICK_S = 1.0
"""Idle tasks are polled on a common tick, because waking the process costs more than the poll."""

SLICE_S = 0.05
"""Seconds for which a long step works between two pauses."""

LONG_STEP_S = 60.0
"""The age from which a step shows progress by calling `throttle`, although it may still fail."""


log = make_logger()


@attrs.define(eq=False, repr=False)
class ScheduledTask:
    """The state of a task in the runner."""

    task: Task
    rate: RateMeter
    eta: EtaEstimator
    restoring_since: float | None = None
    hurried: bool = False
    """True if an operator has disabled throttling for this task."""

    faults: int = 0
    """Number of consecutive failed steps."""

    error: str = ""
    """The error that the last step raised, or ""."""

    advances: int = 0
    """Counts the signs of progress: steps without a failure, and the pauses of long steps."""

    current_step: Deferred[bool] | None = None

    timer: IDelayedCall | None = None

    woken: bool = False
    """The task was woken since its last step began."""

    paused: bool = False
    busy: bool = False
    """True if the last step reported more work."""

    steps: int = 0
    started_at: float = 0.0

    active_s: float = 0.0
    """The latest step's active time before its most recent throttling pause."""

    working_since: float = 0.0
    """Time when the last step began, or when its last pause ends."""

    not_before: float = 0.0
    """End of the current throttling pause."""

    def counts(self) -> tuple[int, int | None]:
        """Return how much is done, and how much is left (None if unknown)."""
        return self.task.progress() or (self.steps, None)

    def seconds_worked(self, now: float) -> float:
        """Return the active time of the latest step, excluding pauses."""
        return self.active_s + max(0.0, now - self.working_since)

    @property
    def state(self) -> TaskState:
        """Return the state that operators see. If a task is paused, its last step may still run."""
        if self.paused:
            return "paused"
        return "running" if self.busy or self.current_step is not None else "idle"


@attrs.frozen
class UnfinishedTask:
    """A task that is in a step or has failed. It is stalled while `progress` stays the same."""

    name: str
    progress: tuple[int, int]
    reason: str
    """The last failure, or "" if the task is only in a step."""


class NodeReadiness(Protocol):
    """The state of the node that decides when its tasks may run.

    Implemented by `dynamo.kernel.assembly.background.BackgroundTasks`.
    """

    def is_member(self) -> bool:
        """Return True if this node has joined the cluster, and serves."""

    def is_crowded(self) -> bool:
        """Return True if a queue of this node holds more than it can send at once."""


class Runner:
    """Schedules background tasks within the time budget that `admission` sets."""

    def __init__(
        self, clock: IReactorTime, admission: AdmissionControl, node: NodeReadiness
    ) -> None:
        self._clock = clock
        self._admission = admission
        self._node = node
        self._runs: dict[str, ScheduledTask] = {}
        self._stopping = False
        self._started_at = clock.seconds()

    def add(self, task: Task) -> ScheduledTask:
        units_done, _ = task.progress() or (0, None)
        run = ScheduledTask(
            task, RateMeter(self._clock.seconds(), units_done), EtaEstimator(units_done)
        )
        self._runs[task.name] = run
        task.runner = self
        self._schedule(run, task.busy_s)
        return run

    def member_changed(self, name: str, liveness: Liveness) -> None:
        """Tell the tasks that a member has come up or gone down."""
        if liveness == "alive":
            for run in self._runs.values():
                run.task.member_appeared(name)
        self._wake_all("member_up" if liveness == "alive" else "member_down")

    def ring_changed(self) -> None:
        self._wake_all("ring")

    def _wake_all(self, reason: WakeUp) -> None:
        for name, run in self._runs.items():
            if reason in run.task.wakes_on:
                self.wake(name)

    def wake(self, name: str) -> None:
        """Schedule a task's next step as soon as throttling allows."""
        run = self._runs.get(name)
        if run is None or self._stopping:
            return
        if run.woken and run.timer is not None and run.timer.active():
            return  # It was woken already and is about to be stepped.
        run.woken = True
        if run.current_step is None:
            self._schedule(run, self._remaining_pause(run))

    async def throttle(self, name: str) -> None:
        """Apply throttling within a long step. All coroutines of the step share one pause."""
        run = self._runs[name]
        now = self._clock.seconds()
        if run.current_step is None:
            return
        if now - run.started_at >= LONG_STEP_S:
            run.advances += 1
        if now - run.working_since >= SLICE_S:
            # Ring changes wait for running steps, so a long step must not starve.
            self._set_pause(
                run, now, guaranteed_share(now - run.started_at, self._count_restoring_tasks(run))
            )
        if pause_s := self._remaining_pause(run):
            await deferLater(self._clock, pause_s)  # type: ignore[arg-type]

    def stop(self) -> None:
        """Start no more steps, and cancel those that are in progress."""
        self._stopping = True
        for run in self._runs.values():
            if run.timer is not None and run.timer.active():
                run.timer.cancel()
            if run.current_step is not None:
                run.current_step.cancel()

    # Operator controls.

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(self._runs)

    @property
    def paused(self) -> tuple[str, ...]:
        return tuple(run.task.name for run in self._runs.values() if run.paused)

    def pause(self, name: str) -> None:
        """Stop scheduling a task until `resume`. Raises `KeyError` for an unknown task."""
        run = self._runs[name]
        run.paused = True
        if run.timer is not None and run.timer.active():
            run.timer.cancel()

    def resume(self, name: str) -> None:
        """Undo `pause` or `hurry`. Raises `KeyError` for an unknown task."""
        run = self._runs[name]
        run.hurried = False
        if not run.paused:
            return
        run.paused = False
        if run.current_step is None and not self._stopping:
            self._schedule(run, self._remaining_pause(run))

    def hurry(self, name: str) -> None:
        """Run a task unthrottled until it is done or resumed. Raises `KeyError` for an unknown
        task."""
        run = self._runs[name]
        self.resume(name)
        run.hurried = True
        run.not_before = 0.0
        run.task.hurry()
        if run.current_step is None and not self._stopping:
            self._schedule(run, 0.0)

    def is_hurried(self, name: str) -> bool:
        return self._runs[name].hurried

    def status(self, name: str) -> TaskStatus:
        """Return a task's progress and throttling state. Raises `KeyError` for an unknown task."""
        run = self._runs[name]
        now = self._clock.seconds()
        units_done, units_left = run.counts()
        rate = run.rate.per_second(now)
        share = round(self._guaranteed_share(run, now), 3)
        eta_s = self.seconds_left(name)
        return TaskStatus(
            name,
            run.state,
            units_done,
            units_left,
            round(rate, 3),
            eta_s,
            share,
            hurried=run.hurried,
        )

    def seconds_left(self, name: str) -> float | None:
        """Estimate when a task will finish its unblocked work. None if unknown or paused."""
        run = self._runs[name]
        now = self._clock.seconds()
        units_left = run.task.unblocked_work()
        if units_left is None or run.paused:
            return None
        work_s = run.eta.seconds_left(
            units_left, run.seconds_worked(now) if run.current_step is not None else 0.0
        )
        if work_s is None:
            return None
        if run.hurried:
            return round(work_s, 1)
        waited_s = 0.0 if run.restoring_since is None else now - run.restoring_since
        share = self._admission.effective_share(
            now, run.task.granted_share()
        ) * self._weighted_fraction(run)
        tasks = self._count_restoring_tasks(run) if run.task.is_restoring() else inf
        return round(estimate_wall_time(work_s, waited_s, tasks, share), 1)

    def throttle_status(self) -> ThrottleStatus:
        now = self._clock.seconds()
        admission = self._admission
        return ThrottleStatus(admission.share(now), admission.p99(now), admission.limit)

    def step_counts(self) -> dict[str, int]:
        """Return the number of steps of each task, including those that failed."""
        return {run.task.name: run.steps for run in self._runs.values()}

    def list_unfinished(self) -> list[UnfinishedTask]:
        """Return the tasks that are in a step or have failed, except those that may not run."""
        unfinished = []
        for name, run in self._runs.items():
            reason = run.error or run.task.failure_reason()
            if (
                (reason or run.current_step is not None)
                and not run.paused
                and self._may_run(run.task)
            ):
                units_done, _ = run.task.progress() or (0, None)
                unfinished.append(UnfinishedTask(name, (run.advances, units_done), reason))
        return unfinished

    # Scheduling.

    def _schedule(self, run: ScheduledTask, delay_s: float) -> None:
        if run.timer is not None and run.timer.active():
            run.timer.cancel()
        if not run.paused:
            run.timer = self._clock.callLater(delay_s, self._begin, run)

    def _remaining_pause(self, run: ScheduledTask) -> float:
        """Return the remaining seconds of a task's throttling pause."""
        # The bound matters if the clock is set back during a pause.
        return min(max(0.0, run.not_before - self._clock.seconds()), THROTTLE_MAX_S)

    def _idle_delay(self, run: ScheduledTask) -> float:
        """Return an idle task's polling delay, rounded down to the common tick."""
        if run.task.idle_s < IDLE_TICK_S:
            return run.task.idle_s
        past_tick_s = (self._clock.seconds() - self._started_at + run.task.idle_s) % IDLE_TICK_S
        # A step that ended just before a tick must not run again at that tick.
        return run.task.idle_s - past_tick_s if past_tick_s < IDLE_TICK_S * 0.9 else run.task.idle_s

    @timed
    def _begin(self, run: ScheduledTask) -> None:
        run.woken = False
        rename_current_call(run.task.name)  # Attributes a slow reactor iteration to this task.
        # `run.current_step` is set before the step starts, because a step may wake its own task.
        start: Deferred[ScheduledTask] = Deferred()
        run.current_step = start.addCallback(
            lambda run: Deferred.fromCoroutine(self._run_step(run))
        )
        run.current_step.addCallbacks(
            self._step_succeeded, self._step_failed, callbackArgs=(run,), errbackArgs=(run,)
        )
        start.callback(run)

    async def _run_step(self, run: ScheduledTask) -> bool:
        """Run and time one step, then compute its throttling pause."""
        started_at = run.started_at = run.working_since = self._clock.seconds()
        run.active_s = 0.0
        try:
            has_more = self._may_run(run.task) and await run.task.step()
        finally:
            run.steps += 1
        now = self._clock.seconds()
        units_done = run.counts()[0]
        run.rate.add_count(now, units_done)
        run.eta.add_step(run.seconds_worked(now) if has_more else 0.0, units_done)
        if not run.task.is_restoring():
            run.restoring_since = None
            run.hurried = run.hurried and has_more
        elif run.restoring_since is None:
            run.restoring_since = started_at
        if has_more:
            self._set_pause(run, now)
        return has_more

    def _set_pause(self, run: ScheduledTask, now: float, min_share: float = 0.0) -> None:
        """Compute a task's next throttling pause. `min_share` is its minimum duty cycle."""
        if self._node.is_crowded():
            self._admission.record_overflow(now)
        duration_s = now - run.working_since
        min_share = max(min_share, self._guaranteed_share(run, now))
        pause = self._admission.pause(
            now, duration_s, self._weighted_fraction(run), run.task.granted_share(), min_share
        )
        run.active_s = run.seconds_worked(now)
        run.not_before = run.working_since = now + max(pause, self._remaining_pause(run))

    def _may_run(self, task: Task) -> bool:
        """Return False if the task must wait until this node has joined.

        The node may have been replaced while it was down. Its stale records could then resurrect
        files whose tombstones were purged.
        """
        return not task.needs_membership or self._node.is_member()

    def _guaranteed_share(self, run: ScheduledTask, now: float) -> float:
        """Return the fraction of time that a task gets regardless of client latency."""
        if run.hurried:
            return 1.0
        if run.restoring_since is None:
            return 0.0
        return guaranteed_share(now - run.restoring_since, self._count_restoring_tasks(run))

    def _count_restoring_tasks(self, run: ScheduledTask) -> int:
        """Count the busy tasks that restore redundancy or capacity, including `run`."""
        return 1 + sum(
            other_run.restoring_since is not None and other_run.busy and not other_run.paused
            for other_run in self._runs.values()
            if other_run is not run
        )

    def _weighted_fraction(self, run: ScheduledTask) -> float:
        """Return the task's weighted fraction of the background time budget."""
        busy_weight = sum(
            other_run.task.weight
            for other_run in self._runs.values()
            if other_run is run or (other_run.busy and not other_run.paused)
        )
        return run.task.weight / busy_weight

    def _step_succeeded(self, has_more: bool, run: ScheduledTask) -> None:
        run.current_step = None
        run.faults = 0
        run.busy = has_more
        run.error = ""
        if self._stopping:
            return
        if not run.task.failure_reason():
            run.advances += 1
        if has_more:
            self._schedule(run, max(run.task.busy_s, self._remaining_pause(run)))
        else:
            self._schedule(run, run.task.busy_s if run.woken else self._idle_delay(run))

    def _step_failed(self, failure: Failure, run: ScheduledTask) -> None:
        run.current_step = None
        run.busy = False
        run.woken = False
        if self._stopping:
            return
        run.faults += 1
        run.error = failure.getErrorMessage() or type(failure.value).__name__
        if failure.check(DynamoError, CancelledError):
            log.debug(
                "Background task {task} was interrupted and will be retried: {why}",
                task=run.task.name,
                why=failure.getErrorMessage(),
            )
        else:
            log.failure(
                "Background task {task} failed and will be retried",
                failure=failure,
                task=run.task.name,
            )
        self._schedule(run, backoff(min(run.faults, 6), run.task.idle_s, PAUSE_MAX_S))
