"""Commit jobs that repair corrupt rows, and store the records of damaged files."""

from collections.abc import Callable, Collection, Sequence, Set
from functools import partial

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, MissingChunks
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records import (
    bodies,
    chunk_references,
    record_jobs,
    record_rows,
    row_keys,
    verdicts,
)
from dynamo.kernel.storage.records.chunk_references import require_chunks
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_jobs import MergeRequest
from dynamo.kernel.storage.records.record_rows import RECORDS, TABLES, restore_row
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.row_codec import RECORD_ROWS, SCRUB_POSITION, ScrubPosition
from dynamo.kernel.storage.row_summaries import needs_row_summary

SCRUB_POSITION_KEY = b"scrubbing"
"""The row of `meta` with the position of the scrub."""

SCRUB_SCHEDULE_KEY = SCRUB_POSITION_KEY + b" times"
"""The row of `meta` with the schedule of the scrub."""


def read_scrub_position(view: View) -> ScrubPosition:
    try:
        return SCRUB_POSITION.decode(read_optional_fact(view, SCRUB_POSITION_KEY))
    except Corrupt:
        return ScrubPosition()


async def read_from_device[T](records: RecordStore, read: Callable[[View], T]) -> T:
    """Run `read` on the device's rows. Then rewrite those that are intact only in the cache."""
    decayed_rows: list[tuple[str, bytes]] = []

    def rewrite_rows(txn: Transaction, effects: CommitEffects) -> None:
        for table, row in decayed_rows:
            if data := txn.get(table, row):
                txn.put(table, row, data)

    result = await records.preloader.call(lambda: read(records.engine.view_device(decayed_rows)))
    if decayed_rows:
        await records.submit(rewrite_rows, frees_space=True)
    return result


async def verify_record(records: RecordStore, bucket_id: bytes, key: bytes) -> bool:
    """Return True if a key's rows and bodies are intact on the device."""
    stored_records = await read_from_device(
        records, lambda view: [record_rows.read_verified(view, t, bucket_id, key) for t in TABLES]
    )
    return not any(stored.is_corrupt for stored in stored_records)


async def merge_with_lost_chunks(
    records: RecordStore, request: MergeRequest, lost_chunks: Collection[bytes]
) -> Record:
    """Merge a record whose `lost_chunks` are missing on every member, and queue them for repair.

    A record is normally stored only with its chunks. Without this exception, a damaged file would
    disappear from listings when it gets new owners, and nobody could report or restore it.

    Raises `MissingChunks` if any other chunk is missing here, and `Corrupt` if the stored row is.
    """
    bucket_id, key, record, _ = request

    def job(txn: Transaction, effects: CommitEffects) -> Record:
        effects.is_pulled = True
        if bucket_id in records.buckets.purged:
            return record_jobs.merge_into_purged_bucket(txn, effects, request)
        record_rows.load_owned(txn, bucket_id, key)  # Raises `Corrupt`.
        return record_jobs.merge_record(txn, effects, records.chunks, request, lost_chunks)

    records.observe_incoming_record(bucket_id, key, record)
    submit = partial(records.submit, job, frees_space=False)
    merged_record = await records.flush_queue.delay(
        (bucket_id, key), record.chunk_digests(), submit
    )
    for digest in lost_chunks:
        records.request_chunk_repair(digest, MissingChunks((digest,)))
    return merged_record


def _reinstate_row(
    txn: Transaction, effects: CommitEffects, table: str, bucket_id: bytes, key: bytes
) -> None:
    """Undo a `CorruptedRow` if the record in it, and its bodies, have turned out intact."""
    row = row_keys.row_key(bucket_id, key)
    stored = record_rows.read_stored(txn, table, bucket_id, key)
    try:
        original_record = RECORD_ROWS[table].decode(row, stored.corrupt_bytes or b"")
        merged_record = bodies.load_bodies(txn, table, row, original_record).merge(
            stored.record, latest=False
        )
    except Corrupt:
        return
    restore_row(txn, effects, table, bucket_id, key, stored, merged_record)


@attrs.define(eq=False, repr=False)
class CorruptRowRepairer:
    records: RecordStore

    def store_verdict(
        self, bucket_id: bytes, key: bytes, verdict: bytes = verdicts.CORRUPT
    ) -> Deferred[bool]:
        """Store `verdict` for a key's corrupt rows, and clear it for the others.

        Fires with True if the key needs repair. A client may overwrite an `UNRECOVERABLE` row. If
        one already has, its write replaces the row now.
        """

        def store_row_verdict(txn: Transaction, effects: CommitEffects, table: str) -> bool:
            _reinstate_row(txn, effects, table, bucket_id, key)
            stored = record_rows.read_verified(txn, table, bucket_id, key)
            old_verdict = verdicts.read_verdict(txn, table, bucket_id, key)
            if stored.is_unmarked and not old_verdict:
                effects.corrupt_rows.append((table, bucket_id, key))
            is_given_up = stored.is_corrupt and verdict == verdicts.UNRECOVERABLE
            if is_given_up and table == RECORDS and stored.record.has_history():
                restore_row(txn, effects, table, bucket_id, key, stored, stored.record)
                return False
            if not stored.is_corrupt:
                verdicts.put_verdict(txn, table, bucket_id, key, verdicts.INTACT)
            elif old_verdict not in (verdict, verdicts.UNRECOVERABLE):
                verdicts.put_verdict(txn, table, bucket_id, key, verdict)
            return stored.is_corrupt

        return self.records.submit(
            lambda txn, effects: (
                sum(store_row_verdict(txn, effects, table) for table in TABLES) > 0
            ),
            frees_space=True,
        )

    def restore_record(
        self,
        bucket_id: bytes,
        key: bytes,
        record: Record,
        *,
        latest: bool = False,
        lost_chunks: Set[bytes] = frozenset(),
    ) -> Deferred[None]:
        """Replace a key's corrupt rows with `record`, merged from a quorum of other nodes.

        Fails with `MissingChunks`, changing nothing, if a chunk is neither here nor in
        `lost_chunks`.
        """

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for table in TABLES:
                stored = record_rows.read_stored(txn, table, bucket_id, key)
                if stored.is_corrupt:
                    merged_record = stored.record.merge(record, latest=latest)
                    require_chunks(
                        self.records.chunks, effects, stored.record, merged_record, lost_chunks
                    )
                    restore_row(txn, effects, table, bucket_id, key, stored, merged_record)

        self.records.observe_incoming_record(bucket_id, key, record)
        if lost_chunks:
            submit = partial(self.records.submit, job, frees_space=False)
            return self.records.flush_queue.delay((bucket_id, key), record.chunk_digests(), submit)
        return self.records.submit_versions((bucket_id, key), record.versions, [], job)

    def restore_references(self, bucket_id: bytes, key: bytes) -> Deferred[None]:
        """Restore missing reference counts for the chunks of a key."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for table in TABLES:
                chunk_references.restore_references(
                    txn, record_rows.read_stored(txn, table, bucket_id, key).record
                )

        return self.records.submit(job, frees_space=True)

    def add_row_summary(self, table: str, bucket_id: bytes, key: bytes) -> Deferred[None]:
        """Rewrite a long record row that lacks an intact summary."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            stored = record_rows.read_stored(txn, table, bucket_id, key)
            if not stored.is_corrupt and needs_row_summary(stored.record):
                record_rows.write_row(
                    txn, effects, table, bucket_id, key, stored.record, stored.record
                )

        return self.records.submit(job, frees_space=False)

    def delete_orphaned_bodies(self, body_rows: Sequence[bytes]) -> Deferred[None]:
        """Delete the given body rows unless a record references them."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for body_row in body_rows:
                if not bodies.is_referenced(txn, body_row):
                    txn.delete(bodies.BODIES, body_row)

        return self.records.submit(job, frees_space=True)

    def store_scrub_position(self, position: ScrubPosition, schedule: bytes) -> Deferred[None]:
        def job(txn: Transaction, effects: CommitEffects) -> None:
            write_fact(txn, SCRUB_POSITION_KEY, SCRUB_POSITION.encode(position))
            write_fact(txn, SCRUB_SCHEDULE_KEY, schedule)

        return self.records.submit(job, frees_space=True)
