"""Records the buckets of which the recovery of an emptied disk has found no intact replica.

Such files are not listed, so no later check can find them. The record is a system entry, which
this member commits before its recovery ends, and which then spreads like all bucket metadata.

Only the owners at the start of the recovery count, since later ones have their data from these. An
owner that is removed afterwards never answers, so its partitions are not recorded: that removal
needs the operator's acceptance of the loss.
"""

from contextlib import suppress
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

    _other_owners: dict[tuple[int, int], list[str]] = attrs.field(factory=dict)
    """By partition and replication factor, for the partitions that this member owned."""

    def begin(self) -> None:
        """Note what the lost disk should have had."""
        view = self.buckets.view
        table = self.buckets.table
        self.has_begun = True
        self.evidence.clear()
        self._copies = {i: table.copies_of(i, view.ring.copies) for i in table.by_id}
        self._other_owners = {
            (partition, copies): [o for o in owners if o != view.name and not is_abandoned(view, o)]
            for copies in set(self._copies.values())
            for partition in range(view.ring.partitions)
            if view.name in (owners := view.ring.owners(partition, copies))
        }

    def end(self) -> None:
        self.has_begun = False
        self._copies = {}
        self._other_owners = {}
        self.evidence.clear()

    async def record(self) -> None:
        """Store the losses that the evidence proves so far. Raises the errors of the disk."""
        lost_copies = {
            copies
            for (partition, copies), owners in self._other_owners.items()
            if self.evidence.is_lost(partition, copies, owners)
        }
        bucket_ids = [i for i, copies in self._copies.items() if copies in lost_copies]
        if not bucket_ids:
            return
        batches = batched(bucket_ids, BUCKETS_PER_ENTRY, strict=False)
        entries = [self._make_entry(batch) for batch in batches]
        await self.buckets.table.merge(entries)
        self._copies = {i: n for i, n in self._copies.items() if n not in lost_copies}
        with suppress(DynamoError):  # Otherwise the next handshakes spread them.
            for entry in entries:
                await self.buckets.register.publish(entry, self.buckets.make_deadline())

    def _make_entry(self, bucket_ids: tuple[bytes, ...]) -> Bucket:
        member = self.buckets.view.name
        stamps = self.buckets.stamps
        stamp = stamps.tick()
        payload = msgspec.json.encode(StoredLoss(host_of(member), bucket_ids))
        entry = Bucket(f"{LOSS_PREFIX}{stamp:x}-{bucket_ids[0].hex()}-{member}")
        return entry.create(stamp, stamps.wall_ms(), BucketProperties(entry=payload))
