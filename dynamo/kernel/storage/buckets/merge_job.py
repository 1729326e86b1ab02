"""The job that merges bucket states into the store."""

from collections.abc import Container, Mapping, Sequence
from typing import NamedTuple

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import bucket_id_of_permission
from dynamo.kernel.storage.buckets import index
from dynamo.kernel.storage.buckets.digests import digest_state
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.row_codec import STATE

REREPLICATION_PREFIX = b"spreading:"
"""Key prefix in `meta`, followed by a bucket id, for buckets that are being re-replicated. The
value is the previous replication factor."""


@attrs.define
class MergeOutcome:
    """What a merge has changed. It takes effect without further reads, which could fail."""

    states: list[Bucket] = attrs.Factory(list)
    """The merged state for each incoming one."""

    purged_names: dict[bytes, str] = attrs.Factory(dict)
    """The names of the purged buckets by id. With an index, only those in `uncleaned_ids`."""

    uncleaned_ids: set[bytes] = attrs.Factory(set)
    """The purged buckets that may have records."""

    permissions: list[Bucket] = attrs.Factory(list)
    """The permissions of the buckets that were purged, or are stored again."""

    orphaned_names: set[str] = attrs.Factory(set)
    """The names of those permissions and states that the index lists for purged buckets."""

    previous_copies: dict[bytes, int] = attrs.Factory(dict)
    """The previous replication factor of each bucket whose factor has changed, by id."""

    revived_names: list[str] = attrs.Factory(list)
    """The buckets and entries whose deletion an earlier change has overridden."""

    digest_change: int = 0
    corruption: Corrupt | None = None
    """Set if a corrupt row has made the outcome or the index unreliable."""


class _StateChange(NamedTuple):
    old: Bucket | None
    """None if the state was unknown, or lost to corruption."""

    new: Bucket


@attrs.frozen(repr=False)
class BucketMergeJob:
    """Merges `incoming`. The other arguments are those of the `BucketTable`."""

    incoming: Sequence[Bucket]
    resident_states: Mapping[str, Bucket]
    sizes: Container[bytes]
    previous_copies: Mapping[bytes, int]
    default_copies: int

    def run(self, txn: Transaction, *, is_indexed: bool) -> MergeOutcome:
        outcome = MergeOutcome()
        changes = [
            change for bucket in self.incoming if (change := self._merge(txn, bucket, outcome))
        ]
        if not (is_indexed and index.has_header(txn)):
            index.invalidate(txn)
            outcome.digest_change = _sum_digest_changes(changes)
            return outcome
        outcome.purged_names = {
            bucket_id: outcome.purged_names[bucket_id]
            for bucket_id in sorted(outcome.uncleaned_ids)
        }
        try:
            outcome.digest_change = _update_index(txn, changes)
        except Corrupt as error:
            index.invalidate(txn)
            outcome.digest_change = _sum_digest_changes(changes)
            outcome.corruption = error
        for state in (*outcome.states, *outcome.permissions):
            if (bucket_id := bucket_id_of_permission(state.name)) and index.is_purged(
                txn, bucket_id
            ):
                outcome.orphaned_names.add(state.name)
        return outcome

    def _merge(
        self, txn: Transaction, incoming: Bucket, outcome: MergeOutcome
    ) -> _StateChange | None:
        """Merge one state. Return the old and the new one if its row was written."""
        row = incoming.name.encode()
        data = txn.get("buckets", row)
        stored_state = STATE.decode_intact(row, data)
        known_state = stored_state or self.resident_states.get(incoming.name)
        if data is not None and known_state is None:
            outcome.corruption = Corrupt("A corrupt state was replaced.")
        old = known_state or Bucket(incoming.name)
        new = old.merge(incoming)
        outcome.states.append(new)
        if new == old and (data is None or stored_state is not None):
            return None
        STATE.write(txn, row, new)
        self._begin_rereplication(txn, old, new, outcome.previous_copies)
        self._record_purges(txn, old, new, outcome)
        if new.overrides_later_deletion(old):
            outcome.revived_names.append(new.name)
        return _StateChange(known_state, new)

    def _begin_rereplication(
        self, txn: Transaction, old: Bucket, new: Bucket, previous_copies: dict[bytes, int]
    ) -> None:
        old_buckets = old.stored_buckets()
        for bucket_id, bucket in new.stored_buckets().items():
            old_copies = self._copies_of(old_buckets.get(bucket_id, bucket))
            if old_copies != self._copies_of(bucket):
                # After two consecutive increases, only the original owners have the files.
                old_copies = min(old_copies, self.previous_copies.get(bucket_id, old_copies))
                txn.put("meta", REREPLICATION_PREFIX + bucket_id, old_copies.to_bytes(4))
                previous_copies[bucket_id] = old_copies

    def _copies_of(self, bucket: Bucket) -> int:
        return bucket.properties.n or self.default_copies

    def _record_purges(
        self, txn: Transaction, old: Bucket, new: Bucket, outcome: MergeOutcome
    ) -> None:
        old_buckets = old.stored_buckets()
        for bucket_id in index.list_purged_ids(old, new):
            outcome.purged_names[bucket_id] = new.name
            if bucket_id in old_buckets or index.has_records(txn, bucket_id):
                outcome.uncleaned_ids.add(bucket_id)
            if bucket_id in old_buckets or bucket_id in self.sizes:
                outcome.permissions += index.scan_permissions(txn, bucket_id)
        # A stored deletion that retains nothing may have purged a retained or undeleted bucket.
        for bucket_id in new.stored_buckets() if new.retains_deleted_data else ():
            if bucket_id not in old_buckets:
                outcome.purged_names.pop(bucket_id, None)
                outcome.uncleaned_ids.discard(bucket_id)
                outcome.permissions += index.scan_permissions(txn, bucket_id)


def _sum_digest_changes(changes: Sequence[_StateChange]) -> int:
    """Return the change of the digest, for a store without a usable index."""
    return sum(digest_state(new) - (digest_state(old) if old else 0) for old, new in changes)


def _update_index(txn: Transaction, changes: Sequence[_StateChange]) -> int:
    """Return the change of the digest. Only the index knows that of a corrupt row."""
    if not changes:
        return 0
    old_digest = index.BY_NAME.read_sum(txn).digest
    writer = index.IndexWriter(txn)
    for old, new in changes:
        writer.update(old or Bucket(new.name), new)
    writer.flush()
    return index.BY_NAME.read_sum(txn).digest - old_digest
