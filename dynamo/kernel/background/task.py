"""The base class of background tasks, which `dynamo.kernel.background.runner` schedules."""

from abc import ABC, abstractmethod
from typing import Literal, Protocol

WakeUp = Literal["member_up", "member_down", "ring"]
"""Events that can wake a task. "ring" means that the layout changed or a member adopted it."""


class TaskRunner(Protocol):
    """The scheduler as a task sees it (`dynamo.kernel.background.runner.Runner`)."""

    def wake(self, name: str) -> None: ...
    def is_hurried(self, name: str) -> bool: ...
    def seconds_left(self, name: str) -> float | None: ...
    async def throttle(self, name: str) -> None: ...


class Task(ABC):
    """Background work that runs in short, throttled steps."""

    name: str
    """The task's name in the API and CLI. It must not change between releases."""

    idle_s: float
    """Polling interval while the task is idle."""

    busy_s = 0.01
    """The shortest pause between two steps, in seconds."""

    weight = 1.0
    """Relative weight when busy tasks divide the background time budget."""

    wakes_on: tuple[WakeUp, ...] = ()

    needs_membership = True
    """False if the task may run before this node has joined the cluster."""

    runner: TaskRunner | None = None
    """The scheduler, or None until the node has started."""

    @abstractmethod
    async def step(self) -> bool:
        """Do a bounded piece of work. Return True if there is more to do now."""

    def progress(self) -> tuple[int, int | None] | None:
        """Return (done, remaining or None) in the task's own unit. By default, steps are
        counted."""
        return None

    def unblocked_work(self) -> int | None:
        """Return the amount of remaining work that is not blocked, or None if unknown."""
        progress = self.progress()
        return None if progress is None else progress[1]

    def failure_reason(self) -> str:
        """Return why work is being retried, or "". A task that handles errors must tell them here,
        until an attempt has succeeded."""
        return ""

    def granted_share(self) -> float:
        """Return the fraction of time that the peers involved allow this task."""
        return 1.0

    def is_restoring(self) -> bool:
        """Return True while the task restores redundancy or capacity, which limits its
        throttling."""
        return False

    def member_appeared(self, name: str) -> None:  # noqa: B027
        """Called when a member comes up."""

    def hurry(self) -> None:  # noqa: B027
        """Begin periodic work now, because an operator has asked for it."""

    def wake(self) -> None:
        """Signal that the task has new work."""
        if self.runner is not None:
            self.runner.wake(self.name)

    async def throttle(self) -> None:
        """Pause as throttling requires. Long steps, such as a large copy, call this between
        chunks."""
        if self.runner is not None:
            await self.runner.throttle(self.name)

    def is_hurried(self) -> bool:
        """Return True if an operator has disabled throttling for this task."""
        return self.runner is not None and self.runner.is_hurried(self.name)

    def seconds_left(self) -> float | None:
        """Estimate when the unblocked work will be finished, or return None if unknown."""
        return None if self.runner is None else self.runner.seconds_left(self.name)
