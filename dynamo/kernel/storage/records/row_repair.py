"""Commit jobs with which the scrub and `CorruptionRepair` repair corrupt rows."""

from __future__ import annotations

from collections.abc import Sequence, Set

import attrs
import msgspec
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, MissingChunks
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_fact, write_fact
from dynamo.kernel.storage.records import bodies, chunk_references, hints, record_rows, row_keys
from dynamo.kernel.storage.records.chunk_references import require_chunks
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import TABLES, restore_row
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.row_codec import (
    PACKED_FORMAT,
    RECORD_ROWS,
    ROW_FORMAT,
    SCRUB_POSITION,
    ScrubPosition,
)
from dynamo.kernel.storage.row_summaries import needs_row_summary

SCRUBBING = b"scrubbing"
"""The row of `meta` with the position of the scrub."""

SCRUB_SCHEDULE = SCRUBBING + b" times"
"""The row of `meta` with the schedule of the scrub."""


def scrub_position(view: View) -> ScrubPosition:
    try:
        held = read_fact(view, SCRUBBING)
        return ScrubPosition() if held is None else SCRUB_POSITION.decode(held)
    except Corrupt:
        return ScrubPosition()


@attrs.define(eq=False)
class RowRepair:
    records: RecordStore

    def set_aside(self, bucket_id: bytes, key: bytes) -> Deferred[bool]:
        """Flag a key's corrupt rows as such. Fires with True if the key needs repair."""

        def job(txn: Transaction, effects: CommitEffects) -> bool:
            found = [
                (table, record_rows.read_verified(txn, table, bucket_id, key)) for table in TABLES
            ]
            for table, kept in found:
                if kept.is_unmarked:
                    record_rows.put_corrupted_row(txn, effects, table, bucket_id, key, kept, EMPTY)
            return any(kept.is_corrupt for _, kept in found)

        return self.records.submit(job, frees_space=True)

    def mend(
        self,
        bucket_id: bytes,
        key: bytes,
        record: Record,
        *,
        latest: bool = False,
        lost: Set[bytes] = frozenset(),
    ) -> Deferred[None]:
        """Replace a key's corrupt rows with `record`, merged from a quorum of other nodes.

        Fails with `MissingChunks`, changing nothing, if a chunk is neither here nor in `lost`.
        """

        def job(txn: Transaction, effects: CommitEffects) -> None:
            whole = []
            for table in TABLES:
                kept = record_rows.look(txn, table, bucket_id, key)
                if kept.is_corrupt:
                    new = kept.record.merge(record, latest=latest)
                    try:
                        require_chunks(self.records.chunks, effects, kept.record, new)
                    except MissingChunks as error:
                        if not lost >= set(error.digests):
                            raise
                    whole.append((table, kept, new))
            for table, kept, new in whole:
                restore_row(txn, effects, table, bucket_id, key, kept, new)

        self.records.note_arrival(bucket_id, key, record)
        if lost:
            return self.records.submit(job, frees_space=False)
        return self.records.submit_versions((bucket_id, key), record.versions, [], job)

    def flag_unrecoverable(self, bucket_id: bytes, key: bytes) -> Deferred[None]:
        """Mark the corrupt rows of a key as unrecoverable, so that a client may overwrite them."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for table in TABLES:
                kept = record_rows.look(txn, table, bucket_id, key)
                if kept.is_corrupt and not kept.is_unrecoverable:
                    hopeless = msgspec.structs.replace(kept, is_unrecoverable=True)
                    record_rows.put_corrupted_row(
                        txn, effects, table, bucket_id, key, hopeless, kept.record
                    )

        return self.records.submit(job, frees_space=True)

    def restore_references(self, bucket_id: bytes, key: bytes) -> Deferred[None]:
        """Restore missing reference counts for the chunks of a key."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for table in TABLES:
                chunk_references.restore_references(
                    txn, record_rows.look(txn, table, bucket_id, key).record
                )

        return self.records.submit(job, frees_space=True)

    def add_outline(self, table: str, bucket_id: bytes, key: bytes) -> Deferred[None]:
        """Rewrite a long record row from an earlier release to add its summary."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            kept, row = record_rows.look(txn, table, bucket_id, key), row_keys.row(bucket_id, key)
            if not kept.is_corrupt and needs_row_summary(kept.record):
                form = PACKED_FORMAT if bodies.is_separated(kept.record) else ROW_FORMAT
                txn.put(table, row, RECORD_ROWS[table].encode(row, kept.record, form))

        return self.records.submit(job, frees_space=False)

    def renew_hints(self, found: Sequence[tuple[bytes, bytes]]) -> Deferred[None]:
        """Restore corrupt hints, given as (row, recovered key)."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for row, key in found:
                hints.rewrite_hint(txn, row, key)

        return self.records.submit(job, frees_space=True)

    def delete_hints(self, lost: Sequence[bytes]) -> Deferred[None]:
        """Delete corrupt hints whose keys could not be recovered."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for row in lost:
                hints.delete_corrupt_hint(txn, effects, row)

        return self.records.submit(job, frees_space=True)

    def delete_orphaned_bodies(self, body_rows: Sequence[bytes]) -> Deferred[None]:
        """Delete the given body rows unless a record references them."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            for body_row in body_rows:
                if not bodies.is_named(txn, body_row):
                    txn.delete(bodies.BODIES, body_row)

        return self.records.submit(job, frees_space=True)

    def store_scrub_position(self, position: ScrubPosition, schedule: bytes) -> Deferred[None]:
        def job(txn: Transaction, effects: CommitEffects) -> None:
            write_fact(txn, SCRUBBING, SCRUB_POSITION.encode(position))
            write_fact(txn, SCRUB_SCHEDULE, schedule)

        return self.records.submit(job, frees_space=True)
