"""The job that merges bucket states into the store."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.storage.buckets import index
from dynamo.kernel.storage.buckets.digests import digest_state
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.row_codec import STATE
from dynamo.kernel.storage.state.store_format import mark_retaining

SPREADING = b"spreading:"
"""Key prefix in `meta`, followed by a bucket id, for buckets that are being re-replicated. The
value is the previous replication factor."""


@attrs.define
class MergeOutcome:
    """What a merge has changed."""

    states: list[tuple[Bucket, Bucket]] = attrs.Factory(list)
    """The old and the new state for each incoming one."""

    spreading: dict[bytes, int] = attrs.Factory(dict)
    """The previous replication factor of each bucket whose factor has changed, by id."""

    digest_change: int = 0
    corruption: Corrupt | None = None
    """Set if a corrupt row has made the index or `digest_change` unreliable."""


@attrs.frozen
class BucketMergeJob:
    """Merges `incoming`. The other arguments are those of the `BucketTable`."""

    incoming: Sequence[Bucket]
    resident: Mapping[str, Bucket]
    spreading: Mapping[bytes, int]
    default_copies: int

    def run(self, txn: Transaction, *, is_indexed: bool) -> MergeOutcome:
        outcome = MergeOutcome()
        written = []
        has_lost_state = False
        for bucket in self.incoming:
            row = bucket.name.encode()
            data = txn.get("buckets", row)
            stored = STATE.decode_intact(row, data)
            known = stored or self.resident.get(bucket.name)
            old = known or Bucket(bucket.name)
            new = old.merge(bucket)
            has_lost_state |= data is not None and known is None
            if new != old or (data is not None and stored is None):
                txn.put("buckets", row, STATE.encode(row, new))
                written.append((old, new))
                outcome.digest_change += digest_state(new) - (digest_state(known) if known else 0)
            if new.is_retaining or old.is_retaining:
                mark_retaining(txn, row, new.is_retaining)
            self._begin_spreading(txn, old, new, outcome.spreading)
            outcome.states.append((old, new))
        if not (is_indexed and index.has_header(txn)):
            index.invalidate(txn)
            if has_lost_state:
                outcome.corruption = Corrupt("A corrupt state was replaced.")
        elif written:
            _update_index(txn, written, outcome)
        return outcome

    def _begin_spreading(
        self, txn: Transaction, old: Bucket, new: Bucket, spreading: dict[bytes, int]
    ) -> None:
        earlier = old.stored_buckets()
        for bucket_id, bucket in new.stored_buckets().items():
            before = self._copies(earlier.get(bucket_id, bucket))
            if before != self._copies(bucket):
                # After two consecutive increases, only the original owners have the files.
                before = min(before, self.spreading.get(bucket_id, before))
                txn.put("meta", SPREADING + bucket_id, before.to_bytes(4))
                spreading[bucket_id] = before

    def _copies(self, bucket: Bucket) -> int:
        return bucket.properties.n or self.default_copies


def _update_index(
    txn: Transaction, written: Sequence[tuple[Bucket, Bucket]], outcome: MergeOutcome
) -> None:
    try:
        before = index.BY_NAME.read_sum(txn).digest
        writer = index.IndexWriter(txn)
        for old, new in written:
            writer.update(old, new)
        writer.flush()
        # Only the index knows the digest of a state whose row was corrupt.
        outcome.digest_change = index.BY_NAME.read_sum(txn).digest - before
    except Corrupt as error:
        index.invalidate(txn)
        outcome.corruption = error
