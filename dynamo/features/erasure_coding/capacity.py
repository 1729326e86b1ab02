"""Decides whether a holder has the space to begin a conversion.

A *conversion* builds a fragment of a file that already has replicas, or fragments of another scheme
or placement. The old data is freed only when all holders have their new fragments, so a conversion
needs working space even if it saves space in the end.
"""

from __future__ import annotations

from functools import partial

import attrs

from dynamo.features.erasure_coding.fragment_builder import Builder
from dynamo.features.erasure_coding.plans import Plans
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.usage import UsageMeter
from dynamo.kernel.coordinator.bodies.uploads import BodyTransfer
from dynamo.kernel.hosts import format_member
from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.storage.records import fragment_rows, record_rows
from dynamo.text.phrases import format_size


@attrs.define(eq=False)
class ConversionCapacity:
    """Checks this member's free space before a conversion. `bodies` supplies the chunk size."""

    plans: Plans
    builder: Builder
    meter: UsageMeter
    bodies: BodyTransfer

    async def why_too_large(self, plan: CodePlan, old_rows: list[bytes]) -> str:
        """Return why the fragments in `old_rows` cannot be converted to `plan` yet, or "".

        A smaller ring lowers k, which enlarges every fragment. This automatic conversion starts
        only if the result fits for all affected buckets.
        """
        grows = any(fragment_rows.split_row(row)[1] > plan.k for row in old_rows)
        if not grows or plan.k == plan.setting.k:
            return ""
        records, name = self.plans.records, format_member(self.plans.view.name)
        free = await records.preloader.call(records.chunks.free_bytes)
        if free is None:
            return ""
        plans = [p for p in map(self.plans.of, self.plans.watched) if p and p.k < p.setting.k]
        await self.meter.refresh(plans)
        results = [found for each in plans if (found := self.meter.result(each))]
        if len(results) < len(plans):
            return f"{name} is still measuring whether the new scheme fits."
        # The conversion itself may have used some of the space since the measurement.
        free = max(free, min((each.free or 0 for each in results if each.growth > 0), default=0))
        growth = sum(each.growth for each in results)
        if growth <= free:
            return ""
        return (
            f"{name} needs {format_size(growth)} more for the scheme that the ring allows, and has "
            f"{format_size(free)} free."
        )

    def has_ample_space(self, fragment: Fragment, free: int | None) -> bool:
        """Return True if this build and those in progress need at most half the free space.

        The other half is left for `low_space_conversion`.
        """
        return free is None or 2 * self._bytes_with(fragment.stripes) <= free

    async def plan_turn(self, plan: CodePlan, fragment: Fragment) -> tuple[bool, bool]:
        """Return whether a fragment fits on the disk, and whether it may use the disk reserve."""
        look = partial(self._read_local, plan, fragment)
        chunks, free, uses_reserve = await self.plans.records.preloader.call(look)
        fits = free is None or self._bytes_with(chunks) <= free
        # This follows a rejected request, whose reason must not have expired in between.
        is_refused = self.builder.was_refused(uses_reserve=uses_reserve, grace_s=1.0)
        return fits and not is_refused, uses_reserve

    def _read_local(self, plan: CodePlan, new: Fragment) -> tuple[int, int | None, bool]:
        """Return the number of chunks to write, the free bytes, and whether these include the
        reserve.

        The reserve may be used if the conversion frees at least as much on this disk.
        """
        records = self.plans.records
        view = records.engine.view()
        prefix = fragment_rows.prefix_of(plan.bucket_id, new.key, content_id(new.chunks))
        old = [fragment_rows.split_row(row)[1] for row in fragment_rows.rows_under(view, prefix)]
        record = record_rows.look(view, record_rows.RECORDS, plan.bucket_id, new.key).record
        is_repaid = any(k <= new.k for k in old) or new.chunks in record.chunk_lists()
        present = sum(map(records.chunks.has, new.own_chunks[:-1]))  # The tail may be split.
        return new.stripes - present, records.chunks.free_bytes(uses_reserve=is_repaid), is_repaid

    def _bytes_with(self, chunks: int) -> int:
        """Return an upper bound on the bytes needed for `chunks` and all builds in progress."""
        left = sum(b.fragment.stripes - len(b.made) for b in self.builder.builds.values())
        return (chunks + left) * self.bodies.chunk_bytes
