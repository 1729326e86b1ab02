"""Runs all background work of a node, in bounded steps, so that clients hardly notice it.

Each kind of work is a `Task`. The runner calls its `step()`, which does a bounded piece of work and
returns True if there is more to do. A busy task gets its next step soon. An idle one waits until it
is woken or its pause ends. A task that fails is tried again after a pause, which doubles each time.

Clients come first (Dynamo §6.5). After each step the task pauses, in proportion to the time that
the step took. `dynamo.kernel.background.admission` decides how long, by how long clients wait. So
all tasks together keep to a share of the time, which they divide by weight. A step that finds
nothing to do costs no pause. Waiting for a disk or a peer counts as time used, because it is their
time too.

A task that restores lost copies or adds capacity has a guaranteed share, so that it ends under any
load. An operator can also hurry a task. It then makes no pauses until its work is done.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, Literal

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import DynamoError
from dynamo.kernel.background.admission import PAUSE_MAX_S as THROTTLE_MAX_S
from dynamo.kernel.background.admission import AdmissionControl, RateMeter, guaranteed_share
from dynamo.kernel.background.eta import Forecast, seconds_until
from dynamo.log import make_logger
from dynamo.runtime.stalls import running, timed

PAUSE_MAX_S = 60.0

IDLE_BEAT_S = 1.0
"""Idle tasks are stepped together, at multiples of these seconds. To wake a process that sleeps
costs more than such a step."""

State = Literal["running", "idle", "paused"]

log = make_logger()


@attrs.define(eq=False)
class Task:
    """A kind of background work, and its state in the runner."""

    name: str
    step: Callable[[], Coroutine[Any, Any, bool]]
    """Do a bounded piece of work. Return True if there is more to do now."""

    idle_s: float
    """Most seconds after which an idle task is stepped although nothing woke it."""

    busy_s: float = 0.0
    """The shortest pause between two steps, in seconds."""

    weight: float = 1.0
    """The task's part of the share of all busy tasks, relative to their weights."""

    progress: Callable[[], tuple[int, int | None]] | None = None
    """Return how much was done since the process started, and how much is left (None if unknown).
    Each task has its own unit. Without this function, steps are counted."""

    granted: Callable[[], float] = lambda: 1.0
    """Return the share of time, from 0 to 1, that the peers of this task allow."""

    is_restoring: Callable[[], bool] = lambda: False
    """Return True while the cluster lacks copies or capacity that this task restores. The task has
    a guaranteed share for as long."""

    due: Callable[[], int] | None = None
    """Return how much of the work that is left can be done now. Without this function, all of it
    can."""

    restoring_since: float | None = None
    hurried: bool = False
    """An operator wants this task done without pauses."""

    faults: int = 0
    """Steps that failed since the last one that did not."""

    running: Deferred[bool] | None = None
    """The step that is in progress."""

    timer: IDelayedCall | None = None
    """The call that will begin the next step."""

    woken: bool = False
    """The task was woken since its last step began."""

    paused: bool = False
    busy: bool = False
    """The last step said that there is more to do."""

    steps: int = 0
    began: float = 0.0
    """Time when the last step began."""

    not_before: float = 0.0
    """Time when the pause ends that the last step cost."""

    rate: RateMeter | None = None
    forecast: Forecast = attrs.field(factory=Forecast)

    def counts(self) -> tuple[int, int | None]:
        """Return how much is done, and how much is left (None if unknown)."""
        return (self.steps, None) if self.progress is None else self.progress()

    @property
    def state(self) -> State:
        """Return the state that operators see. If a task is paused, its last step may still run."""
        if self.paused:
            return "paused"
        return "running" if self.busy or self.running is not None else "idle"


@attrs.frozen
class TaskStatus:
    """The state of one task, as an operator sees it."""

    name: str
    state: State
    done: int
    left: int | None
    """None if unknown."""

    rate: float
    """Units done per second, over the last minute."""

    seconds_left: float | None = None
    """None if unknown."""

    guaranteed: float = 0.0
    """The share of time that the task has however long clients wait, from 0 to 1."""

    hurried: bool = False


@attrs.frozen
class ThrottleStatus:
    """The share of time that background work may use now, and the reason for it."""

    share: float
    """The share of time for all tasks together, from 0 to 1."""

    foreground_p99: float | None
    """The 99th percentile of the clients' waiting times in seconds, or None without requests."""

    target: float
    """The limit for that percentile, in seconds. Above it the share shrinks."""


class Runner:
    """The supervisor of all background tasks.

    `clock` is the reactor. `admission` is told how long clients wait. Without it no task makes
    pauses for them. `crowded()` returns True if a queue of this node holds more than it can send at
    once.
    """

    def __init__(
        self,
        clock: IReactorTime,
        admission: AdmissionControl | None = None,
        crowded: Callable[[], bool] = lambda: False,
    ) -> None:
        self._clock = clock
        self._admission = admission or AdmissionControl()
        self._crowded = crowded
        self._tasks: dict[str, Task] = {}
        self._stopping = False
        self._began = clock.seconds()

    def add(self, task: Task) -> None:
        """Start a task."""
        self._tasks[task.name] = task
        done = task.counts()[0]
        task.rate, task.forecast = RateMeter(self._clock.seconds(), done), Forecast(done)
        self._later(task, task.busy_s)

    def wake(self, name: str) -> None:
        """Step a task as soon as its last pause allows, because there is something to do."""
        task = self._tasks.get(name)
        if task is None or self._stopping:
            return
        if task.woken and task.timer is not None and task.timer.active():
            return  # It was woken already and is about to be stepped.
        task.woken = True
        if task.running is None:
            self._later(task, self._wait(task))

    def stop(self) -> None:
        """Start no more steps, and cancel those that are in progress."""
        self._stopping = True
        for task in self._tasks.values():
            if task.timer is not None and task.timer.active():
                task.timer.cancel()
            if task.running is not None:
                task.running.cancel()

    # For operators.

    @property
    def names(self) -> tuple[str, ...]:
        """Return the names of the tasks, in the order in which they were added."""
        return tuple(self._tasks)

    @property
    def paused(self) -> tuple[str, ...]:
        """Return the names of the tasks that an operator has paused."""
        return tuple(task.name for task in self._tasks.values() if task.paused)

    def pause(self, name: str) -> None:
        """Start no more steps of a task until `resume`. A step in progress still ends.

        Raises `KeyError` if there is no such task.
        """
        task = self._tasks[name]
        task.paused = True
        if task.timer is not None and task.timer.active():
            task.timer.cancel()

    def resume(self, name: str) -> None:
        """Go on with a paused task at once. If the task was hurried, it makes pauses again.

        Raises `KeyError` if there is no such task.
        """
        task = self._tasks[name]
        task.hurried = False
        if not task.paused:
            return
        task.paused = False
        if task.running is None and not self._stopping:
            self._later(task, self._wait(task))

    def hurry(self, name: str) -> None:
        """Step a task without pauses until its work is done, or until `resume`.

        Raises `KeyError` if there is no such task.
        """
        task = self._tasks[name]
        self.resume(name)
        task.hurried, task.not_before = True, 0.0
        if task.running is None and not self._stopping:
            self._later(task, 0.0)

    def status(self, name: str) -> TaskStatus:
        """Return what an operator sees of a task. Raises `KeyError` if there is no such task."""
        task, now = self._tasks[name], self._clock.seconds()
        done, left = task.counts()
        rate = 0.0 if task.rate is None else task.rate.per_second(now)
        share, end = round(self._guaranteed(task, now), 3), self.seconds_left(name)
        return TaskStatus(
            name, task.state, done, left, round(rate, 3), end, share, hurried=task.hurried
        )

    def seconds_left(self, name: str) -> float | None:
        """Return the seconds until a task has done all that it can do now.

        None if that is unknown or the task is paused. Raises `KeyError` if there is no such task.
        """
        task, now = self._tasks[name], self._clock.seconds()
        left = task.counts()[1] if task.due is None else task.due()
        if left is None or task.paused:
            return None
        running = now - task.began if task.running is not None else 0.0
        work = task.forecast.left(left, running)
        if work is None:
            return None
        if task.hurried:
            return round(work, 1)
        waited = 0.0 if task.restoring_since is None else now - task.restoring_since
        share = self._admission.effective_share(now, task.granted()) * self._part(task)
        tasks = self._restoring(task) if task.is_restoring() else inf
        return round(seconds_until(work, waited, tasks, share), 1)

    def throttle_status(self) -> ThrottleStatus:
        """Return what all tasks together may use at this moment."""
        now, admission = self._clock.seconds(), self._admission
        return ThrottleStatus(admission.share(now), admission.p99(now), admission.limit)

    def step_counts(self) -> dict[str, int]:
        """Return the number of steps of each task, including those that failed."""
        return {task.name: task.steps for task in self._tasks.values()}

    # Stepping.

    def _later(self, task: Task, seconds: float) -> None:
        if task.timer is not None and task.timer.active():
            task.timer.cancel()
        if not task.paused:
            task.timer = self._clock.callLater(seconds, self._run, task)

    def _wait(self, task: Task) -> float:
        """Return how many seconds of its last pause a task still has to wait."""
        # The bound matters if the clock is set back during a pause.
        return min(max(0.0, task.not_before - self._clock.seconds()), THROTTLE_MAX_S)

    def _rest(self, task: Task) -> float:
        """Return the seconds until the last beat within the pause of an idle task."""
        if task.idle_s < IDLE_BEAT_S:
            return task.idle_s
        past_beat = (self._clock.seconds() - self._began + task.idle_s) % IDLE_BEAT_S
        # A step that ended just before a beat must not be repeated at that beat.
        return task.idle_s - past_beat if past_beat < IDLE_BEAT_S * 0.9 else task.idle_s

    @timed
    def _run(self, task: Task) -> None:
        task.woken = False
        running(task.name)  # A turn of the reactor that takes long is then blamed on this task.
        task.running = Deferred.fromCoroutine(self._step(task))
        task.running.addCallbacks(
            self._stepped, self._failed, callbackArgs=(task,), errbackArgs=(task,)
        )

    async def _step(self, task: Task) -> bool:
        """Do one step, measure it, and set the pause that it costs."""
        began = task.began = self._clock.seconds()
        try:
            more = await task.step()
        finally:
            task.steps += 1
        now, done = self._clock.seconds(), task.counts()[0]
        if task.rate is not None:
            task.rate.add_count(now, done)
        task.forecast.add_step(now - began if more else 0.0, done)
        if not task.is_restoring():
            task.restoring_since = None
            task.hurried = task.hurried and more
        elif task.restoring_since is None:
            task.restoring_since = began
        if more:
            if self._crowded():
                self._admission.queue_overflowed(now)
            took, part, least = now - began, self._part(task), self._guaranteed(task, now)
            pause = self._admission.pause(now, took, part, task.granted(), least)
            task.not_before = now + pause
        return more

    def _guaranteed(self, task: Task, now: float) -> float:
        """Return the share of time that a task has however long clients wait, from 0 to 1."""
        if task.hurried:
            return 1.0
        if task.restoring_since is None:
            return 0.0
        return guaranteed_share(now - task.restoring_since, self._restoring(task))

    def _restoring(self, task: Task) -> int:
        """Return how many busy tasks restore copies or capacity, including `task`."""
        return 1 + sum(
            other.restoring_since is not None and other.busy and not other.paused
            for other in self._tasks.values()
            if other is not task
        )

    def _part(self, task: Task) -> float:
        """Return the part of the common share that belongs to `task`, above 0 and up to 1."""
        all_busy = sum(
            other.weight
            for other in self._tasks.values()
            if other is task or (other.busy and not other.paused)
        )
        return task.weight / all_busy

    def _stepped(self, more: bool, task: Task) -> None:
        task.running, task.faults, task.busy = None, 0, more
        if self._stopping:
            return
        if more:
            self._later(task, max(task.busy_s, self._wait(task)))
        else:
            self._later(task, task.busy_s if task.woken else self._rest(task))

    def _failed(self, failure: Failure, task: Task) -> None:
        task.running, task.busy, task.woken = None, False, False
        if self._stopping:
            return
        task.faults += 1
        if failure.check(DynamoError, CancelledError):
            log.debug(
                "Background task {task} could not go on and is tried again later: {why}",
                task=task.name,
                why=failure.getErrorMessage(),
            )
        else:
            log.failure(
                "Background task {task} failed and is tried again later",
                failure=failure,
                task=task.name,
            )
        self._later(task, min(task.idle_s * 2 ** min(task.faults, 6), PAUSE_MAX_S))
