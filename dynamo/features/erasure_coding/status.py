"""Erasure coding status for operators: bucket totals, fragment locations, problems and metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

import attrs

from dynamo.features.erasure_coding.conversion import Conversion
from dynamo.features.erasure_coding.garbage_collection import FragmentCollector
from dynamo.features.erasure_coding.holder import Holder
from dynamo.features.erasure_coding.messages import (
    BucketCoding,
    CodingReply,
    FragmentsReply,
    ListFragments,
    ReadCoding,
)
from dynamo.features.erasure_coding.plans import Plans
from dynamo.features.erasure_coding.rebalance import FragmentRebalance
from dynamo.features.erasure_coding.repair import FragmentRepair
from dynamo.features.erasure_coding.rules import problems
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.kernel.hosts import host_of
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.replica.fan_out import ask_members
from dynamo.kernel.wire.message import PeerRequest, Reply
from dynamo.ops.problems.rules.snapshot import Problem

TIMEOUT_S = 2.0
"""The timeout of status requests, in seconds."""


@attrs.frozen
class CodedTotal:
    """The large files of a bucket on all members, in bytes. Each file counts once."""

    coded: int
    saved: int
    """The disk space saved compared with replication."""

    is_measured: bool
    """False if `saved` is an estimate."""

    waiting: int
    is_exact: bool
    is_busy: bool
    why: str
    is_checking: bool
    owned: Mapping[str, int]
    """The size of the coded files whose records each member owns."""


@attrs.define(eq=False)
class CodeStatus:
    """Collects erasure coding status from the local tasks and from peers."""

    plans: Plans
    coding: Conversion
    rebuilding: FragmentRepair
    rebalance: FragmentRebalance
    freeing: FragmentCollector
    holder: Holder

    async def describe_own(self, op: ReadCoding) -> CodingReply:
        """Report this member's progress in each bucket."""
        plans = list(filter(None, map(self.plans.of, self.plans.watched)))
        if op.measures:
            await self.rebalance.meter.refresh(plans)
        lacks = bool(self.holder.builder.builds)
        return CodingReply(tuple(map(self._describe, plans)), lacks)

    def _describe(self, plan: CodePlan) -> BucketCoding:
        bucket_id, scan = plan.bucket_id, self.coding.scans.get(plan.bucket_id)
        total, tasks = (
            self.coding.totals.get(bucket_id),
            (self.rebuilding, self.rebalance, self.coding),
        )
        sizes = [max((total or Counter())[name], 0) for name in ("coded", "stored", "waiting")]
        why = next(filter(None, (task.why_waiting(bucket_id) for task in tasks)), "")
        is_counted = total is not None and scan is not None and scan.cursor is None
        is_busy = any(task.is_busy() for task in tasks)
        state = is_counted, is_busy, why, self.rebuilding.is_checking(plan)
        measured = self.rebalance.meter.result(plan)
        usage = None if measured is None else measured.usage
        return BucketCoding(bucket_id, sizes[0], sizes[1], sizes[2], *state, usage)

    async def totals(
        self, plans: Iterable[CodePlan], *, measures: bool = True
    ) -> dict[bytes, CodedTotal]:
        """Return cluster totals by bucket id, extrapolating for unresponsive members."""
        ring = self.plans.view.ring
        owned = {member.name: ring.partitions_owned(member.name) for member in ring.members}
        replies = await self._ask(owned, ReadCoding(measures))
        share = sum(owned[name] for name in replies) / max(sum(owned.values()), 1)
        parts: dict[bytes, dict[str, BucketCoding]] = {}
        for name, reply in replies.items():
            for part in reply.buckets:
                parts.setdefault(part.bucket_id, {})[name] = part
        totals = {}
        for plan in plans:
            by_member = parts.get(plan.bucket_id, {})
            found = by_member.values()
            seen = max(min(plan.copies, len(ring.hosts)) * share, 1.0)
            totals[plan.bucket_id] = CodedTotal(
                coded=round(sum(part.coded for part in found) / seen),
                saved=_saved_bytes(plan, list(found), min(plan.copies, len(ring.hosts)), seen),
                is_measured=measures and all(part.usage and part.usage.is_exact for part in found),
                waiting=round(sum(part.waiting for part in found) / seen),
                is_exact=sum(part.is_counted for part in found) == len(owned),
                is_busy=any(part.is_busy for part in found),
                why=next((part.why for part in found if part.why), ""),
                is_checking=any(part.is_checking for part in found),
                owned={name: part.coded for name, part in by_member.items()},
            )
        return totals

    async def find_fragments(self, plan: CodePlan, key: bytes) -> dict[str, FragmentsReply]:
        """Query all members for a key's fragments, including those of earlier schemes."""
        op = ListFragments(plan.bucket_id, key)
        return await self._ask(self.plans.all_members(), op)

    async def _ask(self, names: Iterable[str], op: PeerRequest[Reply]) -> dict[str, Reply]:
        view = self.plans.view
        asked = filter(view.is_healthy, names)
        return (await ask_members(view, self.coding.clock, asked, op, TIMEOUT_S))[0]

    def problems(self) -> Iterator[Problem]:
        view = self.plans.view
        if why := self.freeing.why_waiting():
            yield problems.freeing_waits(host_of(view.name), why)
        for plan in filter(None, map(self.plans.of, self.coding.totals)):
            name, total = plan.bucket.name, self.coding.totals[plan.bucket_id]
            if total["waiting"] > 0 and (why := self.coding.why_waiting(plan.bucket_id)):
                yield problems.coding_waits(name, total["waiting"], why)
            if self.rebalance.client.full and (why := self.rebalance.why_waiting(plan.bucket_id)):
                yield problems.conversion_waits(name, why)

    def readings(self) -> Iterator[Gauge]:
        """Yield this member's metrics, if any bucket uses erasure coding."""
        if not self.plans.watched:
            return
        totals = [(t, p) for i, t in self.coding.totals.items() if (p := self.plans.of(i))]
        sizes = {
            (state,): sum(total[state] for total, plan in totals if plan.k > 1)
            for state in ("coded", "waiting")
        }
        builder = self.holder.builder
        yield Gauge("large_file_bytes", sizes, ("state",))
        yield Gauge("fragments_built", {(): builder.built}, counter=True)
        yield Gauge("chunks_computed", {(): builder.readers.computed}, counter=True)


def _saved_bytes(plan: CodePlan, parts: list[BucketCoding], copies: int, seen: float) -> int:
    """Return the disk space that erasure coding saves in a bucket.

    The members in `parts` have `seen` of the `copies` records of each file. If one of them has not
    measured its fragments, the result is calculated from the sizes of the files.
    """
    usages = [part.usage for part in parts if part.usage is not None]
    if len(usages) < len(parts):
        return round(sum(copies * part.coded - part.stored for part in parts) / seen)
    compression = sum(u.data_stored for u in usages) / max(sum(u.data for u in usages), 1)
    # Only the owners that hold a fragment have counted their replica.
    replicas = sum(u.replicas for u in usages) * max(copies / plan.terms.holders, 1)
    return round((replicas * compression - sum(u.stored for u in usages)) * copies / seen)
