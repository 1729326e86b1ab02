"""Computes each bucket's file count and size from per-node counters.

The counters (`dynamo.kernel.storage.records.bucket_sizes`) are summed and divided by the
replication factor. An unresponsive member's part is extrapolated.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.wire.peer_messages import BucketSizes

TIMEOUT_S = 0.5
"""Timeout for fetching a member's bucket counters."""
CACHE_S = 2.0
"""How long the members' bucket counters are cached."""


@attrs.frozen
class BucketTotal:
    """The file count and size of a bucket."""

    objects: int
    bytes: int
    """The logical size of the bucket's files, before replication."""
    exact: bool
    """False if the totals are estimates, because replicas were missing or in transit."""


@attrs.frozen
class VersionedTotal(BucketTotal):
    """The totals of a versioned bucket. `bytes` includes noncurrent versions."""

    versions: int
    """The number of all versions and delete markers."""


@attrs.define(eq=False)
class BucketTotalsCollector:
    """Collects and sums the members' per-bucket counters."""

    view: ClusterView
    clock: IReactorTime
    defaults: Defaults
    _sizes: dict[str, dict[bytes, tuple[int, int]]] = attrs.field(factory=dict)
    """(files, bytes) by member and bucket id."""
    _hidden_counts: dict[str, dict[bytes, tuple[int, bool]]] = attrs.field(factory=dict)
    """(noncurrent versions and delete markers, whether exact) by member and bucket id."""
    _are_complete: bool = False
    """True if none of the responding members reported missed writes."""
    _fresh_until: float = 0.0

    async def count(self, buckets: Iterable[Bucket]) -> dict[str, BucketTotal]:
        """Return the total of each bucket by name. If no member answers, the result is empty."""
        if self.clock.seconds() >= self._fresh_until:
            await self._refresh()
        ring = self.view.ring
        sizes = self._sizes
        if not sizes:
            return {}
        partition_counts = {
            member.name: ring.partitions_owned(member.name) for member in ring.members
        }
        responding_share = sum(partition_counts.get(name, 0) for name in sizes) / max(
            sum(partition_counts.values()), 1
        )
        is_settled = (
            sizes.keys() >= partition_counts.keys()
            and self._are_complete
            and self.view.second_ring is None
        )
        totals = {}
        for bucket in buckets:
            copies = min(bucket.properties.n or self.defaults.n, len(ring.hosts))
            counters = [
                member_sizes.get(bucket.bucket_id, (0, 0)) for member_sizes in sizes.values()
            ]
            files = sum(f for f, _ in counters)
            size = sum(s for _, s in counters)
            counted_copies = max(copies * responding_share, 1.0)
            total = BucketTotal(
                round(files / counted_copies),
                round(size / counted_copies),
                is_settled and files % copies == 0,
            )
            if has_versions(bucket.properties):
                current_fraction, is_counted = self._current_version_fraction(bucket.bucket_id)
                current_files = round(files * current_fraction / counted_copies)
                is_exact = total.exact and is_counted
                total = VersionedTotal(current_files, total.bytes, is_exact, total.objects)
            totals[bucket.name] = total
        return totals

    def _current_version_fraction(self, bucket_id: bytes) -> tuple[float, bool]:
        """Return the fraction of a bucket's object versions that are current, and whether it is
        exact.

        Members of release 0.3 do not count this, so their part is extrapolated.
        """
        versions = hidden_versions = 0
        is_exact = True
        for name, sizes in self._sizes.items():
            version_count = sizes.get(bucket_id, (0, 0))[0]
            hidden_counter = self._hidden_counts[name].get(bucket_id)
            if hidden_counter is not None:
                versions = versions + version_count
                hidden_versions = hidden_versions + min(hidden_counter[0], version_count)
            is_exact &= not version_count or (hidden_counter is not None and hidden_counter[1])
        return 1 - hidden_versions / max(versions, 1), is_exact

    async def _refresh(self) -> None:
        """Refresh the cached counters from all healthy members."""
        view = self.view
        names = [member.name for member in view.ring.members if view.is_healthy(member.name)]
        replies, _ = await query_members(view, self.clock, names, BucketSizes(), TIMEOUT_S)
        # Index by bucket id, because quota checks look up one bucket among thousands.
        self._sizes = {n: {row[0]: row[1:] for row in r.sizes} for n, r in replies.items()}
        self._hidden_counts = {n: {row[0]: row[1:] for row in r.hidden} for n, r in replies.items()}
        self._are_complete = all(reply.complete for reply in replies.values())
        self._fresh_until = self.clock.seconds() + CACHE_S
