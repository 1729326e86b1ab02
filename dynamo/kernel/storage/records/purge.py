"""Commit jobs that permanently delete tombstones, unowned records and deleted buckets' records.

As jobs of the group commit, they see every change submitted before them.
"""

from collections.abc import Sequence
from functools import partial

from twisted.internet.defer import Deferred

from dynamo.errors import StorageFull
from dynamo.kernel.merkle import fingerprint
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.purge_evidence import JournalRound, make_evidence
from dynamo.kernel.model.receipts import (
    BucketReceipt,
    Receipt,
)
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import (
    actor_epochs,
    hints,
    key_index,
    proposal_rows,
    purge_journal,
    record_rows,
    row_keys,
    set_aside,
    tombstone_index,
)
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import HELD, RECORDS, delete_record, put_record
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.control_messages import PurgeCandidate

PURGE_BATCH_BYTES = 1024 * 1024
"""Bytes of a bucket's records deleted per job. One record of a huge file can have megabytes."""


def check_purgeable(
    records: RecordStore, candidates: Sequence[PurgeCandidate], wall_ms: int, stamp: int
) -> Deferred[list[bool]]:
    """Return for each tombstone whether this node agrees to purge it.

    The node must have exactly this tombstone or nothing, no hint or proposal for the key, and must
    expect no more files for the bucket. A future timestamp also prevents the purge, because it
    would raise the timestamp floor of all later writes. So does a deleted version that is newer
    than `stamp`, this node's timestamp for the round, because the journal would not cover it.
    """

    def job(txn: Transaction, effects: CommitEffects) -> list[bool]:
        targets = hints.list_target_ids(txn)
        return [
            not records.buckets.expects_files(candidate[0])
            and _is_safe_to_purge(txn, targets, candidate, wall_ms)
            and tombstone_index.read_deleted_stamp(txn, *candidate[:2]) <= stamp
            for candidate in candidates
        ]

    return records.submit(job, frees_space=True)


def collect_evidence(
    records: RecordStore, candidates: Sequence[PurgeCandidate]
) -> Deferred[dict[int, Record]]:
    """Return the journal's form of the candidates that this node has, by their index."""

    def job(txn: Transaction, effects: CommitEffects) -> dict[int, Record]:
        evidence = {}
        for index, (bucket_id, key, _) in enumerate(candidates):
            record = record_rows.read_stored(txn, RECORDS, bucket_id, key).record
            if record.is_purgeable():
                evidence[index] = make_evidence(record)
        return evidence

    return records.submit(job, frees_space=True)


async def store_round(records: RecordStore, journal_round: JournalRound) -> None:
    """Add a round to the journal. A full disk records a gap, so that purges can still free it."""
    try:
        await records.submit(partial(purge_journal.append_round, journal_round), frees_space=False)
    except StorageFull:
        await store_gap(records, journal_round.generation, journal_round.stamp)


def store_gap(records: RecordStore, generation: int, stamp: int | None) -> Deferred[None]:
    """Record that the journal lacks rounds up to this generation and timestamp."""
    return records.submit(partial(purge_journal.record_gap, generation, stamp), frees_space=True)


def purge_tombstones(
    records: RecordStore, actor: str, candidates: Sequence[PurgeCandidate]
) -> Deferred[int]:
    """Delete unchanged tombstones and prune long contexts. Fires with the number purged.

    A tombstone that `needs_settling` is only flagged as settled, and is not counted.
    """

    def job(txn: Transaction, effects: CommitEffects) -> int:
        targets = hints.list_target_ids(txn)
        purged_count = 0
        for candidate in candidates:
            bucket_id, key, _ = candidate
            stored = record_rows.read_stored(txn, RECORDS, bucket_id, key)
            record = stored.record
            if not record.is_purgeable() or not _is_safe_to_purge(txn, targets, candidate, None):
                continue
            if needs_settling(key, record):
                put_record(txn, effects, RECORDS, bucket_id, key, record, record.as_settled())
                continue
            actor_epochs.raise_dot_floor(txn, actor, record)
            if record.is_tombstone():
                delete_record(txn, effects, RECORDS, bucket_id, key, stored)
            else:
                put_record(
                    txn, effects, RECORDS, bucket_id, key, record, record.with_trimmed_context()
                )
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


def _is_safe_to_purge(
    txn: Transaction, targets: Sequence[bytes], candidate: PurgeCandidate, wall_ms: int | None
) -> bool:
    """Return True if this node has exactly this tombstone, or nothing, and no hint for the key."""
    bucket_id, key, expected_fingerprint = candidate
    if proposal_rows.has_proposal(txn, bucket_id, key):
        return False  # Without the tombstone, the proposal could be applied again.
    stored = record_rows.read_stored(txn, RECORDS, bucket_id, key)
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
    if txn.get(HELD, row_keys.row_key(bucket_id, key)) is not None:
        return False
    return not hints.has_hint_for(txn, targets, bucket_id, key)


def purge_unowned(records: RecordStore, actor: str, receipt: Receipt) -> Deferred[int]:
    """Delete handed-over records unless they have changed. Fires with the number deleted."""

    def job(txn: Transaction, effects: CommitEffects) -> int:
        purged_count = 0
        for (bucket_id, key), verified in receipt.records.items():
            stored = record_rows.read_stored(txn, RECORDS, bucket_id, key)
            record = stored.record
            if stored.is_corrupt or not record.has_history():
                continue
            if not record.has_same_versions(verified):
                continue
            actor_epochs.end_epoch_if_dots_leave(txn, actor, record)
            delete_record(txn, effects, RECORDS, bucket_id, key, stored)
            purged_count += 1
        return purged_count

    return records.submit(job, frees_space=True)


def purge_bucket_records(
    records: RecordStore,
    receipt: BucketReceipt,
    *,
    since_stamp: int = 0,
    other_nodes: Sequence[str] = (),
    aside_name: str = "",
    limit: int = 256,
) -> Deferred[int]:
    """Delete up to `limit` keys of a purged bucket. Fires with the number deleted.

    No new actor epoch is needed, because the bucket id is never reused. Tombstones are kept as
    hints for existing hint targets, and for `other_nodes` if newer than `since_stamp`.
    With an `aside_name`, the files are set aside for a new bucket of that name.
    """
    bucket_id = receipt.bucket_id

    def job(txn: Transaction, effects: CommitEffects) -> int:
        rows = []
        targets = hints.list_target_ids(txn)
        batch_bytes = 0
        for key, data in row_keys.walk_keys(txn, RECORDS, bucket_id):
            rows.append((key, data))
            batch_bytes += len(data)
            if len(rows) >= limit or batch_bytes > PURGE_BATCH_BYTES:
                break
        for key, data in rows:
            stored = record_rows.decode_stored(RECORDS, row_keys.row_key(bucket_id, key), data)
            if stored.is_unmarked:
                actor_epochs.handle_lost_record(txn)
            if not stored.is_corrupt and stored.record.is_tombstone():
                late_targets = other_nodes if stored.record.newest_stamp() > since_stamp else ()
                _keep_tombstone_hints(
                    txn, effects, bucket_id, key, stored.record, targets, late_targets
                )
            if aside_name:
                versions = stored.record.versions
                set_aside.keep_versions(txn, RECORDS, bucket_id, key, versions, aside_name)
            delete_record(txn, effects, RECORDS, bucket_id, key, stored)
        return len(rows)

    return records.submit(job, frees_space=True)


def _keep_tombstone_hints(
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
        fallback = record_rows.read_stored(txn, HELD, bucket_id, key).record
        put_record(txn, effects, HELD, bucket_id, key, fallback, fallback.merge(record))
