"""Pauses the transfer of existing files to this node before it takes the space for uploads.

A file that this node has yet to receive, after a ring change, a disk loss or a higher replication
factor, is only accepted if it leaves the headroom free. So is any background copy of a file that
the node does not own. Client writes, hints, tombstones and the repair of replicas that the node
already has may use the headroom.
"""

from math import inf
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.api.model import DiskSpace
from dynamo.errors import MissingChunks, StorageFull
from dynamo.kernel.model.record import Record, RecordId
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.ring.capacity import HEADROOM_SHARE, compute_headroom
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.peer_messages import Merge

HEADROOM_INODES_MAX = 10_000

GROWTH_SHARE = 0.25
"""The part of the headroom that is kept from files which a joining member waits for. That member
frees space only when the ring change has ended."""

CLAIM_S = 300.0
CLAIMS_MAX = 10_000
"""How long, and for how many files, space is kept for chunks that have not arrived."""

PAUSE_S = 90.0
"""How long a refusal is reported. A transfer that still needs the file retries sooner."""

PAUSED_MESSAGE = "The transfer is paused, to keep the remaining disk space for uploads."


class _Demand(NamedTuple):
    size: int
    chunk_count: int


@attrs.define(eq=False, repr=False)
class HeadroomGuard:
    _records: RecordStore
    _health: DiskHealthTracker
    _dependencies: ReadDependencies
    _clock: IReactorTime

    _claims: dict[RecordId, tuple[float, _Demand]] = attrs.field(factory=dict)
    """The files that are arriving, oldest first, each with the time of its claim."""

    _claimed: _Demand = attrs.field(default=_Demand(0, 0))
    """The sum of `_claims`."""

    _refusal: tuple[float, RecordId, _Demand] | None = None

    @property
    def is_paused(self) -> bool:
        """True if a transfer has been refused a file, for which there is still no space."""
        if self._refusal is None:
            return False
        refused_at, record_id, demand = self._refusal
        is_changing = self._dependencies.view.layout.stage == "coming"
        is_receiving = is_changing or not self._dependencies.has_all_data
        is_recent = self._clock.seconds() < refused_at + PAUSE_S
        return is_receiving and is_recent and not self._has_room(record_id, demand)

    def is_transfer(self, op: Merge) -> bool:
        """Return True for a copy of a file that this node has yet to receive, or does not own."""
        if op.is_hint or not op.is_background:
            return False
        record_id = (op.bucket_id, op.key)
        return self._dependencies.is_missing_data(*record_id) or not self._is_owner(record_id)

    def claim(
        self, record_id: RecordId, record: Record, missing: MissingChunks | None = None
    ) -> None:
        """Keep space for a record, or for its `missing` chunks, until `release`.

        Raises `StorageFull` if the file must wait.
        """
        self.release(record_id)
        if record.is_tombstone():
            return
        self._expire_claims()
        demand = _measure_demand(record, missing)
        claimed = _Demand(*map(sum, zip(self._claimed, demand, strict=True)))
        # A record whose chunks have arrived must follow them.
        if (missing is None and record.chunk_lists()) or self._has_room(record_id, claimed):
            self._claims[record_id] = self._clock.seconds(), demand
            self._claimed = claimed
            if missing is None:
                self._health.free_page_bytes = max(self._health.free_page_bytes - demand.size, 0)
        elif not self._has_record(record_id):
            self._refusal = self._clock.seconds(), record_id, demand
            raise StorageFull(PAUSED_MESSAGE)

    def release(self, record_id: RecordId) -> None:
        if record_id in self._claims:
            _, (size, chunk_count) = self._claims.pop(record_id)
            self._claimed = _Demand(
                self._claimed.size - size, self._claimed.chunk_count - chunk_count
            )

    def _is_owner(self, record_id: RecordId) -> bool:
        view = self._dependencies.view
        copies = self._records.merkle_index.copies_of(record_id[0])
        return view.name in view.ring.owners(view.ring.partition(*record_id), copies)

    def _expire_claims(self) -> None:
        cutoff = self._clock.seconds() - CLAIM_S
        while self._claims:
            record_id, (claimed_at, _) = next(iter(self._claims.items()))
            if claimed_at > cutoff and len(self._claims) < CLAIMS_MAX:
                return
            self.release(record_id)

    def _has_record(self, record_id: RecordId) -> bool:
        return self._records.read_before_overwrite(*record_id, with_body=False)[0].has_history()

    def _has_room(self, record_id: RecordId, demand: _Demand) -> bool:
        if (space := self._health.measure_space()) is None:
            return True
        if not space.metadata_size:
            return self._fits(record_id, demand, space)
        store_space = DiskSpace(space.metadata_size, space.metadata_free)
        if not demand.chunk_count:
            return self._fits(record_id, demand, store_space)
        has_room_for_row = self._fits(record_id, _Demand(0, 0), store_space)
        return has_room_for_row and self._fits(record_id, demand, space)

    def _fits(self, record_id: RecordId, demand: _Demand, space: DiskSpace) -> bool:
        free_bytes = max(space.free - RESERVE_BYTES, 0)
        capacity = min(self._records.totals()[1], space.size - space.free) + free_bytes
        reusable_bytes = 0 if demand.chunk_count else self._health.free_page_bytes
        spare_bytes = free_bytes + reusable_bytes - demand.size
        spare_inodes = space.inodes_free - demand.chunk_count if space.inodes else inf
        inode_headroom = min(HEADROOM_SHARE * space.inodes, HEADROOM_INODES_MAX)

        def leaves(share: float) -> bool:
            has_inodes = not demand.chunk_count or spare_inodes >= share * inode_headroom
            return has_inodes and spare_bytes >= share * compute_headroom(capacity)

        return leaves(1.0) or (leaves(GROWTH_SHARE) and self._delays_join(record_id))

    def _delays_join(self, record_id: RecordId) -> bool:
        """Return True if a join cannot end before this node has the file."""
        view = self._dependencies.view
        roles = set(map(view.layout.role, view.layout.names()))
        if view.layout.stage != "coming" or "joining" not in roles:
            return False
        copies = self._records.merkle_index.copies_of(record_id[0])
        partition = view.ring.partition(*record_id)
        return "leaving" in roles or self._dependencies.is_promoted(partition, copies)


def _measure_demand(record: Record, missing: MissingChunks | None) -> _Demand:
    row_bytes = 2 * estimate_record_size(record)  # Pages may be only half full.
    if missing is None:
        return _Demand(row_bytes, 0)
    chunk_count = sum(map(len, record.chunk_lists()))
    size = sum(version.size for version in record.versions if version.chunks and not version.coded)
    chunk_bytes = size * len(missing.digests) // max(chunk_count, 1)
    return _Demand(row_bytes + chunk_bytes, len(missing.digests))
