"""Owners that keys have got because their bucket has more copies of each file than before.

A new owner has none of the files at first. Anti-entropy brings them. Until then an answer of this
node must not count by itself, or a read would miss files that are there. So this node names the
owners from before, until it has found the key's partition equal to theirs.
"""

from __future__ import annotations

import attrs

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.ring.recovery import ExchangeHistory
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.records.merkle_index import MerkleIndex


@attrs.define(eq=False)
class NewOwners:
    """The buckets whose files this node may still lack (`BucketTable.spreading`)."""

    view: ClusterView
    buckets: BucketTable
    merkle_index: MerkleIndex
    exchanges: ExchangeHistory
    """The comparisons of this node's partitions with their other owners."""

    _basis: tuple[str, int] = ("", 0)
    """The versions of the ring and of the comparisons from which `_missing` was made."""

    _missing: dict[tuple[int, int], tuple[str, ...]] = attrs.field(factory=dict)
    """By the number of copies before and now, the owners that may have something for this node."""

    def copies_changed(self, bucket_id: bytes) -> None:
        """Forget comparisons that do not include the bucket's keys. Its keys are counted anew."""
        self.exchanges.forget(self.merkle_index.copies_of(bucket_id))
        self.merkle_index.check_copies([bucket_id])

    def owners_with_missed_writes(self, bucket_id: bytes, key: bytes) -> tuple[str, ...]:
        """Return the owners of a key from before that may have what this node still lacks."""
        before = self.buckets.spreading.get(bucket_id)
        if before is None:
            return ()
        copies = self.merkle_index.copies_of(bucket_id)
        return self._unsettled(self.view.ring.partition(bucket_id, key), before, copies)

    def any_missing_from(self, bucket_id: bytes) -> tuple[str, ...]:
        """Return the owners from before that may have files of a bucket for this node."""
        before = self.buckets.spreading.get(bucket_id)
        if before is None:
            return ()
        ring, case = self.view.ring, (before, self.merkle_index.copies_of(bucket_id))
        if self._basis != (ring.version, self.exchanges.version):
            self._basis = (ring.version, self.exchanges.version)
            self._missing.clear()
        if case not in self._missing:
            found: dict[str, None] = {}
            for partition in range(ring.partitions):
                found.update(dict.fromkeys(self._unsettled(partition, *case)))
            self._missing[case] = tuple(found)
        return self._missing[case]

    def sources(self, partition: int, copies: int) -> list[tuple[tuple[str, ...], tuple[str, ...]]]:
        """Return the owners from before of each bucket that has files in a partition, and those of
        them that may have something for this node."""
        owners = self.view.ring.owners(partition, copies)
        return [
            (owners[:before], self._unsettled(partition, before, copies))
            for bucket_id, before in self.buckets.spreading.items()
            if self.merkle_index.copies_of(bucket_id) == copies
        ]

    async def settle(self) -> None:
        """Forget the buckets whose files are here."""
        for bucket_id in sorted(self.buckets.spreading):
            if bucket_id not in self.buckets.by_id or not self.any_missing_from(bucket_id):
                await self.buckets.end_spreading(bucket_id)

    def _unsettled(self, partition: int, before: int, copies: int) -> tuple[str, ...]:
        """Return the owners from before that this node, if it is a new one, is not equal to."""
        owners, me = self.view.ring.owners(partition, copies), self.view.name
        former = owners[:before]
        if me in former or me not in owners:
            return ()
        return tuple(
            [name for name in former if not self.exchanges.is_settled((partition, name, copies))]
        )
