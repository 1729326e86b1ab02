"""Collects the erasure coding inputs for ring change plans and capacity forecasts."""

from collections import Counter
from collections.abc import Mapping

import attrs

from dynamo.features.erasure_coding.rules.forecast import (
    CodedFilesForecast,
    storage_shares,
)
from dynamo.features.erasure_coding.status import CodingStatusCollector
from dynamo.kernel.redundancy.service import RedundancyService
from dynamo.ops.capacity.fit import DiskUsage
from dynamo.ops.capacity.store import usable_bytes
from dynamo.ops.erasure_coding_forecasts import ErasureCodingForecaster
from dynamo.runtime.worker_threads import Executor


@attrs.define(eq=False, repr=False)
class CodeForecaster(ErasureCodingForecaster):
    """Builds forecasts from the current cluster status."""

    status: CodingStatusCollector
    in_thread: Executor
    redundancy: RedundancyService

    async def forecast(self) -> CodedFilesForecast | None:
        if not (plans := self.status.plans.list_watched()):
            return None
        totals = await self.status.totals(plans, measures=False)
        grades = (await self.redundancy.survey()).coded_buckets
        # An unverified bucket may still be readable, so assume zero redundancy rather than loss.
        verified_spare = {
            bucket_id: grade.spare if grade.state == "unavailable" else max(grade.spare, 0)
            for bucket_id, grade in grades.items()
        }
        sizes = {}
        owned_bytes = Counter[str]()
        for plan in plans:
            total = totals[plan.bucket_id]
            if total.coded_bytes or not total.is_exact:  # An unresponsive member may own some.
                sizes[plan] = total.coded_bytes
            owned_bytes.update(total.owned_bytes)
        free_space = {
            member.name: DiskUsage(member.disk.id or member.name, usable_bytes(member.disk), 0)
            for member in self.status.plans.view.members()
            if member.disk is not None
        }
        return CodedFilesForecast(sizes, owned_bytes, verified_spare, free_space)

    async def storage_shares(self) -> Mapping[str, Mapping[str, float]]:
        plans_by_code = {
            plan.in_use: plan for plan in self.status.plans.list_watched() if plan.k > 1
        }
        if not plans_by_code:
            return {}
        return await self.in_thread(
            lambda: {c: storage_shares(plans_by_code[c]) for c in sorted(plans_by_code)}
        )
