"""Tells garbage collection which fragments set-aside files no longer need."""

from collections.abc import Iterable
from contextlib import suppress
from itertools import islice

import attrs

from dynamo.common.bounds import BoundedMap
from dynamo.errors import DynamoError
from dynamo.features.erasure_coding.messages import (
    Content,
    NameFragments,
)
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.scanner import QUEUE_MAX
from dynamo.features.erasure_coding.work_queue import BATCH


@attrs.define(eq=False, repr=False)
class SetAsideFragmentTracker:
    """Reports the contents of files that were restored or discarded."""

    plans: CodePlanRegistry
    _released: BoundedMap[Content, None] = attrs.field(factory=lambda: BoundedMap(QUEUE_MAX))
    """Contents to report to their purge leaders. The holders' next scan finds forgotten ones."""

    def release(self, contents: Iterable[Content]) -> None:
        """Queue the contents of files that were discarded or restored for garbage collection."""
        self._released.update(dict.fromkeys(contents))

    async def report_released(self) -> bool:
        """Report a batch of released contents to their purge leaders. Return True on progress."""
        plans = self.plans
        contents_by_leader: dict[str, list[Content]] = {}
        for content in list(islice(self._released, BATCH)):
            del self._released[content]
            if plan := plans.plan_for(content[0]):
                leader = plans.purge_leader(plan, content[1])
                contents_by_leader.setdefault(leader, []).append(content)
        has_reported = False
        for leader, contents in contents_by_leader.items():
            if plans.view.is_healthy(leader):
                with suppress(DynamoError):
                    await plans.view.replica(leader).call(NameFragments(tuple(contents)))
                    has_reported = True
                    continue
            self.release(contents)
        return has_reported
