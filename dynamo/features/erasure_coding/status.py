"""Erasure coding status for operators: bucket totals, fragment locations, problems and metrics."""

from collections import Counter
from collections.abc import Iterable, Iterator

import attrs

from dynamo.features.erasure_coding.conversion import EncodingTask
from dynamo.features.erasure_coding.garbage_collection import FragmentCollector
from dynamo.features.erasure_coding.messages import (
    BucketCoding,
    CodingReply,
    FragmentsReply,
    ListFragments,
    ReadCoding,
)
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rebalance import FragmentRebalance
from dynamo.features.erasure_coding.repair import FragmentRepairTask
from dynamo.features.erasure_coding.rules import problems
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.totals import TIMEOUT_S, CodedTotal, read_totals
from dynamo.kernel.hosts import host_of
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.replica.fan_out import query_members
from dynamo.ops.problems.rules.snapshot import Problem


@attrs.define(eq=False, repr=False)
class CodingStatusCollector:
    """Collects erasure coding status from the local tasks and from peers."""

    plans: CodePlanRegistry
    coding: EncodingTask
    rebuilding: FragmentRepairTask
    rebalance: FragmentRebalance
    freeing: FragmentCollector

    async def report_progress(self, op: ReadCoding) -> CodingReply:
        """Report this member's progress in each bucket."""
        plans = self.plans.list_watched()
        if op.measures:
            await self.rebalance.meter.refresh(plans)
        return CodingReply(tuple(map(self._describe_bucket, plans)), lacks_fragments=False)

    def _describe_bucket(self, plan: CodePlan) -> BucketCoding:
        bucket_id = plan.bucket_id
        scan = self.coding.scans.get(plan.bucket_id)
        total = self.coding.totals.get(bucket_id)
        tasks = (self.rebuilding, self.rebalance, self.coding)
        sizes = [max((total or Counter())[name], 0) for name in ("coded", "stored", "waiting")]
        reason = next(filter(None, (task.wait_reason(bucket_id) for task in tasks)), "")
        is_counted = total is not None and scan is not None and scan.cursor is None
        is_busy = any(task.is_busy() for task in tasks)
        state = is_counted, is_busy, reason, self.rebuilding.is_checking(plan)
        measurement = self.rebalance.meter.latest_result(plan)
        usage = None if measurement is None else measurement.usage
        return BucketCoding(bucket_id, sizes[0], sizes[1], sizes[2], *state, usage)

    async def totals(
        self, plans: Iterable[CodePlan], *, measures: bool = True
    ) -> dict[bytes, CodedTotal]:
        return await read_totals(self.plans.view, self.coding.clock, plans, measures=measures)

    async def find_fragments(self, plan: CodePlan, key: bytes) -> dict[str, FragmentsReply]:
        """Query all members for a key's fragments, including those of earlier schemes."""
        op = ListFragments(plan.bucket_id, key)
        view = self.plans.view
        healthy_members = filter(view.is_healthy, self.plans.all_members())
        return (await query_members(view, self.coding.clock, healthy_members, op, TIMEOUT_S))[0]

    def problems(self) -> Iterator[Problem]:
        view = self.plans.view
        if reason := self.freeing.wait_reason():
            yield problems.freeing_waits(host_of(view.name), reason)
        if sizes := self.freeing.orphans.list_sizes():
            yield problems.fragments_orphaned(view.name, len(sizes), sum(sizes))
        for plan in filter(None, map(self.plans.plan_for, self.coding.totals)):
            name = plan.bucket.name
            total = self.coding.totals[plan.bucket_id]
            if total["waiting"] > 0 and (reason := self.coding.wait_reason(plan.bucket_id)):
                yield problems.coding_waits(name, total["waiting"], reason)
            if self.rebalance.client.full_holders and (
                reason := self.rebalance.wait_reason(plan.bucket_id)
            ):
                yield problems.conversion_waits(name, reason)

    def readings(self) -> Iterator[Gauge]:
        """Yield this member's metrics, if any bucket uses erasure coding."""
        if not self.plans.watched_buckets:
            return
        totals = [(t, p) for i, t in self.coding.totals.items() if (p := self.plans.plan_for(i))]
        sizes = {
            (state,): sum(total[state] for total, plan in totals if plan.k > 1)
            for state in ("coded", "waiting")
        }
        builder = self.rebalance.builder
        yield Gauge("large_file_bytes", sizes, ("state",))
        yield Gauge("fragments_built", {(): builder.built_count}, counter=True)
        yield Gauge("chunks_computed", {(): builder.readers.decoded_count}, counter=True)
