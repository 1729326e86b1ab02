"""Detects background tasks that have stopped making progress."""

from collections.abc import Collection

import attrs

from dynamo.kernel.background.runner import Runner, UnfinishedTask
from dynamo.ops.problems.examiner import CHECK_INTERVAL_S
from dynamo.ops.problems.rules.task_rules import STALLED_S, is_stall_explained


@attrs.define(eq=False, repr=False)
class TaskStallDetector:
    """Counts the self-checks during which a task failed or stayed in one step, without progress.

    Unlike a timer, this does not blame a task for a pause of the process. The count restarts while
    another problem explains the failure, so the task also has time to recover afterwards.
    """

    runner: Runner
    _unchanged: dict[str, tuple[UnfinishedTask, int]] = attrs.field(factory=dict)

    def poll(self, codes: Collection[str]) -> None:
        """Examine the tasks. Call this every `CHECK_INTERVAL_S` with the current problem codes."""
        self._unchanged = {
            work.name: (work, self._count_stalled_checks(work) + 1)
            for work in self.runner.list_unfinished()
            if not is_stall_explained(work.name, codes)
        }

    def stalled_tasks(self) -> dict[str, str]:
        """Return the stalled tasks with their last failure, which is "" if a step hangs."""
        checks_max = STALLED_S / CHECK_INTERVAL_S
        return {
            name: work.reason
            for name, (work, checks) in self._unchanged.items()
            if checks > checks_max
        }

    def _count_stalled_checks(self, work: UnfinishedTask) -> int:
        previous, checks = self._unchanged.get(work.name, (work, 0))
        return checks if previous.progress == work.progress else 0
