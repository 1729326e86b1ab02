"""Capacity monitoring: periodic samples, `GET /v1/room` and the capacity metrics."""

from collections.abc import Iterable, Iterator, Mapping

import attrs
from twisted.internet.defer import Deferred

from dynamo.api.cluster import BucketSizeJson, DisksJson, GrowthJson, RoomJson, RoomSampleJson
from dynamo.errors import DynamoError
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotal, BucketTotalsCollector
from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.log import make_logger
from dynamo.ops.capacity.quotas import rank_by_quota
from dynamo.ops.capacity.rules import DAY_S, MemberDiskUsage, combine_capacity
from dynamo.ops.capacity.store import UsageHistoryStore, usable_bytes, usable_metadata_bytes
from dynamo.ops.erasure_coding_forecasts import ErasureCodingForecaster
from dynamo.runtime.checks import CheckRunner
from dynamo.text.timestamps import timestamp

LISTED_BUCKETS_MAX = 100
"""The maximum number of buckets in `GET /v1/room`, largest first."""

METERED_BUCKETS_MAX = 1000
"""This many of the largest buckets have metrics, and as many of those nearest to their quota."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class CapacityMonitor:
    """One node's view of the cluster's capacity."""

    store: UsageHistoryStore
    totals: BucketTotalsCollector
    buckets: BucketTable
    node_state: NodeState
    checks: CheckRunner
    codes: ErasureCodingForecaster = attrs.field(factory=ErasureCodingForecaster)

    _largest_buckets: list[tuple[str, BucketTotal]] = attrs.field(factory=list)
    """The (name, totals) of each bucket at the last count, largest first."""

    _file_systems: dict[str, str] = attrs.field(factory=dict)
    """Each member's last known file system ID, so that down members still count toward its
    usage."""

    _counted_at: float | None = None
    _is_sampling: bool = False
    _is_stopped: bool = False

    def poll(self) -> None:
        """Update the growth rate, and take a sample if one is due. Called periodically."""
        store = self.store
        view = self.totals.view
        if store.disk.health.space is None or not view.joined:
            return
        if view.second_ring is not None or self.node_state.is_refilling:
            store.record_rebalancing()
        store.measure()
        if not self._is_sampling and store.history.is_due(store.wall_clock()):
            self._is_sampling = True
            Deferred.fromCoroutine(self._record_sample()).addErrback(
                lambda failure: log.failure("Could not record disk usage", failure=failure)
            )

    def stop(self) -> None:
        self._is_stopped = True

    async def _record_sample(self) -> None:
        try:
            used_bytes = await self._refresh_totals()
            space = self.store.disk.health.space
            if used_bytes is not None and space is not None and not self._is_stopped:
                await self.store.add(used_bytes, space)
        except DynamoError as error:
            log.debug("Could not record disk usage: {why}", why=error)
        finally:
            self._is_sampling = False

    async def _refresh_totals(self) -> int | None:
        """Refresh the bucket totals and return their sum, or None if no member responds."""
        buckets = list(self.buckets.live.values())
        self._counted_at = self.totals.clock.seconds()
        totals = await self.totals.count(buckets) if buckets else {}
        self._largest_buckets = sorted(totals.items(), key=lambda item: (-item[1].bytes, item[0]))
        return sum(total.bytes for total in totals.values()) if totals or not buckets else None

    async def report(self) -> RoomJson:
        """Build the response of `GET /v1/room`. Unknown values are None."""
        view = self.totals.view
        history = self.store.history
        await view.refresh()
        used_bytes = await self._refresh_totals() if view.joined else None
        shares_by_scheme = await self.codes.storage_shares()
        replica_shares = self._replica_shares()
        coded_capacities = {
            scheme: combine_capacity(self._member_disks(shares))
            for scheme, shares in shares_by_scheme.items()
        }
        now = self.store.wall_clock()
        disks = list(self._member_disks(replica_shares))
        capacity = combine_capacity(disks)
        growth = None if used_bytes is None else history.growth(now, used_bytes)
        reporting_hosts = {disk.node for disk in disks}
        past_sizes = [(sample.at, sample.files) for sample in history.samples_until(now)]
        return RoomJson(
            used=used_bytes,
            exact=used_bytes is not None and all(total.exact for _, total in self._largest_buckets),
            fits=None if capacity is None else capacity.fits,
            fits_coded={
                scheme: coded_capacity.fits
                for scheme, coded_capacity in coded_capacities.items()
                if coded_capacity is not None
            },
            copies=self._count_replicas(),
            disks=None if capacity is None else DisksJson(capacity.size, capacity.free),
            not_counted=[host for host in self._list_hosts() if host not in reporting_hosts],
            growth=None if growth is None else GrowthJson(growth[0], round(growth[1] / DAY_S, 3)),
            full_in_seconds=None if capacity is None else capacity.full_in_s,
            full_first=None if capacity is None else capacity.full_first,
            buckets=[
                BucketSizeJson(name, total.bytes, total.objects, total.exact)
                for name, total in self._largest_buckets[:LISTED_BUCKETS_MAX]
            ],
            bucket_count=len(self._largest_buckets),
            history=[
                RoomSampleJson(timestamp(int(sampled_at * 1000)), size)
                for sampled_at, size in (
                    past_sizes if used_bytes is None else [*past_sizes, (now, used_bytes)]
                )
            ],
        )

    def _count_replicas(self) -> int:
        return min(self.totals.defaults.n, len(self._list_hosts()))

    def _list_hosts(self) -> list[str]:
        return hosts_of(member.name for member in self.totals.view.ring.members)

    def _replica_shares(self) -> dict[str, float]:
        """Return the fraction of all files that each ring member stores."""
        ring = self.totals.view.ring
        partition_counts = {
            member.name: ring.partitions_owned(member.name) for member in ring.members
        }
        total = max(sum(partition_counts.values()), 1)
        copies = self._count_replicas()
        return {name: copies * count / total for name, count in partition_counts.items()}

    def _member_disks(self, shares: Mapping[str, float]) -> Iterator[MemberDiskUsage]:
        """Yield the known disks of the members in `shares`."""
        view = self.totals.view
        members = view.members()
        # For a process that is down, use the disk reported by another process of its host.
        host_disks = {host_of(member.name): member.disk for member in members if member.disk}
        for host in {host_of(member.name) for member in view.ring.members if member.size}:
            host_disks.pop(host, None)  # Each of its processes has a disk of its own.
        previous_ids = self._file_systems
        disk_ids = {m.name: m.disk.id if m.disk else previous_ids.get(m.name, "") for m in members}
        self._file_systems = disk_ids
        disks_by_id = {m.disk.id: m.disk for m in members if m.disk and m.disk.id}
        for member in members:
            disk = (
                member.disk
                or host_disks.get(host_of(member.name))
                or disks_by_id.get(disk_ids[member.name])
            )
            if disk is not None and member.name in shares:
                yield MemberDiskUsage(
                    node=host_of(member.name),
                    id=disk.id,
                    size=disk.size,
                    free=usable_bytes(disk),
                    bytes_per_day=disk.bytes_per_day,
                    share=shares[member.name],
                )

    async def refresh_stale_totals(self) -> None:
        """Refresh the bucket totals unless they are recent.

        Every node is scraped, and each refresh queries every member. Caching for one second per
        member limits the load on each node to one query per second.
        """
        view = self.totals.view
        counted_at = self._counted_at
        if view.joined and (
            counted_at is None or self.totals.clock.seconds() >= counted_at + len(view.ring.members)
        ):
            await self.checks.run_async("bucket totals", self._refresh_totals)

    def readings(self) -> Iterable[Gauge]:
        """Yield the metrics of this node's disk, and of the buckets in the whole cluster."""
        space = self.store.disk.health.space_with_growth_rate()
        if space is not None:
            yield Gauge("disk_size_bytes", {(): space.size})
            yield Gauge("disk_free_bytes", {(): usable_bytes(space)})
            if space.metadata_size:
                yield Gauge("metadata_size_bytes", {(): space.metadata_size})
                yield Gauge("metadata_free_bytes", {(): usable_metadata_bytes(space)})
            if space.inodes:
                yield Gauge("disk_inodes", {(): space.inodes})
                yield Gauge("disk_free_inodes", {(): space.inodes_free})
            if space.bytes_per_day is not None:
                yield Gauge("disk_growth_bytes_per_day", {(): space.bytes_per_day})
        yield from self._bucket_gauges()

    def _bucket_gauges(self) -> Iterator[Gauge]:
        totals = dict(self._largest_buckets)
        ranking = rank_by_quota(self.buckets.live.values(), totals)
        metered = dict(self._largest_buckets[:METERED_BUCKETS_MAX])
        metered |= {u.bucket.name: totals[u.bucket.name] for u in ranking[:METERED_BUCKETS_MAX]}
        quotas = {(u.bucket.name,): u.max_bytes for u in ranking if u.bucket.name in metered}
        yield Gauge("bucket_bytes", {(n,): t.bytes for n, t in metered.items()}, ("bucket",))
        yield Gauge("bucket_objects", {(n,): t.objects for n, t in metered.items()}, ("bucket",))
        yield Gauge("bucket_quota_bytes", quotas, ("bucket",))
        yield Gauge("buckets_estimated", {(): sum(not total.exact for total in totals.values())})
