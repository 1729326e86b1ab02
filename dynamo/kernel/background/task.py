"""The base of all background tasks. `dynamo.kernel.background.runner` steps them.

A task states its own name, pace and wake-ups. `dynamo.kernel.assembly.background` builds those of
the kernel, and takes those of features.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Literal, Protocol

WakeUp = Literal["member_up", "member_down", "ring"]
"""A member is alive again, or no longer; the layout has changed, or a member has taken it."""


class TaskRunner(Protocol):
    """The methods of `dynamo.kernel.background.runner.Runner` that a task calls, by its name."""

    def wake(self, name: str) -> None: ...
    def is_hurried(self, name: str) -> bool: ...
    def seconds_left(self, name: str) -> float | None: ...
    async def give_way(self, name: str) -> None: ...


class Task(ABC):
    """A kind of background work."""

    name: str
    """The name that operators see. It must stay."""

    idle_s: float
    """Most seconds after which an idle task is stepped although nothing woke it."""

    busy_s = 0.01
    """The shortest pause between two steps, in seconds."""

    weight = 1.0
    """The task's part of the share of all busy tasks, relative to their weights."""

    wakes_on: tuple[WakeUp, ...] = ()

    needs_membership = True
    """False if the task also runs while this node is no member of the cluster."""

    runner: TaskRunner | None = None
    """None until the node has started."""

    @abstractmethod
    async def step(self) -> bool:
        """Do a bounded piece of work. Return True if there is more to do now."""

    def progress(self) -> tuple[int, int | None] | None:
        """Return how much was done since the process started, and how much is left if that is
        known. Each task has its own unit. If this returns None, steps are counted."""
        return None

    def due(self) -> int | None:
        """Return how much of the work that is left can be done now, None if that is unknown."""
        progress = self.progress()
        return None if progress is None else progress[1]

    def granted_share(self) -> float:
        """Return the share of time, from 0 to 1, that the peers of this task allow."""
        return 1.0

    def is_restoring(self) -> bool:
        """Return True while the cluster lacks copies or capacity that this task restores. The task
        has a guaranteed share for as long."""
        return False

    def member_appeared(self, name: str) -> None:  # noqa: B027
        """Note that a member has come up."""

    def hurry(self) -> None:  # noqa: B027
        """Begin periodic work now, because an operator has asked for it."""

    def wake(self) -> None:
        """Have the next step begin soon, because there is something to do."""
        if self.runner is not None:
            self.runner.wake(self.name)

    async def give_way(self) -> None:
        """Make the pause that the running step has cost so far. Without clients there is none.

        A step that cannot be short, such as the copy of a large file, calls this before each piece.
        """
        if self.runner is not None:
            await self.runner.give_way(self.name)

    def is_hurried(self) -> bool:
        """Return True if an operator wants this task to end soon."""
        return self.runner is not None and self.runner.is_hurried(self.name)

    def seconds_left(self) -> float | None:
        """Return the seconds until all that is `due` is done, None if that is unknown."""
        return None if self.runner is None else self.runner.seconds_left(self.name)
