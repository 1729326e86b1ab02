"""Background tasks and a node that a test makes up, for the real runner."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from twisted.internet.task import Clock, deferLater

from dynamo.kernel.background.admission import AdmissionControl
from dynamo.kernel.background.runner import Runner
from dynamo.kernel.background.task import Task
from dynamo.kernel.rebalance.partition_pull import PartitionPuller


class ScriptedTask(Task):
    """A task with the given step. `more` replaces attributes and methods of `Task`."""

    busy_s = 0.0

    def __init__(self, name: str, step: Callable[[], Awaitable[bool]], **more: Any) -> None:
        self.name, self._step = name, step
        assert all(each == "idle_s" or hasattr(Task, each) for each in more)
        vars(self).update(more)

    async def step(self) -> bool:
        return await self._step()


class ScriptedNode:
    """A node that is a member and has short queues, until the test says otherwise."""

    joined, crowded = True, False

    def is_member(self) -> bool:
        return self.joined

    def is_crowded(self) -> bool:
        return self.crowded


def make_runner(
    clock: Clock, admission: AdmissionControl | None = None, node: ScriptedNode | None = None
) -> Runner:
    """Return a runner without tasks."""
    return Runner(clock, admission or AdmissionControl(), node or ScriptedNode())


def slow_down_pulls(monkeypatch: pytest.MonkeyPatch, keys_per_s: float) -> None:
    """Let nodes copy partitions so slowly that a test can watch it."""
    step = PartitionPuller.step

    async def slow_step(puller: PartitionPuller) -> bool:
        clock: Any = puller.clock
        began, keys = clock.seconds(), puller.state.keys
        more = await step(puller)
        owed = (puller.state.keys - keys) / keys_per_s - (clock.seconds() - began)
        if owed > 0:
            await deferLater(clock, owed)
        return more

    monkeypatch.setattr(PartitionPuller, "step", slow_step)
