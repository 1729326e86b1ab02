"""Tracks re-replication after a bucket's replication factor is increased.

A new owner starts empty, and is filled by anti-entropy. Until a partition matches its previous
owners, the new owner's response only counts together with theirs, or reads could miss files.
"""

import attrs

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.ring.recovery import MerkleComparisonHistory
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.records.merkle_index import MerkleIndex


@attrs.define(eq=False, repr=False)
class RereplicationTracker:
    """The buckets whose files this node may still lack (`BucketTable.previous_copies`)."""

    view: ClusterView
    buckets: BucketTable
    merkle_index: MerkleIndex
    exchanges: MerkleComparisonHistory
    """The results of this node's anti-entropy comparisons."""

    _cache_versions: tuple[str, int] = ("", 0)
    """The versions of the ring and of `exchanges` for which `_unsynced_cache` is valid."""

    _unsynced_cache: dict[tuple[int, int], tuple[str, ...]] = attrs.field(factory=dict)
    """A cache of the unsynchronized previous owners, by (old, new) replication factor."""

    def handle_copies_change(self, bucket_id: bytes) -> None:
        """Invalidate the Merkle trees and comparisons that a new replication factor affects."""
        self.exchanges.forget(self.merkle_index.copies_of(bucket_id))
        self.merkle_index.reset_if_copies_changed([bucket_id])

    def owners_with_missed_writes(self, bucket_id: bytes, key: bytes) -> tuple[str, ...]:
        """Return a key's previous owners that this node has not synchronized with yet."""
        old_copies = self.buckets.previous_copies.get(bucket_id)
        if old_copies is None:
            return ()
        copies = self.merkle_index.copies_of(bucket_id)
        return self._unsynced_in_partition(
            self.view.ring.partition(bucket_id, key), old_copies, copies
        )

    def unsynced_owners(self, bucket_id: bytes) -> tuple[str, ...]:
        """Return a bucket's previous owners that this node has not synchronized with yet."""
        old_copies = self.buckets.previous_copies.get(bucket_id)
        if old_copies is None:
            return ()
        ring = self.view.ring
        cache_key = (old_copies, self.merkle_index.copies_of(bucket_id))
        if self._cache_versions != (ring.version, self.exchanges.version):
            self._cache_versions = (ring.version, self.exchanges.version)
            self._unsynced_cache.clear()
        if cache_key not in self._unsynced_cache:
            names: dict[str, None] = {}
            for partition in range(ring.partitions):
                names.update(dict.fromkeys(self._unsynced_in_partition(partition, *cache_key)))
            self._unsynced_cache[cache_key] = tuple(names)
        return self._unsynced_cache[cache_key]

    def list_awaited(self, owner: str) -> tuple[tuple[bytes, int], ...]:
        """Return the id and previous N of each bucket that this node has to get from `owner`."""
        previous_copies = self.buckets.previous_copies.items()
        return tuple(
            (i, copies) for i, copies in previous_copies if owner in self.unsynced_owners(i)
        )

    def sources(self, partition: int, copies: int) -> list[tuple[tuple[str, ...], tuple[str, ...]]]:
        """For each bucket being re-replicated, return the partition's previous owners, and those
        among them that this node has not synchronized with."""
        owners = self.view.ring.owners(partition, copies)
        return [
            (owners[:old_copies], self._unsynced_in_partition(partition, old_copies, copies))
            for bucket_id, old_copies in self.buckets.previous_copies.items()
            if self.merkle_index.copies_of(bucket_id) == copies
        ]

    async def settle(self) -> None:
        """End the re-replication of buckets that are complete or deleted."""
        for bucket_id in sorted(self.buckets.previous_copies):
            if bucket_id not in self.buckets.by_id or not self.unsynced_owners(bucket_id):
                await self.buckets.end_rereplication(bucket_id)

    def _unsynced_in_partition(
        self, partition: int, old_copies: int, copies: int
    ) -> tuple[str, ...]:
        """Return a partition's unsynchronized previous owners, if this node is a new owner."""
        owners = self.view.ring.owners(partition, copies)
        local_name = self.view.name
        old_owners = owners[:old_copies]
        if local_name in old_owners or local_name not in owners:
            return ()
        return tuple(
            [
                name
                for name in old_owners
                if not self.exchanges.is_settled((partition, name, copies))
            ]
        )
