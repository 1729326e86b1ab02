"""Computes each bucket's file count and size from per-node counters.

The counters (`dynamo.kernel.storage.records.bucket_sizes`) are summed and divided by the
replication factor. While a member is silent, the last complete count is adjusted by the changes
that the others report.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.wire.peer_messages import BucketSizes

TIMEOUT_S = 0.5
"""Timeout for fetching a member's bucket counters."""
CACHE_S = 2.0
"""How long the members' bucket counters are cached."""

Counters = Mapping[str, Mapping[bytes, tuple[int, int]]]
"""(files, bytes) by member and bucket id."""
_FILES = 0
_BYTES = 1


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


class UsageBounds(NamedTuple):
    """What the counters say about the number or the size of a bucket's files."""

    lower: int
    estimate: int
    upper: int
    replicated: int
    """The sum of the counters of all members that responded."""


@attrs.define(eq=False, repr=False)
class BucketTotalsCollector:
    """Collects and sums the members' per-bucket counters."""

    view: ClusterView
    clock: IReactorTime
    defaults: Defaults
    _sizes: Counters = attrs.field(factory=dict)
    _hidden_counts: dict[str, dict[bytes, tuple[int, bool]]] = attrs.field(factory=dict)
    """(noncurrent versions and delete markers, whether exact) by member and bucket id."""
    _current_members: frozenset[str] = frozenset()
    """The responding members that have missed no writes."""
    _lagging_host_count: int = 0
    """The number of hosts with a member that is silent or has missed writes."""
    _responding_share: float = 1.0
    """The fraction of all replicas that the responding members own."""
    _is_settled: bool = False
    """True if the counters include each replica exactly once."""
    _settled_sizes: Counters = attrs.field(factory=dict)
    """The last settled counters, from the ring with the version `_settled_ring`."""
    _settled_ring: str = ""
    _fresh_until: float = 0.0
    _counted_rings: tuple[str, bool] = ("", False)
    """The result of `_describe_rings` before the counters were fetched."""
    _counted_revision: int = 0

    async def count(self, buckets: Iterable[Bucket]) -> dict[str, BucketTotal]:
        """Return the total of each bucket by name. If no member answers, the result is empty."""
        if not self._is_settled and self._counted_revision != self.view.revision:
            self._fresh_until = 0.0  # The cause of the estimate may have ended.
        await self._refresh_if_old()
        return {bucket.name: self._total(bucket) for bucket in buckets} if self._sizes else {}

    async def bound_usage(self, bucket: Bucket) -> tuple[UsageBounds, UsageBounds]:
        """Return the bounds of a bucket's files, including old versions, and of their bytes."""
        await self._refresh_if_old()
        return self._bound(bucket, _FILES), self._bound(bucket, _BYTES)

    def _total(self, bucket: Bucket) -> BucketTotal:
        files = self._bound(bucket, _FILES)
        size = self._bound(bucket, _BYTES).estimate
        is_exact = self._is_settled and files.replicated % self._count_copies(bucket) == 0
        if not has_versions(bucket.properties):
            return BucketTotal(files.estimate, size, is_exact)
        current_fraction, is_counted = self._current_version_fraction(bucket.bucket_id)
        current_files = round(files.estimate * current_fraction)
        return VersionedTotal(current_files, size, is_exact and is_counted, files.estimate)

    def _count_copies(self, bucket: Bucket) -> int:
        return max(min(bucket.properties.n or self.defaults.n, len(self.view.ring.hosts)), 1)

    def _bound(self, bucket: Bucket, column: int) -> UsageBounds:
        copies = self._count_copies(bucket)
        counts = _select_counts(self._sizes, bucket, column)
        replicated = sum(counts.values())
        if self._is_settled:
            total = round(replicated / copies)
            return UsageBounds(total, total, total, replicated)
        # A member that has missed writes may still count deleted files.
        current_counts = [counts[name] for name in self._current_members]
        copies_max = copies if self.view.second_ring is None else 2 * copies
        copies_max = max(min(copies_max, len(hosts_of(self._current_members))), 1)
        lower = max([sum(current_counts) // copies_max, *current_counts])
        upper = max(replicated // max(copies - self._lagging_host_count, 1), lower)
        is_same_ring = self._settled_ring == self.view.ring.version
        old_counts = _select_counts(self._settled_sizes if is_same_ring else {}, bucket, column)
        change = replicated - sum(old_counts.get(name, 0) for name in counts)
        estimate = sum(old_counts.values()) / copies
        estimate += change / max(copies * self._responding_share, 1.0)
        return UsageBounds(lower, min(max(round(estimate), lower), upper), upper, replicated)

    def _current_version_fraction(self, bucket_id: bytes) -> tuple[float, bool]:
        """Return the fraction of a bucket's object versions that are current, and whether it is
        exact.

        The part of a member that reports no count for the bucket is extrapolated.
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

    def _describe_rings(self) -> tuple[str, bool]:
        """Return the ring's version, and whether it is the only ring."""
        return self.view.ring.version, self.view.second_ring is None

    async def _refresh_if_old(self) -> None:
        """Refresh the cached counters from all healthy members. They hold only for one ring."""
        rings = self._describe_rings()
        if self.clock.seconds() < self._fresh_until and rings == self._counted_rings:
            return
        view = self.view
        revision = view.revision
        names = [member.name for member in view.ring.members if view.is_healthy(member.name)]
        replies, _ = await query_members(view, self.clock, names, BucketSizes(), TIMEOUT_S)
        # Index by bucket id, because quota checks look up one bucket among thousands.
        self._sizes = {n: {row[0]: row[1:] for row in r.sizes} for n, r in replies.items()}
        self._hidden_counts = {n: {row[0]: row[1:] for row in r.hidden} for n, r in replies.items()}
        self._current_members = frozenset(name for name in replies if replies[name].complete)
        ring = view.ring
        shares = {member.name: ring.partitions_owned(member.name) for member in ring.members}
        responding_partitions = sum(shares.get(name, 0) for name in replies)
        self._responding_share = responding_partitions / max(sum(shares.values()), 1)
        self._lagging_host_count = len(set(map(host_of, shares.keys() - self._current_members)))
        was_steady = rings == (ring.version, True) and view.second_ring is None
        self._is_settled = was_steady and shares.keys() == self._current_members
        if self._is_settled:
            self._settled_sizes = self._sizes
            self._settled_ring = ring.version
        self._fresh_until = self.clock.seconds() + CACHE_S
        self._counted_rings = rings
        self._counted_revision = revision


def _select_counts(counters: Counters, bucket: Bucket, column: int) -> dict[str, int]:
    """Return each member's count of a bucket's files or bytes."""
    bucket_id = bucket.bucket_id
    return {name: sizes.get(bucket_id, (0, 0))[column] for name, sizes in counters.items()}
