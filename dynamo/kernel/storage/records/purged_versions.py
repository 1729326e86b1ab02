"""Frees the versions that a round of another member's purge journal proves deleted."""

from twisted.internet.defer import Deferred

from dynamo.kernel.model.purge_evidence import JournalRound, apply_evidence, unpack_entries
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import proposal_rows, record_rows, set_aside, superseded_contents
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_store import RecordStore


def free_purged_versions(
    records: RecordStore, journal_round: JournalRound, *, was_absent: bool, sets_aside: bool
) -> Deferred[int]:
    """Return the number of versions freed, or set aside. For `was_absent`, see `apply_evidence`.

    The node must begin a new actor epoch afterwards, because the records' contexts are gone.
    """

    def free(txn: Transaction, effects: CommitEffects) -> int:
        freed_count = 0
        for bucket_id, key, evidence in unpack_entries(journal_round.entries):
            proposal_rows.delete_if_older(txn, effects, bucket_id, key, journal_round.stamp)
            latest = records.buckets.may_be_last_write_wins(bucket_id)
            for table in record_rows.TABLES:
                stored = record_rows.read_stored(txn, table, bucket_id, key)
                old = stored.record
                if not old.has_history():
                    continue
                new = apply_evidence(
                    old, evidence, journal_round.stamp, latest=latest, was_absent=was_absent
                )
                if new == old:
                    continue
                freed_count += len(old.siblings()) - len(new.siblings())
                if sets_aside:
                    versions = [version for version in old.versions if version not in new.versions]
                    set_aside.keep_versions(txn, table, bucket_id, key, versions)
                else:
                    superseded_contents.record_deleted(txn, bucket_id, key, old, new.versions)
                if stored.is_corrupt:
                    record_rows.put_corrupted_row(txn, effects, table, bucket_id, key, stored, new)
                elif new.has_history():
                    record_rows.put_record(txn, effects, table, bucket_id, key, old, new)
                else:
                    record_rows.delete_record(txn, effects, table, bucket_id, key, stored)
        return freed_count

    return records.submit(free, frees_space=True)
