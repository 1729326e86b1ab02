"""Recounts chunk references and bucket sizes online, for example after a corrupt record.

Each pass of `ReferenceRecounter` computes the error of the stored counts at one commit, with a
`CrossSnapshotScan`. Commits change records and counts together, so the error stays constant and can
be subtracted later.

Millions of counts do not fit in memory. The first pass therefore compares only sums of digests in
65,536 ranges. Further passes count the chunks of differing ranges, a bounded number at a time.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Collection

from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.changed_rows import RowBeforeImages
from dynamo.kernel.storage.disk.engine import Engine, Transaction, View
from dynamo.kernel.storage.disk.moving_scan import CrossSnapshotScan, SignedRow
from dynamo.kernel.storage.records import actor_epochs, bucket_sizes, chunk_references, row_keys
from dynamo.kernel.storage.records.bucket_sizes import NO_FILES, BucketSize
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.storage.records.proposal_rows import PROPOSALS
from dynamo.kernel.storage.row_codec import FRAGMENT, PROPOSAL, RECORD_ROWS

ROWS_PER_STEP = 1000
"""Rows that one step reads. This takes some milliseconds."""

CHUNKS_PER_ROW = 10
"""This many chunk references cost about as much as reading one row."""

COUNTED_MAX = 100_000
"""Chunks that one pass counts individually. Each takes about 130 bytes."""

RANGE_BYTES = 2
"""The length of the prefix that the digests of one range share."""

SCANNED_TABLES = (*RECORD_ROWS, FRAGMENTS, PROPOSALS, "refs")


def needs_recount(view: View) -> bool:
    """Return True if references and sizes have to be counted again."""
    is_requested = view.get("meta", actor_epochs.RECOUNT_REQUEST) is not None
    return is_requested or any(bucket_sizes.totals_excess(view))


class ReferenceRecounter:
    """A recount in progress. Call `take_snapshot` before each `step`, and `close` in the end."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._request = engine.view().get("meta", actor_epochs.RECOUNT_REQUEST)
        self.surplus: dict[bytes, int] = {}
        """The chunks that `apply_corrections` changes next, and the excess of each count."""
        self.is_complete = False
        """True if the next `apply_corrections` is the last one."""
        self._changes = RowBeforeImages(SCANNED_TABLES)
        self._snapshots: list[tuple[View, RowBeforeImages]] = []
        self._pass: _RecountPass | None = None
        self._remaining_passes: list[list[bytes] | None] = [None]
        """The ranges of each unfinished pass. None stands for the first pass."""
        self._wrong_counts: list[tuple[bytes, int]] = []
        self._size_corrections: dict[bytes, BucketSize] = {}
        self._totals_excess = 0, 0

    def take_snapshot(self) -> None:
        """Take the snapshot for the next step. Call this between two commits."""
        self._snapshots = [(self._engine.snapshot(), self._changes)]
        self._changes = RowBeforeImages(SCANNED_TABLES)
        self._engine.track_changes(self._changes)

    def close(self) -> None:
        self._engine.track_changes(None)

    def step(self) -> bool:
        """Read some rows, in any thread. Return False when `apply_corrections` must be committed.

        Raises `Corrupt` if a record is corrupt. Its chunks would otherwise be freed as unused.
        """
        snapshot, changes = self._snapshots.pop()
        if not self._wrong_counts:
            self._continue_pass(snapshot, changes)
        self.surplus = dict(self._wrong_counts[: chunk_references.CHUNKS_PER_JOB])
        del self._wrong_counts[: chunk_references.CHUNKS_PER_JOB]
        self.is_complete = not (self._remaining_passes or self._wrong_counts)
        return not (self.surplus or self.is_complete)

    def _continue_pass(self, snapshot: View, changes: RowBeforeImages) -> None:
        if self._pass is None or changes.has_overflowed:
            prefixes = self._remaining_passes[0]
            self._pass = _RangeRecountPass() if prefixes is None else _ChunkRecountPass(prefixes)
        if not self._pass.advance(snapshot, changes):
            return
        if isinstance(self._pass, _RangeRecountPass):
            self._remaining_passes += self._pass.group_wrong_ranges()
            self._size_corrections = self._pass.compare_sizes(snapshot)
            self._totals_excess = bucket_sizes.totals_excess(snapshot)
        elif isinstance(self._pass, _ChunkRecountPass):
            self._wrong_counts = sorted(self._pass.surplus.items())
        del self._remaining_passes[0]
        self._pass = None

    def apply_corrections(self, txn: Transaction, effects: CommitEffects) -> None:
        """Correct the counts in `surplus`, inside a job. The last call also corrects the sizes."""
        for digest, surplus in self.surplus.items():
            if not chunk_references.change_references(txn, digest, -surplus):
                effects.unused_chunks.append(digest)
        if not self.is_complete:
            return
        bucket_sizes.correct_totals(txn, self._totals_excess)
        effects.sizes.update(self._size_corrections)
        # If another corrupt record was found meanwhile, the next start counts again.
        if txn.get("meta", actor_epochs.RECOUNT_REQUEST) == self._request:
            txn.delete("meta", actor_epochs.RECOUNT_REQUEST)


class _RecountPass(ABC):
    """Compares the stored counts with the records, fragments, proposals and pending lists."""

    def __init__(self) -> None:
        self._scan = CrossSnapshotScan(SCANNED_TABLES)

    def advance(self, snapshot: View, changes: RowBeforeImages) -> bool:
        """Read some rows. Return True if the pass has ended, with the result for `snapshot`."""
        for row in self._scan.correct_passed_rows(snapshot, changes):
            self._count_row(row)
        row_count = 0
        for row in self._scan.next_rows(snapshot):
            row_count += 1 + self._count_row(row) // CHUNKS_PER_ROW
            if row_count >= ROWS_PER_STEP:
                return False
        for list_number in chunk_references.pending_list_numbers(snapshot):
            for group in chunk_references.read_counted_groups(snapshot, list_number):
                self._add_surplus(group, -1)
        return True

    def _count_row(self, row: SignedRow) -> int:
        """Count a row or take it back. Return its number of chunks."""
        table, key, data, sign = row
        digests: Collection[bytes]
        change = -sign
        if table == "refs":
            digests = [key]
            change = sign * chunk_references.parse_count(key, data)
        elif table == FRAGMENTS:
            digests = set(FRAGMENT.decode(key, data).own_chunks)
        elif table == PROPOSALS:
            digests = PROPOSAL.decode(key, data).record.chunk_digests()
        else:
            record = RECORD_ROWS[table].decode(key, data) if data else EMPTY
            self._count_size(row, record)
            digests = record.chunk_digests()
        self._add_surplus(digests, change)
        return len(digests)

    @abstractmethod
    def _add_surplus(self, digests: Collection[bytes], change: int) -> None:
        """Add `change` to the amount by which the count of each of these chunks is too high."""

    def _count_size(self, row: SignedRow, record: Record) -> None:  # noqa: B027
        """Count a record's size, if this pass compares sizes."""


class _RangeRecountPass(_RecountPass):
    """The first pass, which finds the ranges with wrong counts, and the sizes of the buckets."""

    def __init__(self) -> None:
        super().__init__()
        self._sums = Counter[bytes]()
        self._lengths = {True: Counter[bytes](), False: Counter[bytes]()}
        """The additions to each range, and the subtractions. The larger estimates its chunks."""
        self._ranges = row_keys.LongKeyRangeResolver()
        self._sizes: dict[bytes, BucketSize] = {}

    def _add_surplus(self, digests: Collection[bytes], change: int) -> None:
        lengths = self._lengths[change > 0]
        for digest in digests:
            prefix = digest[:RANGE_BYTES]
            self._sums[prefix] += change * (int.from_bytes(digest) + 1)
            lengths[prefix] += 1

    def _count_size(self, row: SignedRow, record: Record) -> None:
        table, key, data, sign = row
        if not data:
            self._ranges.add(key)  # A marker row has no record.
        elif table == "records":
            base = key[: row_keys.BASE_BYTES]
            key_suffix = key[row_keys.BASE_BYTES :]
            old, new = (EMPTY, record) if sign > 0 else (record, EMPTY)
            bucket_sizes.add_size_change(self._sizes, base, key_suffix, old, new)

    def group_wrong_ranges(self) -> list[list[bytes]]:
        """Return the prefixes of the ranges with wrong counts, grouped into passes."""
        passes = list[list[bytes]]()
        pass_size = 0
        for prefix in sorted(prefix for prefix, total in self._sums.items() if total):
            chunk_count = max(lengths[prefix] for lengths in self._lengths.values())
            if not passes or pass_size + chunk_count > COUNTED_MAX:
                passes.append([])
                pass_size = 0
            passes[-1].append(prefix)
            pass_size += chunk_count + 1  # A range itself takes as much memory as a chunk.
        return passes

    def compare_sizes(self, snapshot: View) -> dict[bytes, BucketSize]:
        """Return what to add to each bucket's stored size. Long keys have separate row ranges."""
        stored_sizes = bucket_sizes.read_sizes(snapshot)
        corrections = {bucket_id: NO_FILES.minus(size) for bucket_id, size in stored_sizes.items()}
        for base, size in self._sizes.items():
            bucket_id, key_prefix = self._ranges.resolve_base(base)
            if bucket_sizes.is_auxiliary_key(key_prefix):
                size = BucketSize(0, size.files + size.companions, size.size)
            corrections[bucket_id] = size.plus(corrections.get(bucket_id, NO_FILES))
        return corrections


class _ChunkRecountPass(_RecountPass):
    """A pass that finds the wrong counts in the ranges with these prefixes."""

    def __init__(self, prefixes: Collection[bytes]) -> None:
        super().__init__()
        self._prefixes = set(prefixes)
        self.surplus: dict[bytes, int] = {}

    def _add_surplus(self, digests: Collection[bytes], change: int) -> None:
        for digest in digests:
            is_counted = digest[:RANGE_BYTES] in self._prefixes
            if is_counted and (surplus := self.surplus.pop(digest, 0) + change):
                self.surplus[digest] = surplus
