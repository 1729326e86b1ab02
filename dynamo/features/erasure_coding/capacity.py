"""Decides whether the holders have the space to begin a conversion.

A *conversion* builds a fragment of a file that already has replicas, or fragments of another scheme
or placement. The old data is freed only when all holders have their new fragments, so a conversion
needs working space even if it saves space in the end.
"""

from collections import Counter
from collections.abc import Iterable
from functools import partial

import attrs

from dynamo.features.erasure_coding.chunk_lookup import find_fragment_rows
from dynamo.features.erasure_coding.fragment_builder import FragmentBuilder
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.forecast import storage_shares
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.totals import CodedTotal, read_totals
from dynamo.kernel.coordinator.bodies.uploads import BodyReplicator
from dynamo.kernel.hosts import format_member
from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.storage.records import fragment_rows, record_rows
from dynamo.runtime.locks import Lock
from dynamo.text.phrases import format_size

FIT_CACHE_S = 30.0
SHORTAGE_CACHE_S = 2.0
"""Seconds for which each result of a forecast is reused."""

USABLE_FRACTION = 0.9
"""The part of a disk's free space that a change of scheme may take. The rest is for clients."""


def needs_forecast(plan: CodePlan, old_ks: Iterable[int]) -> bool:
    """Return True if the ring may have caused the change from one of these k to the plan's.

    If the operator has lowered k, the space was checked then, or the check was overridden.
    """
    return any(0 < k < plan.k or plan.k < min(k, plan.setting.k) for k in old_ks)


@attrs.define(eq=False, repr=False)
class ConversionSpaceChecker:
    """Checks the free space before a conversion. `bodies` supplies the ordinary chunk size."""

    plans: CodePlanRegistry
    builder: FragmentBuilder
    bodies: BodyReplicator
    _forecast: tuple[list[CodePlan], float, str] = ([], 0.0, "")
    """The plans of the last forecast, its time, and its result."""

    _forecast_lock: Lock = attrs.Factory(Lock)

    async def shortage_reason(self) -> str:
        """Return why the planned fragments of all buckets do not fit on some member, or "".

        Each holder considers all members, because its new fragments free nothing without theirs.
        """
        records = self.plans.records
        if await records.preloader.call(records.chunks.free_bytes) is None:
            return ""
        async with self._forecast_lock:
            clock = self.builder.readers.clock
            plans = self.plans.list_watched()
            cached_plans, cached_at, reason = self._forecast
            if cached_plans != plans or clock.seconds() >= cached_at + (
                SHORTAGE_CACHE_S if reason else FIT_CACHE_S
            ):
                totals = await read_totals(self.plans.view, clock, plans)
                reason = self._describe_shortage({plan: totals[plan.bucket_id] for plan in plans})
                self._forecast = plans, clock.seconds(), reason
            return reason

    def _describe_shortage(self, totals: dict[CodePlan, CodedTotal]) -> str:
        view = self.plans.view
        file_systems = {m.name: m.disk.id for m in view.members() if m.disk and m.disk.id}
        growth = Counter[str]()
        free_bytes: dict[str, int] = {}
        for plan, total in totals.items():
            is_unmeasured = view.name not in total.usages and view.ring.has_member(view.name)
            if is_unmeasured or not total.is_counted:
                return f"{format_member(view.name)} is still measuring whether the new scheme fits."
            size = total.content_on_disk
            for name, share in storage_shares(plan).items():
                if (usage := total.usages.get(name)) and usage.free is not None:
                    growth[file_systems.get(name, name)] += round(share * size) - usage.stored
                    free_bytes[name] = max(usage.free, free_bytes.get(name, 0))
        for name in sorted(free_bytes):
            if (
                needed_bytes := growth[file_systems.get(name, name)]
            ) > USABLE_FRACTION * free_bytes[name]:
                return (
                    f"{format_member(name)} needs {format_size(needed_bytes)} more for the scheme "
                    f"that the ring allows, and has only {format_size(free_bytes[name])} free."
                )
        return ""

    def has_ample_space(self, fragment: Fragment, free_bytes: int | None) -> bool:
        """Return True if this build and those in progress need at most half the free space.

        The other half is left for `low_space_conversion`.
        """
        required_bytes = self._required_bytes(fragment, fragment.stripes)
        return free_bytes is None or 2 * required_bytes <= free_bytes

    async def check_fragment_fit(self, plan: CodePlan, fragment: Fragment) -> tuple[bool, bool]:
        """Return whether a fragment fits on the disk, and whether it may use the disk reserve."""
        read_local = partial(self._read_local, plan, fragment)
        chunks, free_bytes, uses_reserve = await self.plans.records.preloader.call(read_local)
        fits = free_bytes is None or self._required_bytes(fragment, chunks) <= free_bytes
        # This follows a rejected request, whose reason must not have expired in between.
        is_refused = self.builder.was_disk_recently_full(uses_reserve=uses_reserve, grace_s=1.0)
        return fits and not is_refused, uses_reserve

    def _read_local(self, plan: CodePlan, fragment: Fragment) -> tuple[int, int | None, bool]:
        """Return the number of chunks to write, the free bytes, and whether these include the
        reserve.

        The reserve may be used if the conversion frees at least as much on this disk.
        """
        records = self.plans.records
        view = records.engine.view()
        rows = find_fragment_rows(view, (plan.bucket_id, fragment.key, content_id(fragment.chunks)))
        old_ks = [fragment_rows.parse_row_key(row)[1] for row in rows]
        record = record_rows.read_stored(
            view, record_rows.RECORDS, plan.bucket_id, fragment.key
        ).record
        is_repaid = any(k <= fragment.k for k in old_ks) or fragment.chunks in record.chunk_lists()
        stored_chunks = sum(
            map(records.chunks.has, fragment.own_chunks[:-1])
        )  # The tail may be split.
        return (
            fragment.stripes - stored_chunks,
            records.chunks.free_bytes(uses_reserve=is_repaid),
            is_repaid,
        )

    def _required_bytes(self, fragment: Fragment, chunks: int) -> int:
        """Return an upper bound on the bytes for a fragment's `chunks` and all running builds."""
        pending_bytes = sum(
            (build.fragment.stripes - len(build.stripe_chunks)) * self._chunk_bytes(build.fragment)
            for build in self.builder.builds.values()
        )
        return chunks * self._chunk_bytes(fragment) + pending_bytes

    def _chunk_bytes(self, fragment: Fragment) -> int:
        return fragment.chunk_bytes or self.bodies.chunk_bytes
