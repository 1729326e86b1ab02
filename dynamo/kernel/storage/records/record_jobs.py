"""Commit jobs for client writes and replica merges, submitted by `RecordStore`.

A record is stored only if all chunks that it references are on this disk.
"""

from collections.abc import Collection

from dynamo.kernel.model.dates import DateBasis, latest_dating, with_date
from dynamo.kernel.model.record import DECIDED, EMPTY, Context, Record, Version, make_draft
from dynamo.kernel.model.size_limits import check_sibling_limits
from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import actor_epochs, hints, proposal_rows
from dynamo.kernel.storage.records.chunk_references import require_chunks, track_incoming_chunks
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import (
    HELD,
    RECORDS,
    put_corrupted_row,
    put_record,
    read_stored,
    require_intact,
    restore_row,
)

MergeRequest = tuple[bytes, bytes, Record, bool]
"""The arguments of one merge: bucket id, key, record, and `latest`."""

# A client's write.


def load_for_write(
    txn: Transaction, effects: CommitEffects, table: str, bucket_id: bytes, key: bytes
) -> Record:
    """Return the record that a write builds on. Raises `Corrupt` if it awaits repair.

    An unrecoverable row is replaced by whatever was merged into it since the corruption.
    """
    stored = read_stored(txn, table, bucket_id, key)
    if stored.is_unrecoverable:
        restore_row(txn, effects, table, bucket_id, key, stored, stored.record)
        stored = read_stored(txn, table, bucket_id, key)
    return require_intact(stored, key)


def write_version(
    txn: Transaction,
    record: Record,
    draft: Version | None,
    actor: str,
    stamp: int,
    dating: DateBasis | None,
    context: Context | None,
    latest: bool,
    write_id: bytes,
    author: str = "",
) -> Record:
    """Apply a client's write to `record`, with a new dot, timestamp and date.

    Raises `TooManyVersions` if the record would grow beyond its size limit.
    """
    bounds = actor_epochs.next_dot_bounds(txn, actor, record.context, context or {})
    stamp = max([stamp, bounds.stamp + 1, *(v.stamp + 1 for v in record.versions)])
    if draft is not None and dating is not None:
        replaced = latest_dating(record.versions, dating.replaced)
        draft = with_date(draft, stamp, dating.now_ms, replaced)
    new_record = record.put(
        draft,
        actor=bounds.actor,
        stamp=stamp,
        context=context,
        latest=latest,
        min_counter=bounds.counter,
        write=write_id,
        author=author,
    )
    check_sibling_limits(record, new_record)
    counter = new_record.context.get(bounds.actor, 0)
    if counter > bounds.issued_bound or bounds.issued_bound == actor_epochs.ISSUED_BOUND_UNKNOWN:
        actor_epochs.raise_issued_bound(txn, counter)
    return new_record


def make_lost_tombstone(txn: Transaction, table: str, row: bytes, actor: str, stamp: int) -> Record:
    """Return a tombstone if `load_for_write` replaced an unrecoverable record, else `EMPTY`.

    It has its own dot, because other owners replace a corrupt row only by a non-empty context.
    """
    if txn.get(table, row) is None:
        return EMPTY
    draft = make_draft(write=b"", size=0, etag="")
    return Record(write_version(txn, EMPTY, draft, actor, stamp, None, None, False, b"").context)


# A record from another node.


def merge_record(
    txn: Transaction,
    effects: CommitEffects,
    chunks: Chunks,
    request: MergeRequest,
    lost_chunks: Collection[bytes] = (),
) -> Record:
    """Merge a record into the owned one, and return the result. `lost_chunks` may be missing."""
    bucket_id, key, record, latest = request
    stored = read_stored(txn, RECORDS, bucket_id, key)
    old = stored.record
    new = old.merge(record, latest=latest)
    if stored.is_corrupt:
        require_chunks(chunks, effects, old, new)
        is_restored = stored.is_unrecoverable and new.has_history()
        replace_row = restore_row if is_restored else put_corrupted_row
        replace_row(txn, effects, RECORDS, bucket_id, key, stored, new)
    elif new is not old and not new.has_same_versions(old):
        require_chunks(chunks, effects, old, new, lost_chunks)
        put_record(txn, effects, RECORDS, bucket_id, key, old, new)
    if DECIDED in record.context and not stored.is_corrupt:
        proposal_rows.close_proposal(txn, effects, bucket_id, key, new.context[DECIDED])
    track_incoming_chunks(effects, record.versions, new)
    return new


def store_fallback(
    txn: Transaction, effects: CommitEffects, chunks: Chunks, request: MergeRequest, target: str
) -> Record:
    """Store a fallback replica and a hint for `target`. Return the record to be handed off."""
    bucket_id, key, record, latest = request
    owned = read_stored(txn, RECORDS, bucket_id, key)
    if not owned.is_corrupt and owned.record.covers(record, latest=latest):
        # A hint is delivered with the owned record, so a second copy is not needed.
        hints.put_hint(txn, effects, target, bucket_id, key)
        track_incoming_chunks(effects, record.versions, owned.record)
        return owned.record
    stored = read_stored(txn, HELD, bucket_id, key)
    old = stored.record
    new = old.merge(record, latest=latest)
    if not new.has_same_versions(old) or stored.is_unmarked:
        require_chunks(chunks, effects, old, new)
        if stored.is_corrupt:
            put_corrupted_row(txn, effects, HELD, bucket_id, key, stored, new)
        else:
            put_record(txn, effects, HELD, bucket_id, key, old, new)
    if new.has_history():
        hints.put_hint(txn, effects, target, bucket_id, key)
    track_incoming_chunks(effects, record.versions, new)
    return new


# Records of deleted buckets, which accept no new versions.


def merge_into_purged_bucket(
    txn: Transaction, effects: CommitEffects, request: MergeRequest
) -> Record:
    """Merge a tombstone into a deleted bucket, so that the file is not moved to its successor."""
    bucket_id, key, record, latest = request
    if record.is_tombstone():
        for table in (RECORDS, HELD):
            stored = read_stored(txn, table, bucket_id, key)
            if stored.record.has_history() and not stored.is_corrupt:
                new = stored.record.merge(record, latest=latest and table == RECORDS)
                put_record(txn, effects, table, bucket_id, key, stored.record, new)
    return EMPTY


def store_purged_bucket_hint(
    txn: Transaction, effects: CommitEffects, request: MergeRequest, target: str
) -> Record:
    """Store only a hint for a key of a deleted bucket, if this node owns a record of it.

    The hint indicates that the record may belong to the bucket's successor.
    """
    bucket_id, key, record, _ = request
    track_incoming_chunks(effects, record.versions, EMPTY)
    if read_stored(txn, RECORDS, bucket_id, key).record.has_history():
        hints.put_hint(txn, effects, target, bucket_id, key)
    return EMPTY
