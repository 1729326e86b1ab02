"""Moves files that were written to a deleted bucket by an unaware node into its successor.

`dynamo.kernel.model.isolated_writes` selects the files. The check runs when a bucket is deleted,
before it is freed, and before one of its hints is dropped. The bucket is recreated if necessary.

Nothing moves into an unrelated bucket of the same name, which has other permissions, nor after a
stale purge. The files are set aside instead.
"""

from collections.abc import Sequence
from functools import partial
from hashlib import blake2b
from itertools import islice
from typing import Protocol

import attrs

from dynamo.errors import Corrupt, MissingChunks
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.handover.gate import HandoverGate
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.reconciliation import import_cutoff_ms
from dynamo.kernel.model.record import Record, RecordId, Version
from dynamo.kernel.repair.stale_purges import StalePurgeGuard
from dynamo.kernel.replica.transfer import FetchChunk, TransferThrottle
from dynamo.kernel.storage.disk.engine import Transaction, scan_prefix
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records import record_rows, row_keys
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.set_aside import keep_versions, read_totals
from dynamo.kernel.wire.peer_messages import Merge, Read
from dynamo.log import make_logger

KEYS_AT_ONCE = 256
"""Keys scanned per call of `rescue_batch`."""

STRANDED = b"stranded:"
"""Prefix of the `meta` rows that name the versions of a retained bucket that were set aside. Its
records stay and are scanned again, which must not undo the operator's restore or discard."""

log = make_logger()


class FragmentSource(Protocol):
    """Extension point that reads the content of erasure-coded files from their fragments."""

    def chunk_fetcher_for(self, record_id: RecordId) -> FetchChunk:
        """Return a function that fetches a record's chunks from its replicas or fragments."""


@attrs.define(eq=False, repr=False)
class IsolatedFiles:
    view: ClusterView
    records: RecordStore
    clock: AgreedClock
    bucket_changes: BucketCoordinator
    gate: HandoverGate
    guard: StalePurgeGuard
    fragments: FragmentSource | None = None

    async def save(
        self, bucket_id: bytes, key: bytes, record: Record, pace: TransferThrottle, *, missed: bool
    ) -> None:
        """Copy the versions that belong to the successor of the deleted `bucket_id` to its owners.

        If the name belongs to another bucket now, set them aside. `missed` is True if the record
        has a hint. Raises `DynamoError` if a live owner rejects it, or if the bucket cannot be
        recreated yet.
        """
        if bucket_id in self.records.buckets.purged and await self.guard.judge(bucket_id):
            await self._set_aside(bucket_id, key, record)
            return
        bucket = self._current_bucket(bucket_id)
        now_ms = self.clock.wall_ms()
        is_needed = partial(isolated_writes.needs_bucket, bucket_id, key, record, now_ms=now_ms)
        if is_needed(bucket) and not await self._is_deleted_on_owners(bucket_id, key, record):
            bucket = await self.bucket_changes.restore(bucket.name, is_needed)
            record = self.records.read(bucket_id, key)  # The file may have been deleted meanwhile.
        if bucket.exists and bucket.bucket_id == bucket_id:
            return  # The bucket was undeleted, so the file need not move.
        if versions := isolated_writes.select_stranded(
            bucket_id, key, record, bucket, now_ms=now_ms, missed=missed
        ):
            await self._set_aside_once(bucket_id, key, versions, bucket.name)
            return
        new_key, new_record = isolated_writes.carry_to_next_generation(
            bucket_id, key, record, bucket, now_ms=now_ms, missed=missed
        )
        if not new_record.has_history():
            return
        source = None
        if self.fragments is not None and any(version.coded for version in record.versions):
            source = self.fragments.chunk_fetcher_for((bucket_id, key))
        await self._move(bucket_id, bucket, new_key, new_record, pace, source)

    async def _move(
        self,
        bucket_id: bytes,
        bucket: Bucket,
        new_key: bytes,
        new_record: Record,
        pace: TransferThrottle,
        source: FetchChunk | None,
    ) -> None:
        latest = bucket.properties.conflicts == "latest"
        merge = Merge(bucket.bucket_id, new_key, new_record, latest)
        try:
            await self.gate.move_to_successor(bucket_id, merge, pace, source)
        except MissingChunks as error:
            if not all(self.view.is_healthy(member.name) for member in self.view.ring.members):
                raise  # A node that is down may have the chunks.
            log.error(
                "{key} was stored in bucket {name} after the bucket had been deleted. It cannot be "
                "moved to the recreated bucket, and is lost: {why}",
                key=repr(new_key[:80]),
                name=repr(bucket.name),
                why=error,
            )
            return
        if all(is_delete_marker(version) for version in new_record.siblings()):
            return  # The file was deleted there.
        if import_cutoff_ms(bucket, bucket_id) is not None:
            return  # The merge was logged once for all files.
        log.info(
            "{key} was stored in bucket {name} by a node that could not know that the bucket had "
            "been deleted. It is in the recreated bucket now.",
            key=repr(new_key[:80]),
            name=repr(bucket.name),
        )

    async def rescue_batch(
        self, bucket_id: bytes, after: bytes, pace: TransferThrottle
    ) -> bytes | None:
        """Apply `save` to the next batch of owned records and return the new cursor.

        The cursor is None at the end, and b"" if the bucket was recreated and must be rescanned.
        """
        if bucket_id in self.records.buckets.live:
            return None
        had_successor = self._current_bucket(bucket_id).exists
        is_imported = import_cutoff_ms(self._current_bucket(bucket_id), bucket_id) is not None
        await self.records.preload_range(bucket_id, after, KEYS_AT_ONCE)
        view = self.records.engine.view()
        hints = self.records.hints
        candidates: list[tuple[bytes, bool]] = []
        last_key = None
        start = after + b"\0" if after else b""
        for count, (key, data) in enumerate(row_keys.walk_keys(view, RECORDS, bucket_id, start), 1):
            row = record_rows.decode_stored(RECORDS, row_keys.row_key(bucket_id, key), data)
            is_missed = hints.has_any() and bool(hints.targets_of(view, bucket_id, key))
            is_missed = is_missed or is_imported or self._is_late_delete(bucket_id, row.record)
            if (is_missed and had_successor) or isolated_writes.has_isolated_write(row.record):
                candidates.append((key, is_missed))
            if count == KEYS_AT_ONCE:
                last_key = key
                break
        for key, is_missed in candidates:
            await self.records.preload([(bucket_id, key)])
            try:
                record = self.records.read(bucket_id, key)
            except Corrupt:
                continue  # Deleted buckets are not repaired. Other replicas move the file.
            await self.save(bucket_id, key, record, pace, missed=is_missed)
        if not had_successor and self._current_bucket(bucket_id).exists:
            return b""
        return last_key

    async def forget_stranded(self, bucket_id: bytes) -> bool:
        """Delete some `STRANDED` rows of a freed bucket. Return False if there were none."""
        scan = scan_prefix(self.records.engine.view(), "meta", STRANDED + bucket_id)
        rows = [row for row, _ in islice(scan, KEYS_AT_ONCE)]

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for row in rows:
                txn.delete("meta", row)

        if rows:
            await self.records.submit(job, frees_space=True)
        return bool(rows)

    async def _set_aside_once(
        self, bucket_id: bytes, key: bytes, versions: Sequence[Version], name: str
    ) -> None:
        is_retained = bucket_id in self.records.buckets.retained

        def job(txn: Transaction, effects: CommitEffects) -> bool:
            old_count = read_totals(txn).files
            for version in versions:
                digest = blake2b(key + b"\0" + version.id.encode(), digest_size=16).digest()
                row = STRANDED + bucket_id + digest
                if txn.get("meta", row) is None:
                    keep_versions(txn, RECORDS, bucket_id, key, [version], name)
                    if is_retained:
                        write_fact(txn, row, b"")
            return read_totals(txn).files > old_count

        if await self.records.submit(job, frees_space=True):
            log.warn(
                "{key} was stored in bucket {name} by a node that could not know that the bucket "
                "had been deleted. The name has been given to another bucket since, so the file is "
                "set aside. `dynamo status` shows how to restore or discard it.",
                key=repr(key[:80]),
                name=repr(name),
            )

    async def _set_aside(self, bucket_id: bytes, key: bytes, record: Record) -> None:
        name = self._current_bucket(bucket_id).name
        await self.records.submit(
            lambda txn, _: keep_versions(txn, RECORDS, bucket_id, key, record.versions, name),
            frees_space=True,
        )

    def _is_late_delete(self, bucket_id: bytes, record: Record) -> bool:
        """Return True if a file was deleted after its retained bucket. Its tombstone must move too,
        because another node may still move the file."""
        if bucket_id not in self.records.buckets.retained or not record.is_tombstone():
            return False
        since_ms = (
            self._current_bucket(bucket_id).last_emptied_at_ms + isolated_writes.CLOCK_SKEW_MS
        )
        return wall_ms_of(record.newest_stamp()) > since_ms

    async def _is_deleted_on_owners(self, bucket_id: bytes, key: bytes, record: Record) -> bool:
        """Return True if the bucket is retained and an owner has a newer tombstone for the file."""
        table = self.records.buckets
        ring = self.view.ring
        if bucket_id not in table.retained:
            return False
        latest = table.may_be_last_write_wins(bucket_id)
        copies = table.copies_of(bucket_id, ring.copies)
        read = Read(bucket_id, key, False, is_background=True)
        owners = ring.owners(ring.partition(bucket_id, key), copies)
        for owner in filter(self.view.is_healthy, owners):
            reply = await self.view.replica(owner).call(read)
            if record.merge(reply.record, latest=latest).is_tombstone():
                return True
        return False

    def _current_bucket(self, bucket_id: bytes) -> Bucket:
        """Return the current state of the bucket name to which `bucket_id` belonged."""
        table = self.records.buckets
        return table.get(table.deleted_name(bucket_id) or table.live[bucket_id].name)
