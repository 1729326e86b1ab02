"""Estimates what each disk holds after a change of the ring, or of a replication factor."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache

import attrs

from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotalsCollector
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView, MemberStatus
from dynamo.kernel.ring.capacity import spread_over_zones, target_replica_shares
from dynamo.kernel.ring.layout.change_plan import LIVE_STATES
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.ops.capacity.fit import DiskForecast, DiskUsage, forecast_disks, warn_of_shortage
from dynamo.ops.capacity.store import usable_bytes
from dynamo.ops.erasure_coding_forecasts import ErasureCodingForecast, ErasureCodingForecaster
from dynamo.runtime.worker_threads import Executor

FILE_OVERHEAD_MAX = 2048
"""A file wastes half a block on average. A smaller one takes at most twice its size."""


@attrs.frozen
class StoredData:
    """What the members store, and how that divides among the replication factors."""

    ring: Ring
    members: list[MemberStatus]
    coded_files: ErasureCodingForecast
    sizes: Mapping[tuple[int, int], int]
    """The logical bytes of the replicated files, by their factor before and after the change."""

    def forecast(self, after: Ring) -> list[DiskForecast] | None:
        """Return the disks that gain data, or None if a member that does reports none.

        This is slow, and may run in a thread.
        """
        sizes = {factors: size for factors, size in self.sizes.items() if size > 0}
        sizes = sizes or {(after.copies, after.copies): 1}
        old_loads = _spread(self.ring, ((old, size) for (old, _), size in sizes.items()))
        new_loads = _spread(after, ((new, size) for (_, new), size in sizes.items()))
        old_fragments, new_fragments = map(self.coded_files.load, (self.ring, after))
        usages = _measure_members(self.members, self.coded_files, old_fragments)
        complete_names = [m.name for m in self.members if m.name in usages and not m.refill]
        replicated_bytes = sum(
            max(usages[name].stored - old_fragments[name], 0) for name in complete_names
        )
        scale = replicated_bytes / (sum(old_loads[name] for name in complete_names) or 1)
        loads = {m.name: scale * new_loads[m.name] + new_fragments[m.name] for m in after.members}
        receivers = {
            name
            for name in loads
            if new_loads[name] > old_loads[name] or new_fragments[name] > old_fragments[name]
        }
        disks = [d for d in forecast_disks(usages, loads) if not receivers.isdisjoint(d.names)]
        is_known = receivers <= usages.keys() or not all(disk.fits for disk in disks)
        return disks if is_known else None


@attrs.define(eq=False, repr=False)
class SpacePlanner:
    view: ClusterView
    buckets: BucketTable
    totals: BucketTotalsCollector
    codes: ErasureCodingForecaster
    in_thread: Executor

    async def measure(
        self, coded_files: ErasureCodingForecast, new_copies: Mapping[str, int] = frozendict()
    ) -> StoredData:
        """Return the present data. `new_copies` has the planned factors, by bucket name."""
        buckets = list(self.buckets.live.values())
        totals = await self.totals.count(buckets) if buckets else {}
        sizes = Counter[tuple[int, int]]()
        for bucket in buckets if totals else ():
            copies = bucket.properties.n or self.view.ring.copies
            size = totals[bucket.name].bytes - coded_files.coded_size(bucket.bucket_id)
            sizes[copies, new_copies.get(bucket.name, copies)] += max(size, 0)
        return StoredData(self.view.ring, self.view.members(), coded_files, sizes)

    async def check_replication(self, factors: Mapping[str, int | None]) -> str:
        """Return a warning if buckets would not fit with these replication factors, or ""."""
        ring = self.view.ring
        new_copies = {name: copies or ring.copies for name, copies in factors.items()}
        if not any(
            bucket.exists and new_copies[bucket.name] > (bucket.properties.n or ring.copies)
            for bucket in map(self.buckets.get, new_copies)
        ):
            return ""
        await self.view.refresh()
        data = await self.measure(
            await self.codes.forecast() or ErasureCodingForecast(), new_copies
        )
        members = self.view.layout.next_members or ring.members
        disks = await self.in_thread(
            lambda: data.forecast(Ring(members, ring.partitions, ring.copies))
        )
        alternative = (
            "Or keep fewer replicas. Otherwise S3 and strict reads can fill the disks, and then "
            "fail, because they first store a file on a majority of its new owners."
        )
        return warn_of_shortage(disks or (), alternative)


def preview_removal(
    ring: Ring, members: list[MemberStatus], hosts: Collection[str]
) -> list[DiskForecast]:
    """Return the disks after the removal of hosts. This is rough, but builds no ring."""
    usages = _measure_members(members, ErasureCodingForecast(), Counter())
    factors = _compute_growth_factors(ring, frozenset(hosts))
    loads = {name: usage.stored * factors.get(host_of(name), 1) for name, usage in usages.items()}
    return forecast_disks(usages, loads)


@lru_cache(maxsize=1)
def _compute_growth_factors(ring: Ring, removed_hosts: frozenset[str]) -> dict[str, float]:
    """Return the factor by which the share of each other host grows."""
    hosts = [host for host in ring.hosts if host not in removed_hosts]
    if len(hosts) < ring.copies:
        return {}
    old_shares = [sum(map(ring.share, ring.members_of(host))) for host in hosts]
    spread = spread_over_zones([ring.zone_by_member[host] for host in hosts], ring.copies)
    weights = [max(share, 1e-9) for share in old_shares]
    new_shares = target_replica_shares(weights, spread, ring.partitions, ring.copies)
    return {host: new / old for host, old, new in zip(hosts, weights, new_shares, strict=True)}


def _measure_members(
    members: Iterable[MemberStatus],
    coded_files: ErasureCodingForecast,
    fragment_bytes: Mapping[str, float],
) -> dict[str, DiskUsage]:
    usages = {}
    for member in members:
        if member.liveness in LIVE_STATES and (disk := member.disk) is not None:
            size = max(member.bytes - coded_files.coded_bytes(member.name), 0)
            size += min(size, FILE_OVERHEAD_MAX * member.objects)
            # Files take less than their size if they are compressed, or share their chunks.
            stored_bytes = min(size + round(fragment_bytes[member.name]), disk.size - disk.free)
            usages[member.name] = DiskUsage(
                disk.id or member.name, usable_bytes(disk), stored_bytes
            )
    return usages


def _spread(ring: Ring, sizes: Iterable[tuple[int, int]]) -> Counter[str]:
    """Return each member's relative load, for these replication factors and logical sizes."""
    loads = Counter[str]()
    for copies, size in sizes:
        copies = min(copies, len(ring.hosts))
        if copies > ring.copies:  # That fills the ring's cache, which a thread must not share.
            ring = Ring(ring.members, ring.partitions, ring.copies)
        for partition in range(ring.partitions):
            for name in ring.owners(partition, copies):
                loads[name] += size
    return loads
