"""Reads, writes and deletes record rows, together with their bodies, references and indexes.

Owned records are in table `records`, and fallback replicas in `held`. A row that fails its checksum
or does not decode stays untouched, and gets an entry in `verdicts`. Until it reads correctly again:

- Reads raise `Corrupt` instead of "not found", so this node does not count towards a read quorum.
- The node coordinates no writes of the key.
- An incoming record is acknowledged, and replaces the row by a `CorruptedRow`.

`dynamo.kernel.repair.corruption_repair` restores the record from other nodes. If none has it, the
row is flagged as unrecoverable, and the next write replaces it. Replacing a row loses dots, so the
node starts a new actor epoch. The lost record's chunks stay referenced until the next recount.
"""

from collections.abc import Container

import msgspec

from dynamo.errors import Corrupt
from dynamo.kernel.model.folders import AFTER_COLOCATED
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.receipts import (
    FragmentReceipt,
)
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import (
    actor_epochs,
    bodies,
    bucket_sizes,
    key_index,
    retained_parts,
    row_keys,
    tombstone_index,
    verdicts,
)
from dynamo.kernel.storage.records.chunk_references import update_references
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.version_pins import DroppedChunkList
from dynamo.kernel.storage.row_codec import (
    BROKEN_FORMAT,
    CORRUPTED_ROWS,
    PACKED_FORMAT,
    RECORD_ROWS,
    ROW_FORMAT,
    CorruptedRow,
)

RECORDS = "records"
HELD = "held"
TABLES = (RECORDS, HELD)

CORRUPT_BYTES_MAX = 256 * 1024
"""The number of bytes of a corrupt row that are kept for inspection."""


class StoredRecord(msgspec.Struct, frozen=True, gc=False):
    """The content of a row, and whether the row is corrupt."""

    record: Record
    """The stored record. For a corrupt row, only what was merged since the corruption was found."""

    corrupt_bytes: bytes | None = None
    """The corrupt bytes, or None if the row is intact."""

    is_unmarked: bool = False
    """True if the row is corrupt and no `CorruptedRow` has replaced it yet."""

    is_unrecoverable: bool = False
    """True if the row is corrupt and no other node has the record."""

    @property
    def is_corrupt(self) -> bool:
        return self.corrupt_bytes is not None


NO_ROW = StoredRecord(EMPTY)
"""The content of a key without a row."""


# Reads. Records are returned as stored, without the bodies in table `bodies`.


def load_row(view: View, table: str, row: bytes, key: bytes, brief: bool = False) -> Record:
    """Return a key's record, or `EMPTY`. `brief` may omit long chunk lists. Raises `Corrupt`."""
    data = view.get(table, row)
    if data is None:
        return EMPTY
    codec = RECORD_ROWS[table]
    try:
        return codec.decode_summary_or_row(row, data) if brief else codec.decode(row, data)
    except Corrupt:
        return require_intact(decode_stored(table, row, data), key)


def load_owned(view: View, bucket_id: bytes, key: bytes) -> Record:
    """Return the owned record of a key, or `EMPTY`. Raises `Corrupt`."""
    return load_row(view, RECORDS, row_keys.row_key(bucket_id, key), key)


def read_stored(view: View, table: str, bucket_id: bytes, key: bytes) -> StoredRecord:
    """Return the content of a key's row, corrupt or not."""
    row = row_keys.row_key(bucket_id, key)
    data = view.get(table, row)
    if data is None:
        return NO_ROW
    stored = decode_stored(table, row, data)
    is_suspect = stored.is_corrupt or bodies.has_body_rows(stored.record)
    if is_suspect and (verdict := verdicts.read_verdict(view, table, bucket_id, key)):
        stored = check_bodies(view, table, bucket_id, key, stored)
        if stored.is_corrupt and verdict == verdicts.UNRECOVERABLE:
            return msgspec.structs.replace(stored, is_unrecoverable=True)
    return stored


def decode_stored(table: str, row: bytes, data: bytes) -> StoredRecord:
    """Decode a record row, flagging corruption instead of raising."""
    try:
        if data[:1] == BROKEN_FORMAT:
            corrupted_row = CORRUPTED_ROWS[table].decode(row, data)
            return StoredRecord(
                corrupted_row.known,
                corrupted_row.corrupt_bytes,
                is_unrecoverable=corrupted_row.is_unrecoverable,
            )
        return StoredRecord(RECORD_ROWS[table].decode(row, data))
    except Corrupt:
        return StoredRecord(EMPTY, data, is_unmarked=True)


def decode_owned(row: bytes, data: bytes) -> Record:
    """Return the owned record in a row, or `EMPTY` if the row is corrupt."""
    return RECORD_ROWS[RECORDS].decode_intact(row, data) or EMPTY


def read_verified(view: View, table: str, bucket_id: bytes, key: bytes) -> StoredRecord:
    """Return the content of a key's row. The row also counts as corrupt if a body is."""
    return check_bodies(view, table, bucket_id, key, read_stored(view, table, bucket_id, key))


def check_bodies(
    view: View, table: str, bucket_id: bytes, key: bytes, stored: StoredRecord
) -> StoredRecord:
    """Verify a record's bodies. Return `stored`, or a corrupt `StoredRecord` if one is damaged."""
    row = row_keys.row_key(bucket_id, key)
    try:
        if not stored.is_corrupt:
            bodies.load_bodies(view, table, row, stored.record)
    except Corrupt:
        return StoredRecord(EMPTY, view.get(table, row), is_unmarked=True)
    return stored


def require_intact(stored: StoredRecord, key: bytes) -> Record:
    """Return the stored record, or raise `Corrupt`."""
    if stored.is_corrupt:
        raise corrupt_record_error(key)
    return stored.record


def corrupt_record_error(key: bytes) -> Corrupt:
    return Corrupt(f"The record of {key!r} is corrupt on this node and waits for its repair.")


# Writing, inside a job.


def put_record(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    old: Record,
    new: Record,
) -> None:
    """Replace the record in an intact row and update the indexes."""
    write_row(txn, effects, table, bucket_id, key, old, new)
    _update_indexes(txn, effects, table, bucket_id, key, old, new)


def mark_erasure_coded(
    txn: Transaction,
    effects: CommitEffects,
    bucket_id: bytes,
    key: bytes,
    version_ids: Container[str],
    receipt: FragmentReceipt,
) -> tuple[Record, Record]:
    """Flag verified versions as erasure-coded and release their chunks. Return both states.

    The file is logically unchanged, so indexes and hooks are not updated. A later version with
    equal content is not flagged, because the fragments may have been purged in between.
    """
    stored = read_stored(txn, RECORDS, bucket_id, key)
    old = stored.record
    replace = msgspec.structs.replace
    versions = [
        replace(v, coded=True)
        if v.id in version_ids and (bucket_id, key, content_id(v.chunks)) in receipt.contents
        else v
        for v in old.versions
    ]
    new = old if stored.is_corrupt else replace(old, versions=tuple(versions))
    if new != old:
        write_row(txn, effects, RECORDS, bucket_id, key, old, new)
    return old, new


def delete_record(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    stored: StoredRecord,
) -> None:
    """Delete a row, corrupt or not."""
    row = row_keys.row_key(bucket_id, key)
    _track_dropped_versions(effects, bucket_id, key, stored.record, EMPTY)
    update_references(txn, effects, stored.record, EMPTY)
    txn.delete(table, row)
    for body_row, _ in bodies.list_body_rows(table, row, stored.record):
        txn.delete(bodies.BODIES, body_row)
    _update_indexes(
        txn, effects, table, bucket_id, key, None if stored.is_corrupt else stored.record, EMPTY
    )


def restore_row(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    stored: StoredRecord,
    new: Record,
) -> None:
    """Replace a corrupt row by an intact record."""
    handle_corrupt_row(txn, effects, table, bucket_id, key, stored)
    verdicts.put_verdict(txn, table, bucket_id, key, verdicts.INTACT)
    write_row(txn, effects, table, bucket_id, key, stored.record, new)
    _update_indexes(txn, effects, table, bucket_id, key, None, new)


def put_corrupted_row(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    stored: StoredRecord,
    record: Record,
) -> None:
    """Replace a corrupt row by a `CorruptedRow` with `record`."""
    assert stored.corrupt_bytes is not None
    row = row_keys.row_key(bucket_id, key)
    handle_corrupt_row(txn, effects, table, bucket_id, key, stored)
    corrupt_bytes = stored.corrupt_bytes[:CORRUPT_BYTES_MAX]
    corrupted_row = CorruptedRow(record, corrupt_bytes, stored.is_unrecoverable)
    txn.put(table, row, CORRUPTED_ROWS[table].encode(row, corrupted_row))
    update_references(txn, effects, stored.record, record)
    effects.unindexed_changes.append((bucket_id, key, None, record))


def handle_corrupt_row(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    stored: StoredRecord,
) -> None:
    """Start a new actor epoch before a corrupt row is replaced, and report it if that is news."""
    if stored.is_unmarked:
        actor_epochs.handle_lost_record(txn)
        if not verdicts.read_verdict(txn, table, bucket_id, key):
            effects.corrupt_rows.append((table, bucket_id, key))


def write_row(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    old: Record,
    new: Record,
) -> None:
    """Store a record and its bodies, and count its chunk references, but update no index."""
    row = row_keys.put_long_key_markers(txn, table, bucket_id, key)
    row_record = bodies.store_bodies_separately(txn, table, row, old, new)
    row_format = (
        PACKED_FORMAT if row_record is not new and bodies.has_body_rows(row_record) else ROW_FORMAT
    )
    txn.put(table, row, RECORD_ROWS[table].encode(row, row_record, row_format))
    if old.versions:
        _track_dropped_versions(effects, bucket_id, key, old, new)
        if retained_parts.retain_joined_part(txn, effects, bucket_id, key, old, new):
            return
    update_references(txn, effects, old, new)


def _track_dropped_versions(
    effects: CommitEffects, bucket_id: bytes, key: bytes, old: Record, new: Record
) -> None:
    """Add the versions with chunks to `effects` that a change removes or erasure-codes."""
    for version in old.versions:
        if version.chunks and not any(
            (v.id, v.coded) == (version.id, version.coded) and v.chunks for v in new.versions
        ):
            effects.dropped_lists += (DroppedChunkList((bucket_id, key), version.chunks, version),)


def _may_have_file(txn: Transaction, bucket_id: bytes, key: bytes) -> bool:
    """Return False only if no table has any record of the file to which `key` belongs."""
    row = row_keys.row_key(bucket_id, key.partition(b"\0")[0])
    return any(next(txn.scan(table, row, row + AFTER_COLOCATED), None) for table in TABLES)


def _update_indexes(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    old: Record | None,
    new: Record,
) -> None:
    """Update the indexes and sizes for a changed record. They cover only owned records.

    `old` is None if the row was corrupt. Its size is not known then, so a recount is due.
    """
    if table != RECORDS:
        # Handoff drops many delete markers. Each would split a cached dead range, although an
        # absent file is dead by every rule.
        if new is not EMPTY or _may_have_file(txn, bucket_id, key):
            effects.unindexed_changes.append((bucket_id, key, old, new))
        return
    key_index.update_index(effects, bucket_id, key, old, new)
    effects.record_changes.append((bucket_id, key, old, new))
    tombstone_index.update_tombstone_index(txn, bucket_id, key, old, new)
    if old is None:
        actor_epochs.request_recount(txn)
    else:
        bucket_sizes.add_size_change(effects.sizes, bucket_id, key, old, new)
    if effects.counter is not None:
        effects.counter.count_change(txn, bucket_id, key, old or EMPTY, new)
