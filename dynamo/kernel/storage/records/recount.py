"""Counts chunk references and sizes again after a corrupt record, while the node serves.

Nobody knows which chunks a corrupt record named. So their references stay counted, and without a
recount the chunks would never be freed. `Recount` reads all records of a snapshot, and finds by how
much the stored numbers were wrong there. A commit changes a record and these numbers together, so
the error stays the same while others write. In the end it is subtracted.
"""

from __future__ import annotations

from collections import Counter
from itertools import islice

from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import (
    actor_epochs,
    bucket_sizes,
    chunk_references,
    fragment_rows,
    proposal_rows,
    row_keys,
)
from dynamo.kernel.storage.records.bucket_sizes import NO_FILES, BucketSize
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.row_codec import FRAGMENT, RECORD_ROWS

ROWS = 1000
"""Rows that one step reads. This takes some milliseconds."""


def needs_recount(view: View) -> bool:
    """Return True if references and sizes have to be counted again."""
    return view.get("meta", actor_epochs.DOUBTFUL) is not None or bucket_sizes.disagreement(
        view
    ) != (
        0,
        0,
    )


class Recount:
    """A recount in progress. `snapshot` has to stay valid until the end."""

    def __init__(self, snapshot: View) -> None:
        self._snapshot = snapshot
        self._request = snapshot.get("meta", actor_epochs.DOUBTFUL)
        self._rows = ((t, *row) for t in RECORD_ROWS for row in snapshot.scan(t, b""))
        self._fragments = snapshot.scan(fragment_rows.FRAGMENTS, b"")
        self._surplus: Counter[bytes] = Counter()
        """For each chunk, by how much its stored count is too high."""
        self._ranges = row_keys.Ranges()
        self._found: dict[bytes, BucketSize] = {}
        """The sizes of the records that were read so far."""

    def step(self) -> bool:
        """Read some records, in any thread. Return False if none is left.

        Raises `Corrupt` if a record is corrupt. Its chunks would otherwise be freed as unused.
        """
        seen = 0
        for table, row, data in islice(self._rows, ROWS):
            seen += 1
            if not data:
                self._ranges.add(row)  # A marker row has no record.
                continue
            record = RECORD_ROWS[table].decode(row, data)
            self._surplus.subtract(record.chunk_digests())
            if table == "records":
                base, rest = row[: row_keys.BASE_BYTES], row[row_keys.BASE_BYTES :]
                bucket_sizes.count_change(self._found, base, rest, EMPTY, record)
        for row, data in islice(self._fragments, ROWS - seen):
            seen += 1
            self._surplus.subtract(set(FRAGMENT.decode(row, data).own_chunks))
        if seen:
            return True
        for number in chunk_references.list_numbers(self._snapshot):
            for group in chunk_references.counted_groups(self._snapshot, number):
                self._surplus.subtract(group)
        for row, _ in proposal_rows.walk(self._snapshot):
            proposal = proposal_rows.read_row(self._snapshot, row)
            self._surplus.subtract(() if proposal is None else proposal.record.chunk_digests())
        for digest, _ in self._snapshot.scan("refs", b""):
            self._surplus[digest] += chunk_references.references(self._snapshot, digest)
        return False

    def correct(self, txn: Transaction, effects: CommitEffects) -> None:
        """Correct the stored numbers, inside a job."""
        for digest, surplus in sorted(self._surplus.items()):
            if surplus and not chunk_references.change_references(txn, digest, -surplus):
                effects.unused.append(digest)
        stored = bucket_sizes.read_sizes(self._snapshot)
        bucket_sizes.make_totals_agree(txn, self._snapshot)
        found = self._by_bucket()
        for bucket_id in {*stored, *found}:
            was, now = stored.get(bucket_id, NO_FILES), found.get(bucket_id, NO_FILES)
            effects.sizes[bucket_id] = now.minus(was)
        # If another corrupt record was found meanwhile, the next start counts again.
        if txn.get("meta", actor_epochs.DOUBTFUL) == self._request:
            txn.delete("meta", actor_epochs.DOUBTFUL)

    def _by_bucket(self) -> dict[bytes, BucketSize]:
        """Return the sizes by bucket id. `_found` has those of ranges with long keys apart."""
        found: dict[bytes, BucketSize] = {}
        for base, size in self._found.items():
            bucket_id, head = self._ranges.origin(base)
            if bucket_sizes.is_companion(head):
                size = BucketSize(0, size.files + size.companions, size.size)
            found[bucket_id] = size.plus(found.get(bucket_id, NO_FILES))
        return found
