"""Changes of one record inside a job, together with its indexes and counters."""

from __future__ import annotations

from collections.abc import Sequence

from dynamo.core.versions.record import EMPTY, Context, Record, Version, make_draft
from dynamo.core.versions.size_limits import check_growth
from dynamo.storage.disk.engine import Transaction, View
from dynamo.storage.records import (
    accounting,
    bodies,
    hints,
    key_index,
    row_keys,
    stored_rows,
    tombstone_index,
)
from dynamo.storage.records.accounting import CommitEffects
from dynamo.storage.records.chunk_references import update_references

RECORDS = "records"
TABLES = (RECORDS, hints.HELD)
"""The tables with records: those of owned keys, and those held as fallback."""


def load_owned(view: View, bucket_id: bytes, key: bytes) -> Record:
    return hints.load_record(view, RECORDS, bucket_id, key)


def put_record(
    txn: Transaction,
    effects: CommitEffects,
    bucket_id: bytes,
    key: bytes,
    old: Record,
    new: Record,
) -> None:
    """Replace an owned record, and update the indexes and counters that depend on it."""
    hints.keep_record(txn, effects, RECORDS, bucket_id, key, old, new)
    key_index.update_index(effects, bucket_id, key, old, new)
    tombstone_index.note(txn, bucket_id, key, old, new)
    accounting.count_change(effects, bucket_id, key, old, new)


def delete_record(
    txn: Transaction,
    effects: CommitEffects,
    bucket_id: bytes,
    key: bytes,
    old: Record,
    *,
    is_corrupt: bool = False,
) -> None:
    """Delete an owned record, and update the indexes and counters that depend on it.

    If its row `is_corrupt`, `old` has what is known of it. Its size is not, so the totals stay.
    """
    update_references(txn, effects, old, EMPTY)
    row = row_keys.row(bucket_id, key)
    txn.delete(RECORDS, row)
    bodies.delete_bodies(txn, RECORDS, row, old)
    before = None if is_corrupt else old
    key_index.update_index(effects, bucket_id, key, before, EMPTY)
    tombstone_index.note(txn, bucket_id, key, before, EMPTY)
    if before is not None:
        accounting.count_change(effects, bucket_id, key, before, EMPTY)


def load_both(
    txn: Transaction, effects: CommitEffects, bucket_id: bytes, key: bytes
) -> tuple[Record, Record]:
    """Return the owned record and the one held as fallback, on which a new version is based.

    Raises `Corrupt` if a row is corrupt and can still be repaired. An unrecoverable row is replaced
    by what was merged into it since.
    """
    found = []
    for table in TABLES:
        kept = stored_rows.look(txn, table, bucket_id, key)
        if kept.is_unrecoverable:
            restore_row(txn, effects, table, bucket_id, key, kept, kept.record)
            kept = stored_rows.look(txn, table, bucket_id, key)
        found.append(stored_rows.require(kept, key))
    return found[0], found[1]


def write_version(
    txn: Transaction,
    known: Record,
    draft: Version | None,
    actor: str,
    stamp: int,
    context: Context | None,
    latest: bool,
    write: bytes,
) -> Record:
    """Return the record after a client's write. The new dot and stamp lie above all that this node
    has given out.

    Raises `TooManyVersions` if the record is at its size limit and the write makes it larger.
    """
    signature = accounting.next_signature(txn, actor, known.context, context or {})
    new = known.put(
        draft,
        actor=signature.actor,
        stamp=max([stamp, signature.stamp + 1, *(v.stamp + 1 for v in known.versions)]),
        context=context,
        latest=latest,
        min_counter=signature.counter,
        write=write,
    )
    check_growth(known, new)
    counter = new.context.get(signature.actor, 0)
    if counter > signature.given or signature.given == accounting.GIVEN_UNKNOWN:
        accounting.note_given(txn, counter)
    return new


def hold_tombstone(
    txn: Transaction,
    effects: CommitEffects,
    bucket_id: bytes,
    key: bytes,
    record: Record,
    targets: Sequence[bytes],
    late: Sequence[str],
) -> None:
    """Hold a tombstone of a deleted bucket until the nodes that need it have it.

    They may still bring the file to a later bucket. These are the `targets` with a hint for the
    key. If the file was deleted after its bucket, they are all other nodes, which are named in
    `late`. Each of them may have kept a copy for an owner.
    """
    for name in late:
        hints.put_hint(txn, effects, name, bucket_id, key)
    if late or hints.has_hint_for(txn, targets, bucket_id, key):
        held = stored_rows.look(txn, hints.HELD, bucket_id, key).record
        hints.put_held_record(txn, effects, bucket_id, key, held, held.merge(record))


def make_lost_tombstone(txn: Transaction, table: str, row: bytes, actor: str, stamp: int) -> Record:
    """Return a tombstone if `load_both` has replaced a lost record in this row, else `EMPTY`.

    The tombstone has a dot of its own, because the other owners replace their corrupt rows only by
    a record with a history.
    """
    if txn.get(table, row) is None:
        return EMPTY
    draft = make_draft(write=b"", size=0, etag="")
    return Record(write_version(txn, EMPTY, draft, actor, stamp, None, False, b"").context)


def restore_row(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    kept: stored_rows.StoredRecord,
    new: Record,
) -> None:
    """Replace a corrupt row by a sound record."""
    if kept.is_unmarked:
        accounting.note_lost_record(txn)
        effects.broken.append((table, bucket_id, key))
    if table != RECORDS:
        hints.put_held_record(txn, effects, bucket_id, key, kept.record, new)
        return
    # The totals still include the lost record. It was most likely equal to `new`, so leave them.
    hints.keep_record(txn, effects, RECORDS, bucket_id, key, kept.record, new)
    key_index.update_index(effects, bucket_id, key, None, new)
    tombstone_index.note(txn, bucket_id, key, None, new)
