"""Records the buckets of which the recovery of an emptied disk has found no intact replica.

Such files are not listed, so no later check can find them. The record is a system entry, which
this member commits before its recovery ends, and which then spreads like all bucket metadata.

Only the owners at the start of the recovery count, since later ones have their data from these. An
owner that is removed afterwards never answers, so its partitions are not recorded: that removal
needs the operator's acceptance of the loss.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from itertools import batched

import attrs
import msgspec

from dynamo.errors import DynamoError
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.losses import LOSS_PREFIX, StoredLoss
from dynamo.kernel.replica.read_dependencies import is_abandoned
from dynamo.kernel.ring.source_evidence import SourceEvidence

BUCKETS_PER_ENTRY = 64
"""Keeps an entry small enough for a full disk (`SMALL_STATE_BYTES`)."""


@attrs.define(eq=False, repr=False)
class LossRecorder:
    buckets: BucketCoordinator
    evidence: SourceEvidence

    has_begun: bool = False
    _copies: dict[bytes, int] = attrs.field(factory=dict)
    """The replication factor of each bucket that existed at the start, and is not recorded yet."""

    _owners: dict[tuple[int, int], Sequence[str]] = attrs.field(factory=dict)
    """By partition and replication factor, for the partitions that this member owned."""

    _abandoned: frozenset[str] = frozenset()
    """The owners whose removal began before the recovery. It has not accepted this loss."""

    def begin(self) -> None:
        """Note what the lost disk should have had."""
        view = self.buckets.view
        table = self.buckets.table
        self.has_begun = True
        self.evidence.clear()
        self._copies = {i: table.copies_of(i, view.ring.copies) for i in table.by_id}
        self._abandoned = frozenset(n for n in view.layout.removed if is_abandoned(view, n))
        self._owners = {
            (partition, copies): owners
            for copies in set(self._copies.values())
            for partition in range(view.ring.partitions)
            if view.name in (owners := view.ring.owners(partition, copies))
        }

    def end(self) -> None:
        self.has_begun = False
        self._copies = {}
        self._owners = {}
        self.evidence.clear()

    async def record(self) -> None:
        """Store the losses that the evidence proves so far. Raises the errors of the disk."""
        has_loss = cache(self._has_loss)
        previous_copies = self.evidence.previous_copies
        bucket_ids = [i for i, n in self._copies.items() if has_loss(n, previous_copies.get(i, n))]
        if not bucket_ids:
            return
        batches = batched(bucket_ids, BUCKETS_PER_ENTRY, strict=False)
        entries = [self._make_entry(batch) for batch in batches]
        await self.buckets.table.merge(entries)
        for bucket_id in bucket_ids:
            del self._copies[bucket_id]
        with suppress(DynamoError):  # Otherwise the next handshakes spread them.
            for entry in entries:
                await self.buckets.register.publish(entry, self.buckets.make_deadline())

    def _has_loss(self, copies: int, filled_copies: int) -> bool:
        """Return True if a partition is lost. Only its first `filled_copies` owners had data."""
        name = self.buckets.view.name
        for (partition, count), owners in self._owners.items():
            holders = set(owners[:filled_copies]) - self._abandoned
            is_own = count == copies and name in holders
            if is_own and self.evidence.is_lost(partition, copies, holders - {name}):
                return True
        return False

    def _make_entry(self, bucket_ids: tuple[bytes, ...]) -> Bucket:
        member = self.buckets.view.name
        stamps = self.buckets.stamps
        stamp = stamps.tick()
        payload = msgspec.json.encode(StoredLoss(host_of(member), bucket_ids))
        entry = Bucket(f"{LOSS_PREFIX}{stamp:x}-{bucket_ids[0].hex()}-{member}")
        return entry.create(stamp, stamps.wall_ms(), BucketProperties(entry=payload))
