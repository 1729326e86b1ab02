"""Commit jobs that permanently delete tombstones, unowned records and deleted buckets' records.

As jobs of the group commit, they see every change submitted before them.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted.internet.defer import Deferred

from dynamo.kernel.merkle import fingerprint
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import (
    actor_epochs,
    hints,
    key_index,
    proposal_rows,
    record_rows,
    row_keys,
)
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import HELD, RECORDS, delete_record, put_record
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.control_messages import PurgeCandidate

FORGOTTEN_BYTES = 1024 * 1024
"""Bytes of a bucket's records deleted per job. One record of a huge file can have megabytes."""


def can_purge(
    records: RecordStore, candidates: Sequence[PurgeCandidate], wall_ms: int
) -> Deferred[list[bool]]:
    """Return for each tombstone whether this node agrees to purge it.

    The node must have exactly this tombstone or nothing, no hint or proposal for the key, and must
    expect no more files for the bucket. A future timestamp also prevents the purge, because it
    would raise the timestamp floor of all later writes.
    """

    def job(txn: Transaction, effects: CommitEffects) -> list[bool]:
        targets = hints.all_targets(txn)
        return [
            not records.buckets.expects_files(candidate[0])
            and _is_clean(txn, targets, candidate, wall_ms)
            for candidate in candidates
        ]

    return records.submit(job, frees_space=True)


def purge_tombstones(
    records: RecordStore, actor: str, candidates: Sequence[PurgeCandidate]
) -> Deferred[int]:
    """Delete unchanged tombstones and prune long contexts. Fires with the number purged.

    A tombstone that `needs_settling` is only flagged as settled, and is not counted.
    """

    def job(txn: Transaction, effects: CommitEffects) -> int:
        targets = hints.all_targets(txn)
        purged_count = 0
        for candidate in candidates:
            bucket_id, key, _ = candidate
            stored = record_rows.look(txn, RECORDS, bucket_id, key)
            record = stored.record
            if not record.is_purgeable() or not _is_clean(txn, targets, candidate, None):
                continue
            if needs_settling(key, record):
                put_record(txn, effects, RECORDS, bucket_id, key, record, record.settled())
                continue
            actor_epochs.raise_dot_floor(txn, actor, record)
            if record.is_tombstone():
                delete_record(txn, effects, RECORDS, bucket_id, key, stored)
            else:
                put_record(txn, effects, RECORDS, bucket_id, key, record, record.trimmed())
            purged_count += 1
        return purged_count

    return records.submit(job, frees_space=True)


def needs_settling(key: bytes, record: Record) -> bool:
    """Return True if a tombstone must be flagged as settled on all owners before any deletes it.

    Otherwise a conditional create, which may sort before all versions, would lose to a tombstone
    left on one owner. Auxiliary keys are never created conditionally.
    """
    is_file = b"\0" not in key
    return is_file and record.is_tombstone() and not all(v.is_settled for v in record.versions)


def _is_clean(
    txn: Transaction, targets: Sequence[bytes], candidate: PurgeCandidate, wall_ms: int | None
) -> bool:
    """Return True if this node has exactly this tombstone, or nothing, and no hint for the key."""
    bucket_id, key, expected_fingerprint = candidate
    if proposal_rows.has_proposal(txn, bucket_id, key):
        return False  # Without the tombstone, the proposal could be applied again.
    stored = record_rows.look(txn, RECORDS, bucket_id, key)
    record = stored.record
    if stored.is_corrupt:
        return False
    if record.has_history() or record.versions:
        if not record.is_purgeable():
            return False
        if fingerprint(key_index.index_row(bucket_id, key), record) != expected_fingerprint:
            return False
        if wall_ms is not None and any(wall_ms_of(v.stamp) > wall_ms for v in record.versions):
            return False
    if txn.get(HELD, row_keys.row(bucket_id, key)) is not None:
        return False
    return not hints.has_hint_for(txn, targets, bucket_id, key)


Shown = tuple[bytes, bytes, int]
"""Bucket id, key and fingerprint of a record that all owners of the key are known to have."""


def purge_unowned(records: RecordStore, actor: str, handed_over: Sequence[Shown]) -> Deferred[int]:
    """Delete handed-over records unless they have changed. Fires with the number deleted."""

    def job(txn: Transaction, effects: CommitEffects) -> int:
        purged_count = 0
        for bucket_id, key, expected_fingerprint in handed_over:
            stored = record_rows.look(txn, RECORDS, bucket_id, key)
            record = stored.record
            if stored.is_corrupt or not record.has_history():
                continue
            if fingerprint(key_index.index_row(bucket_id, key), record) != expected_fingerprint:
                continue
            actor_epochs.end_epoch_if_dots_leave(txn, actor, record)
            delete_record(txn, effects, RECORDS, bucket_id, key, stored)
            purged_count += 1
        return purged_count

    return records.submit(job, frees_space=True)


def forget_bucket(
    records: RecordStore,
    bucket_id: bytes,
    *,
    since: int = 0,
    others: Sequence[str] = (),
    limit: int = 256,
) -> Deferred[int]:
    """Delete up to `limit` keys of a purged bucket. Fires with the number deleted.

    No new actor epoch is needed, because the bucket id is never reused. Tombstones are kept as
    hints for existing hint targets, and for `others` if newer than `since`.
    """

    def job(txn: Transaction, effects: CommitEffects) -> int:
        rows = []
        targets = hints.all_targets(txn)
        batch_bytes = 0
        for key, data in row_keys.walk(txn, RECORDS, bucket_id):
            rows.append((key, data))
            batch_bytes += len(data)
            if len(rows) >= limit or batch_bytes > FORGOTTEN_BYTES:
                break
        for key, data in rows:
            stored = record_rows.decode(RECORDS, row_keys.row(bucket_id, key), data)
            if stored.is_unmarked:
                actor_epochs.handle_lost_record(txn)
            if not stored.is_corrupt and stored.record.is_tombstone():
                late_targets = others if stored.record.newest_stamp() > since else ()
                _hold_tombstone(txn, effects, bucket_id, key, stored.record, targets, late_targets)
            delete_record(txn, effects, RECORDS, bucket_id, key, stored)
        return len(rows)

    return records.submit(job, frees_space=True)


def _hold_tombstone(
    txn: Transaction,
    effects: CommitEffects,
    bucket_id: bytes,
    key: bytes,
    record: Record,
    targets: Sequence[bytes],
    late_targets: Sequence[str],
) -> None:
    """Keep a deleted bucket's tombstone for nodes that might move the file to a successor bucket.

    These are the `targets` with a hint for the key and, if the file was deleted after its bucket,
    all other nodes (`late_targets`).
    """
    for name in late_targets:
        hints.put_hint(txn, effects, name, bucket_id, key)
    if late_targets or hints.has_hint_for(txn, targets, bucket_id, key):
        fallback = record_rows.look(txn, HELD, bucket_id, key).record
        put_record(txn, effects, HELD, bucket_id, key, fallback, fallback.merge(record))
