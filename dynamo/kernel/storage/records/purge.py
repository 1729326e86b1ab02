"""Jobs that delete records for good: purged tombstones, records that other nodes own, and those of
deleted buckets.

Tombstones are purged when all nodes have agreed that nobody needs them. Unowned records remain
after a change of the ring, or after a bucket was set to fewer copies. Until they are deleted, the
Merkle trees and the key index contain them like all others.

All of these are jobs of the group commit, so they see every change submitted before them.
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
"""Bytes of records after which a job deletes no more of a bucket. Other writes wait for the job,
and the record of a very large file has megabytes."""


def can_purge(
    records: RecordStore, asked: Sequence[PurgeCandidate], wall_ms: int
) -> Deferred[list[bool]]:
    """Check whether tombstones can be purged. The Deferred fires with True or False for each.

    True means that this node has exactly this tombstone, or nothing about the key, no hint and no
    proposal for it, and that it expects no more files of the bucket. A tombstone whose stamp is
    ahead of this node's clock has to wait. Purging it would raise the minimum stamp of all later
    writes here.
    """

    def job(txn: Transaction, effects: CommitEffects) -> list[bool]:
        targets = hints.all_targets(txn)
        return [
            not records.buckets.expects_files(candidate[0])
            and _is_clean(txn, targets, candidate, wall_ms)
            for candidate in asked
        ]

    return records.submit(job, frees_space=True)


def purge_tombstones(
    records: RecordStore, actor: str, asked: Sequence[PurgeCandidate]
) -> Deferred[int]:
    """Delete the records that are still the given tombstones, and trim long contexts. The Deferred
    fires with the number of these records. `actor` is this node's own.

    A tombstone that `needs_settling` is only settled, and does not count.
    """

    def job(txn: Transaction, effects: CommitEffects) -> int:
        targets = hints.all_targets(txn)
        purged = 0
        for candidate in asked:
            bucket_id, key, _ = candidate
            kept = record_rows.look(txn, RECORDS, bucket_id, key)
            old = kept.record
            if not old.is_purgeable() or not _is_clean(txn, targets, candidate, None):
                continue
            if needs_settling(key, old):
                put_record(txn, effects, RECORDS, bucket_id, key, old, old.settled())
                continue
            actor_epochs.note_purged(txn, actor, old)
            if old.is_tombstone():
                delete_record(txn, effects, RECORDS, bucket_id, key, kept)
            else:
                put_record(txn, effects, RECORDS, bucket_id, key, old, old.trimmed())
            purged += 1
        return purged

    return records.submit(job, frees_space=True)


def needs_settling(key: bytes, record: Record) -> bool:
    """Return True if a tombstone must be settled on all owners before the first one deletes it.

    A file that a conditional write creates may have the lowest place of all. It would lose to a
    tombstone that is left on one owner. Companions of files are never created so.
    """
    is_file = b"\0" not in key
    return is_file and record.is_tombstone() and not all(v.is_settled for v in record.versions)


def _is_clean(
    txn: Transaction, targets: Sequence[bytes], candidate: PurgeCandidate, wall_ms: int | None
) -> bool:
    """Return True if this node has exactly this tombstone, or nothing, and no hint for the key."""
    bucket_id, key, expected = candidate
    if proposal_rows.has_proposal(txn, bucket_id, key):
        return False  # Without the tombstone, it could be completed once more.
    kept = record_rows.look(txn, RECORDS, bucket_id, key)
    record = kept.record
    if kept.is_corrupt:
        return False
    if record.has_history() or record.versions:
        if not record.is_purgeable():
            return False
        if fingerprint(key_index.index_row(bucket_id, key), record) != expected:
            return False
        if wall_ms is not None and any(wall_ms_of(v.stamp) > wall_ms for v in record.versions):
            return False
    if txn.get(HELD, row_keys.row(bucket_id, key)) is not None:
        return False
    return not hints.has_hint_for(txn, targets, bucket_id, key)


Shown = tuple[bytes, bytes, int]
"""Bucket id, key and fingerprint of a record that all owners of the key are known to have."""


def purge_unowned(records: RecordStore, actor: str, shown: Sequence[Shown]) -> Deferred[int]:
    """Delete those of the records that have not changed. The Deferred fires with their number.

    If they contain dots of this node, it starts a new actor epoch
    (`dynamo.kernel.storage.records.actor_epochs`).
    """

    def job(txn: Transaction, effects: CommitEffects) -> int:
        dropped = 0
        for bucket_id, key, expected in shown:
            kept = record_rows.look(txn, RECORDS, bucket_id, key)
            old = kept.record
            if kept.is_corrupt or not old.has_history():
                continue
            if fingerprint(key_index.index_row(bucket_id, key), old) != expected:
                continue
            actor_epochs.note_departure(txn, actor, old)
            delete_record(txn, effects, RECORDS, bucket_id, key, kept)
            dropped += 1
        return dropped

    return records.submit(job, frees_space=True)


def forget_bucket(
    records: RecordStore,
    bucket_id: bytes,
    *,
    since: int = 0,
    others: Sequence[str] = (),
    limit: int = 256,
) -> Deferred[int]:
    """Delete up to `limit` keys of a deleted bucket. The Deferred fires with the number found.

    This needs no new actor epoch, although dots are forgotten. A deleted bucket's id is never
    used again, so no later write can repeat them. Tombstones with a stamp above `since` are
    held for the nodes `others`, and all of them for nodes with a hint (`_hold_tombstone`).
    """

    def job(txn: Transaction, effects: CommitEffects) -> int:
        found, targets, size = [], hints.all_targets(txn), 0
        for key, data in row_keys.walk(txn, RECORDS, bucket_id):
            found.append((key, data))
            size += len(data)
            if len(found) >= limit or size > FORGOTTEN_BYTES:
                break
        for key, data in found:
            kept = record_rows.decode(RECORDS, row_keys.row(bucket_id, key), data)
            if kept.is_unmarked:
                actor_epochs.note_lost_record(txn)
            if not kept.is_corrupt and kept.record.is_tombstone():
                late = others if kept.record.newest_stamp() > since else ()
                _hold_tombstone(txn, effects, bucket_id, key, kept.record, targets, late)
            delete_record(txn, effects, RECORDS, bucket_id, key, kept)
        return len(found)

    return records.submit(job, frees_space=True)


def _hold_tombstone(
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
        held = record_rows.look(txn, HELD, bucket_id, key).record
        put_record(txn, effects, HELD, bucket_id, key, held, held.merge(record))
