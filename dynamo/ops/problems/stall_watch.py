"""Detects background tasks that have stopped making progress."""

from __future__ import annotations

from collections.abc import Collection

import attrs

from dynamo.kernel.background.runner import Runner, UnfinishedWork
from dynamo.ops.problems.examiner import LOOK_S
from dynamo.ops.problems.rules.task_rules import STALLED_S, is_explained


@attrs.define(eq=False)
class StallWatch:
    """Counts the self-checks during which a task failed or stayed in one step, without progress.

    Unlike a timer, this does not blame a task for a pause of the process. The count restarts while
    another problem explains the failure, so the task also has time to recover afterwards.
    """

    runner: Runner
    _unchanged: dict[str, tuple[UnfinishedWork, int]] = attrs.field(factory=dict)

    def look(self, codes: Collection[str]) -> None:
        """Examine the tasks. Call this every `LOOK_S` with the codes of the present problems."""
        self._unchanged = {
            work.name: (work, self._count_looks(work) + 1)
            for work in self.runner.list_unfinished()
            if not is_explained(work.name, codes)
        }

    def stalled(self) -> dict[str, str]:
        """Return the stalled tasks with their last failure, which is "" if a step hangs."""
        checks_max = STALLED_S / LOOK_S
        return {
            name: work.why
            for name, (work, checks) in self._unchanged.items()
            if checks > checks_max
        }

    def _count_looks(self, work: UnfinishedWork) -> int:
        previous, checks = self._unchanged.get(work.name, (work, 0))
        return checks if previous.progress == work.progress else 0
