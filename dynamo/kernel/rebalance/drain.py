"""Verifies that a leaving member does not hold the last intact replica of anything.

Pulls by the pending owners are not enough: Merkle trees do not cover chunks, and nobody pulls
records left from an earlier ring. So for each local record, one pending owner reads the record and
its chunks back from disk, and is sent whatever it lacks. The owners are asked about a page of
records at once (`bulk_verification`). Only those that they do not confirm are handled one by one.

Deleted buckets come first, because some of their files may belong to a successor bucket.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

import attrs

from dynamo.errors import Corrupt, DynamoError, NotReady
from dynamo.kernel.handover.bulk_verification import BulkVerifier
from dynamo.kernel.handover.gate import HandoverGate
from dynamo.kernel.handover.verification import CopyVerifier, VerifiedCopy
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.record import EMPTY, Record, RecordId
from dynamo.kernel.rebalance.blocked_files import advise_unblocking, describe_file
from dynamo.kernel.rebalance.owner_restarts import OwnerRestarts
from dynamo.kernel.rebalance.partition_pull import PartitionPuller
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.replica.record_verification import RECORDS_MAX
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import record_rows, row_keys, tombstone_index
from dynamo.kernel.storage.records.record_rows import HELD, TABLES
from dynamo.kernel.wire.peer_messages import Merge
from dynamo.runtime.outcomes import gather_results

PAGE_ROW_BYTES = 1024 * 1024
PAGE_FILE_BYTES = 64 * 1024 * 1024
"""A page ends after `RECORDS_MAX` records, or once its rows or its files reach these sizes."""

KEYS_AT_ONCE = 64
"""Records handed over in one step."""

BLOCKED_MAX = 1000
"""The scan pauses while this many records cannot be handed over."""

RETRY_S = 5.0


@attrs.define(eq=False, repr=False)
class DrainScan:
    """One scan of the records of a member that is not in the pending ring."""

    puller: PartitionPuller
    gate: HandoverGate
    isolated: IsolatedFiles
    pending_ring: Ring
    restarts: OwnerRestarts

    context: RepairContext = attrs.field(init=False)
    _verifier: CopyVerifier = attrs.field(init=False)
    _retry_verifier: CopyVerifier = attrs.field(init=False)
    """For blocked records, whose repeated reads are no progress."""

    _cursors: list[tuple[str, bytes, bytes]] = attrs.field(init=False)
    """The table, bucket id and next key of each remaining range."""

    _is_in_deleted: bool = attrs.field(default=True, init=False)

    _blocked: dict[RecordId, str] = attrs.field(factory=dict, init=False)
    """The records that could not be handed over, with the reason."""

    _queue: deque[RecordId] = attrs.field(factory=deque, init=False)
    _confirmed: dict[RecordId, VerifiedCopy] = attrs.field(factory=dict, init=False)
    """The records of the last page that an owner has confirmed."""

    _retry_at: float = attrs.field(default=0.0, init=False)
    _records_verified: int = attrs.field(default=0, init=False)
    _total: int = attrs.field(init=False)
    """An estimate of the number of records."""

    def __attrs_post_init__(self) -> None:
        self.context = self.puller.context
        self.restarts.begin(member.name for member in self.pending_ring.members)
        self._verifier = self.gate.begin(self.puller.pace, is_departure=True)
        self._retry_verifier = self.gate.begin(self.puller.pace, is_departure=True)
        records = self.context.records
        self._total = records.totals()[0] + tombstone_index.count_tombstones(records.engine.view())
        deleted_buckets = records.buckets.purged
        hinted_ids = filter(
            deleted_buckets.includes, row_keys.scan_bases(records.engine.view(), HELD)
        )
        self._plan_scan({*deleted_buckets.uncleaned, *hinted_ids})

    def _plan_scan(self, bucket_ids: Iterable[bytes]) -> None:
        self._cursors = [
            (table, bucket_id, b"") for bucket_id in sorted(bucket_ids) for table in TABLES
        ]

    def stay_reason(self) -> str:
        """Return why this member cannot leave yet, or "" if every record is verified."""
        for record_id, reason in self._blocked.items():
            name = describe_file(self.context, record_id)
            advice = advise_unblocking(
                self.context.records.buckets, record_id, self.context.view.name
            )
            return f"The file {name} cannot be handed over: {reason.rstrip('.')}. {advice}"
        if names := self.restarts.list_unproven():
            return f"{', '.join(hosts_of(names))} must answer after a restart."
        is_scanning = self._is_in_deleted or self._cursors or self._queue
        return "The new owners are verifying their copies." if is_scanning else ""

    def progress(self) -> tuple[int, int]:
        """Return how many records are verified, and about how many are left."""
        if not self.stay_reason():
            return self._records_verified, 0
        return self._records_verified, max(
            self._total - self._records_verified, len(self._blocked), 1
        )

    def work_done(self) -> int:
        """Return a number that rises with each verified record or chunk, but not in retries."""
        return self._records_verified + self._verifier.chunks_read

    async def find_loss(self) -> str:
        """Return why the verified copies can no longer be relied on, or ""."""
        repaired_owners = self._verifier.repaired_owners | self._retry_verifier.repaired_owners
        return await self.restarts.find_loss(repaired_owners)

    async def step(self) -> bool:
        """Verify or hand over a batch of records. Return True if there may be more to do now."""
        if not self._queue:
            if self._cursors and len(self._blocked) < BLOCKED_MAX:
                await self._verify_page()
            elif self._blocked and self.puller.clock.seconds() >= self._retry_at:
                self._queue.extend(self._blocked)
            elif self._is_in_deleted and not self._blocked:
                self._is_in_deleted = False
                self._plan_scan(self.context.records.buckets.by_id)
            else:
                return False
        if batch := list(islice(self._queue, KEYS_AT_ONCE)):
            await self.context.records.preload(batch)
            slots = self.context.slots
            await gather_results(
                slots.run(self._attempt_handover, record_id) for record_id in batch
            )
            for _ in batch:
                self._queue.popleft()
            self._retry_at = self.puller.clock.seconds() + RETRY_S
        return True

    async def _verify_page(self) -> None:
        """Verify the next records in bulk, and queue those that need more than that."""
        records = self.context.records
        table, bucket_id, start = self._cursors[-1]
        page, next_key = await records.preloader.call(
            lambda: _read_page(records.engine.view(), table, bucket_id, start)
        )
        copies = await self._confirm_in_bulk(bucket_id, page)
        # Nothing is awaited from here on, so an interrupted step skips no record.
        self._cursors[-1:] = [] if next_key is None else [(table, bucket_id, next_key)]
        self._confirmed = {copy.record_id: copy for copy in copies}
        is_deleted = bucket_id in records.buckets.purged or bucket_id in records.buckets.retained
        self._queue.extend(
            record_id for record_id in page if is_deleted or record_id not in self._confirmed
        )
        self._records_verified += len(page) - len(self._queue)

    async def _confirm_in_bulk(
        self, bucket_id: bytes, page: Mapping[RecordId, Record]
    ) -> list[VerifiedCopy]:
        bucket = self.context.records.buckets.by_id.get(bucket_id)
        if bucket is None:
            return []
        by_owner: dict[str, dict[RecordId, Record]] = {}
        for record_id, record in page.items():
            owner = next(self._live_owners(record_id), None)
            if owner is not None and record.has_history():
                by_owner.setdefault(owner, {})[record_id] = record
        latest = bucket.properties.conflicts == "latest"
        verifier = BulkVerifier(self._verifier, self.context.slots, self.puller)
        requests = (
            verifier.confirm(*owner_records, latest=latest) for owner_records in by_owner.items()
        )
        return [copy for copies in await gather_results(requests) for copy in copies]

    async def _attempt_handover(self, record_id: RecordId) -> None:
        try:
            copy = await self._verify_record(record_id)
        except DynamoError as error:
            self._blocked[record_id] = str(error)
        else:
            self._blocked.pop(copy.record_id, None)
            self._records_verified += 1

    async def _verify_record(self, record_id: RecordId) -> VerifiedCopy:
        buckets = self.context.records.buckets
        is_purged = record_id[0] in buckets.purged
        if is_purged or record_id[0] in buckets.retained:
            await self._save_isolated(record_id)
        if is_purged:
            return self._verifier.confirm_unneeded(record_id, self._read_record(record_id))
        return self._confirmed.get(record_id) or await self._offer_to_owners(record_id)

    async def _save_isolated(self, record_id: RecordId) -> None:
        records = self.context.records
        with records.in_flight.track():
            has_hint = bool(records.hints.targets_of(records.engine.view(), *record_id))
            record = self._read_record(record_id)
            await self.isolated.save(*record_id, record, self._verifier, missed=has_hint)

    def _read_record(self, record_id: RecordId) -> Record:
        try:
            return self.context.records.read(*record_id)
        except Corrupt:
            return EMPTY  # Nothing to hand over. The pending owners wait for the repair.

    def _owners(self, record_id: RecordId) -> tuple[str, ...]:
        copies = self.context.records.merkle_index.copies_of(record_id[0])
        return self.pending_ring.owners(self.pending_ring.partition(*record_id), copies)

    def _live_owners(self, record_id: RecordId) -> Iterator[str]:
        """Iterate over the pending owners that are up, in the order in which they are asked."""
        return filter(self.context.view.is_healthy, reversed(self._owners(record_id)))

    async def _offer_to_owners(self, record_id: RecordId) -> VerifiedCopy:
        """Hand a record to the first pending owner that accepts it, or raise `NotReady`."""
        reason = f"{', '.join(hosts_of(self._owners(record_id)))} must be up"
        for owner in self._live_owners(record_id):
            try:
                return await self._hand_over(record_id, owner)
            except DynamoError as error:
                reason = str(error)
        raise NotReady(reason)

    async def _hand_over(self, record_id: RecordId, owner: str) -> VerifiedCopy:
        verifier = self._retry_verifier if record_id in self._blocked else self._verifier
        record = self._read_record(record_id)
        bucket = self.context.records.buckets.by_id.get(record_id[0])
        if bucket is None or not record.has_history():
            return verifier.confirm_unneeded(record_id, record)
        merge = Merge(*record_id, record, bucket.properties.conflicts == "latest")
        return await verifier.read_back(merge, [owner])


def _read_page(
    view: View, table: str, bucket_id: bytes, start: bytes
) -> tuple[dict[RecordId, Record], bytes | None]:
    """Return the records from the key `start` on, and the next page's key if there is one.

    A corrupt record is returned as `EMPTY`.
    """
    page: dict[RecordId, Record] = {}
    row_bytes = file_bytes = 0
    for key, data in row_keys.walk_keys(view, table, bucket_id, start):
        if len(page) >= RECORDS_MAX or row_bytes >= PAGE_ROW_BYTES or file_bytes >= PAGE_FILE_BYTES:
            return page, key
        row = record_rows.decode_stored(table, row_keys.row_key(bucket_id, key), data)
        page[bucket_id, key] = EMPTY if row.is_corrupt else row.record
        row_bytes += len(data)
        file_bytes += sum(version.size for version in row.record.versions if not version.coded)
    return page, None
