"""Builds a new store from the readable parts of a corrupt one.

The node treats the result like a rolled-back disk: it starts a new actor epoch, considers its votes
forgotten, and recovers missing data from other owners. If its identity is lost, it joins as an
empty node.

1. Copy all rows that are reachable from the B-tree roots.
2. Search the other pages for orphaned rows (*strays*), whose checksums identify their tables. They
   may be stale, so a record is only kept if the key index confirms it, or if the index is lost and
   there is no other replica.
3. Recompute indexes, reference counts and sizes.
4. Recreate the lost hints of held records, and delete hints without a record.

If a record's only replica is lost but its key is known, a `CorruptedRow` replaces it, so that reads
fail instead of reporting that the file does not exist.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from operator import attrgetter

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.merkle import fingerprint
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.engine import KEY_BYTES_MAX, TABLES, Engine, Transaction, View
from dynamo.kernel.storage.disk.lmdb_file import LmdbFileParser, UnreadableRange
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.records import (
    bodies,
    bucket_sizes,
    chunk_references,
    fragment_rows,
    hints,
    key_index,
    record_rows,
    row_keys,
    set_aside,
    tombstone_index,
    verdicts,
)
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.key_index import CHANGES, PLACES, IndexEntry
from dynamo.kernel.storage.records.record_rows import HELD
from dynamo.kernel.storage.row_codec import (
    BODY,
    CORRUPTED_ROWS,
    HINT,
    PACKED_FORMAT,
    RECORD_ROWS,
    ROW_FORMAT,
    STATE,
    CorruptedRow,
)
from dynamo.kernel.storage.salvage.inspection import read_catalog, read_valid_rows

DERIVED_TABLES = ("refs", tombstone_index.TOMBSTONES, "feeds", "trees", "bucket_index", "purges")
"""Tables that are not copied. Change feed readers rescan their bucket when the log is new."""

BATCH_ROWS = 4000

BODY_ROWS = 500
"""Rows per commit for tables with values of up to 64 KiB."""

NAMES_MAX = 100_000
"""The maximum number of file names that a report lists as lost, and as possibly stale."""

FULL_RANGE = UnreadableRange(b"", None, "")

RowHandler = Callable[[Transaction, bytes, bytes], None]


@attrs.define
class RebuildOutcome:
    """The outcome of a rebuild. Files are named by bucket and key."""

    records: int = 0
    """The number of records in the new store."""

    lost_count: int = 0
    """The number of records known to be lost that had no other replica."""

    uncertain_count: int = 0
    """The number of records recovered from orphaned pages, which may be stale."""

    lost_names: list[str] = attrs.field(factory=list)
    uncertain_names: list[str] = attrs.field(factory=list)

    has_unknown_losses: bool = False
    """True if further records may be lost whose keys are unknown."""

    has_lost_buckets: bool = False
    """True if states of buckets and access keys may be missing or out of date."""


@attrs.define(repr=False)
class StoreRebuilder:
    """Salvages the corrupt `file` (None if it is missing) into the empty `engine`."""

    file: LmdbFileParser | None
    engine: Engine

    is_alone: bool
    """True if the cluster has no other member."""

    copies: int
    """The default replication factor."""

    outcome: RebuildOutcome = attrs.field(factory=RebuildOutcome)
    meta: dict[bytes, bytes] = attrs.field(factory=dict)
    """The readable rows of `meta`. The caller decides which ones to copy."""

    orphaned_meta: list[tuple[bytes, bytes]] = attrs.field(factory=list)
    gaps: dict[str, list[UnreadableRange]] = attrs.field(factory=lambda: defaultdict(list))

    _buckets: dict[bytes, Bucket] = attrs.field(factory=dict)
    _ranges: row_keys.LongKeyRangeResolver = attrs.field(factory=row_keys.LongKeyRangeResolver)
    _unconfirmed: set[bytes] = attrs.field(factory=set)
    """The keys of orphaned records that the key index does not confirm."""

    _targets: list[bytes] = attrs.field(factory=list)
    """The ids of hint targets whose names survived."""

    _is_behind: bool = False
    """True if the file may have had a later commit than the one that is copied."""

    def complete(self) -> None:
        """After `copy_tables`, recover orphaned rows and derived data. Raises `StorageFault`."""
        self._commit_in_batches(list(self._scan_table(CHANGES)), _replay_index_log_row)
        if self.file is not None and any(self.gaps.values()):
            self._commit_in_batches(
                self.file.read_orphaned_rows(), self._salvage_orphaned_row, BODY_ROWS
            )
        for row, data in self._scan_table("buckets"):
            if bucket := STATE.decode_intact(row, data):
                self._buckets |= {bucket.bucket_id: bucket, **bucket.stored_buckets()}
        self._visit_rows(PLACES, self._reconcile_index_entry)
        is_index_lost = bool(self.gaps[PLACES] or self.gaps[CHANGES])
        if is_index_lost and self.gaps["records"]:
            self._visit_rows(bodies.BODIES, self._detect_loss_from_body, BODY_ROWS)
        self._index_table("records")
        self._targets = list(hints.parse_target_names(self.meta.items()))
        self._visit_rows(hints.HINTS, self._drop_orphaned_hint)
        self._index_table(HELD)
        self._visit_rows(fragment_rows.FRAGMENTS, _count_fragment_references, BODY_ROWS)
        sole_outcome(self.engine.commit([frees_space(set_aside.delete_totals)]))
        self._visit_rows(set_aside.ASIDE, set_aside.restore_row, BODY_ROWS)
        self.outcome.has_unknown_losses = self._is_behind or (
            is_index_lost and bool(self.gaps["records"])
        )
        self.outcome.has_lost_buckets = bool(self.gaps["buckets"])

    def copy_tables(self) -> None:
        """Copy all reachable rows, and record the unreadable ranges. Raises `StorageFault`."""
        file = self.file
        trees = {}
        for meta_page in file.meta_pages if file else ():
            assert file is not None
            # LMDB keeps all pages of the commit before the last one.
            if trees := read_catalog(file, meta_page, []):
                self._is_behind = meta_page.commit - file.meta_pages[-1].commit != 1
                break
        if file is None or "meta" not in trees:
            self.gaps.update({table: [FULL_RANGE] for table in TABLES})
            return
        for table in TABLES:
            if table in trees and table not in DERIVED_TABLES:
                rows = read_valid_rows(file, table, trees[table], self.gaps[table])
                if table == "meta":
                    self.meta = dict(rows)
                    continue
                batch_rows = BODY_ROWS if table in (bodies.BODIES, set_aside.ASIDE) else BATCH_ROWS
                self._commit_in_batches(rows, partial(_copy_row, table), batch_rows)

    def _salvage_orphaned_row(self, txn: Transaction, row: bytes, data: bytes) -> None:
        if not 0 < len(row) <= KEY_BYTES_MAX:
            return
        if self.gaps["meta"] and _looks_like_meta_row(row, data):
            self.orphaned_meta.append((row, data))
        if self._is_in_gap(set_aside.ASIDE, row) and set_aside.FILE_ROW.decode_intact(row, data):
            txn.put(set_aside.ASIDE, row, data)  # These rows never change, so it is not stale.
        if self.gaps[PLACES] == [FULL_RANGE] and not (self.is_alone or self.copies == 1):
            return  # Without the key index, no record can be confirmed.
        for table, salvage in (
            ("records", self._salvage_record),
            (bodies.BODIES, _salvage_body),
            ("buckets", self._salvage_bucket),
        ):
            if self._is_in_gap(table, row):
                with suppress(Corrupt):
                    salvage(txn, row, data)
                    return

    def _salvage_record(self, txn: Transaction, row: bytes, data: bytes) -> None:
        if not data and len(row) == row_keys.BASE_BYTES + row_keys.SEGMENT_BYTES + 1:
            txn.put("records", row, data)  # The marker row of a long key's prefix.
            return
        record = RECORD_ROWS["records"].decode(row, data)
        existing_data = txn.get("records", row)
        if existing_data is not None and row not in self._unconfirmed:
            return
        if self._matches_key_index(txn, row, record):
            self._unconfirmed.discard(row)
        else:
            self._unconfirmed.add(row)
            if existing_data is not None:
                existing_record = RECORD_ROWS["records"].decode(row, existing_data)
                record = existing_record.merge_local(record, may_be_latest=True)
        form = PACKED_FORMAT if bodies.has_body_rows(record) else ROW_FORMAT
        txn.put("records", row, RECORD_ROWS["records"].encode(row, record, form))

    def _matches_key_index(self, view: View, row: bytes, record: Record) -> bool:
        """Return True if the key index has the fingerprint of this record."""
        index_key = key_index.index_row(row[: row_keys.BASE_BYTES], row[row_keys.BASE_BYTES :])
        entry = _read_index_entry(view, index_key)
        is_equal = entry is not None and entry.fingerprint == fingerprint(index_key, record)
        return is_equal and not self.gaps[CHANGES]

    def _salvage_bucket(self, txn: Transaction, row: bytes, data: bytes) -> None:
        bucket = STATE.decode(row, data)
        existing_data = txn.get("buckets", row)
        if self.is_alone:
            merged_bucket = (
                bucket if existing_data is None else STATE.decode(row, existing_data).merge(bucket)
            )
            STATE.write(txn, row, merged_bucket)

    def _reconcile_index_entry(self, txn: Transaction, index_key: bytes, data: bytes) -> None:
        """Reconcile a key index entry with its record, which may be missing."""
        entry = _read_index_entry(txn, index_key)
        if entry is not None and key_index.index_row(entry.bucket_id, entry.key) == index_key:
            row = row_keys.row_key(entry.bucket_id, entry.key)
            if txn.get("records", row) is not None:
                row_keys.put_long_key_markers(txn, "records", entry.bucket_id, entry.key)
                return
            if self._is_in_gap("records", row):
                self._mark_lost(txn, entry.bucket_id, entry.key)
                return
        txn.delete(PLACES, index_key)

    def _detect_loss_from_body(self, txn: Transaction, body_row: bytes, data: bytes) -> None:
        """Identify a lost record from the key of its body row, unless that row is orphaned."""
        table, row = bodies.locate_record(body_row)
        bucket_id = row[: row_keys.BASE_BYTES]
        key = row[row_keys.BASE_BYTES :]
        is_in_lost_range = (
            table == "records" and bucket_id in self._buckets and self._is_in_gap(table, row)
        )
        if (
            is_in_lost_range
            and txn.get(table, row) is None
            and not self._is_in_gap(bodies.BODIES, body_row)
        ):
            self._mark_lost(txn, bucket_id, key)

    def _mark_lost(self, txn: Transaction, bucket_id: bytes, key: bytes) -> None:
        """Drop a lost record for recovery from peers, or mark it corrupt if it has no replica."""
        if self._is_only_copy(bucket_id):
            row = row_keys.put_long_key_markers(txn, "records", bucket_id, key)
            txn.put("records", row, CORRUPTED_ROWS["records"].encode(row, CorruptedRow(EMPTY, b"")))
            return
        _drop_record(txn, bucket_id, key)

    def _drop_orphaned_hint(self, txn: Transaction, row: bytes, data: bytes) -> None:
        """Delete a hint whose record or target name is lost."""
        hint = HINT.decode_intact(row, data)
        is_needed = hint is None  # The scrub finds the key of a corrupt hint.
        for table in RECORD_ROWS:
            if hint and txn.get(table, row_keys.row_key(hint.bucket_id, hint.key)) is not None:
                row_keys.put_long_key_markers(txn, table, hint.bucket_id, hint.key)
                is_needed = True
        if not (is_needed and row.startswith(tuple(self._targets))):
            txn.delete(hints.HINTS, row)

    def _accept_fallback_record(self, txn: Transaction, bucket_id: bytes, key: bytes) -> bool:
        """Decide whether to keep a record held for other nodes, and ensure that it has a hint.

        It may be the only copy of an acknowledged write, and is never delivered without a hint.
        """
        if hints.has_hint_for(txn, self._targets, bucket_id, key):
            return True
        if self.gaps[HELD] and bucket_id not in self._buckets and not self.gaps["buckets"]:
            # The row is the suffix of a long key whose prefix is lost, or its bucket is deleted.
            txn.delete(HELD, row_keys.row_key(bucket_id, key))
            return False
        hints.put_hint(txn, CommitEffects(), hints.UNKNOWN_TARGET, bucket_id, key)
        return True

    def _index_table(self, table: str) -> None:
        for row, data in self._scan_table(table):
            if not data:
                self._ranges.add(row)
        self._visit_rows(table, partial(self._index_record, table))

    def _index_record(self, table: str, txn: Transaction, row: bytes, data: bytes) -> None:
        """Validate a record, and add it to the indexes, reference counts and sizes."""
        if not data:
            return
        bucket_id, key_prefix = self._ranges.resolve_base(row[: row_keys.BASE_BYTES])
        key = key_prefix + row[row_keys.BASE_BYTES :]
        stored = record_rows.read_verified(txn, table, bucket_id, key)
        if table == "records" and not self._accept_owned_record(txn, bucket_id, key, stored):
            return
        if table == HELD and not self._accept_fallback_record(txn, bucket_id, key):
            return
        for digest in sorted(stored.record.chunk_digests()):
            chunk_references.change_references(txn, digest, 1)
        if table == "records" and not stored.is_corrupt:
            effects = CommitEffects()
            key_index.update_index(effects, bucket_id, key, EMPTY, stored.record)
            for index_key, entry, _ in effects.index_changes:
                if _read_index_entry(txn, index_key) != entry:
                    key_index.put_rows(txn, [(index_key, entry)], {})
            tombstone_index.update_tombstone_index(txn, bucket_id, key, EMPTY, stored.record)
            bucket_sizes.add_size_change(effects.sizes, bucket_id, key, EMPTY, stored.record)
            bucket_sizes.store_size_changes(txn, effects.sizes.items())
            self.outcome.records += 1

    def _accept_owned_record(
        self, txn: Transaction, bucket_id: bytes, key: bytes, stored: record_rows.StoredRecord
    ) -> bool:
        """Decide whether to keep an owned record, and report it if it is lost or uncertain."""
        outcome = self.outcome
        is_only_copy = self._is_only_copy(bucket_id)
        is_lost = stored.is_corrupt
        if self.gaps["records"] and bucket_id not in self._buckets and not is_only_copy:
            # The row may be the suffix of a long key whose prefix is lost.
            _drop_record(txn, bucket_id, key)
            return False
        if row_keys.row_key(bucket_id, key) in self._unconfirmed:
            index_key = key_index.index_row(bucket_id, key)
            entry = _read_index_entry(txn, index_key)
            is_indexed = not (self.gaps[CHANGES] or self._is_in_gap(PLACES, index_key))
            if entry is None and (is_indexed or not is_only_copy):
                _drop_record(txn, bucket_id, key)
                return False
            if not is_only_copy or (
                is_indexed and entry and entry.fingerprint != fingerprint(index_key, stored.record)
            ):
                self._mark_lost(txn, bucket_id, key)
                is_lost = True
            elif not (is_indexed or is_lost) and stored.record.versions:
                outcome.uncertain_count += 1
                self._append_file_name(outcome.uncertain_names, bucket_id, key)
        elif stored.is_unmarked:
            self._mark_lost(txn, bucket_id, key)
        if is_lost and is_only_copy:
            outcome.lost_count += 1
            if outcome.lost_count <= NAMES_MAX:
                verdicts.put_verdict(txn, "records", bucket_id, key, verdicts.CORRUPT)
            self._append_file_name(outcome.lost_names, bucket_id, key)
        return not is_lost or (stored.is_corrupt and not stored.is_unmarked)

    def _append_file_name(self, names: list[str], bucket_id: bytes, key: bytes) -> None:
        bucket = self._buckets.get(bucket_id)
        if len(names) < NAMES_MAX:
            file_name = key.partition(b"\0")[0].decode(errors="replace")
            names.append(f"{bucket.name if bucket else '(unknown bucket)'}/{file_name}")

    def _is_only_copy(self, bucket_id: bytes) -> bool:
        bucket = self._buckets.get(bucket_id)
        return self.is_alone or ((bucket and bucket.properties.n) or self.copies) == 1

    def _is_in_gap(self, table: str, row: bytes) -> bool:
        gaps = self.gaps[table]
        index = bisect_right(gaps, row, key=attrgetter("start"))
        return index > 0 and gaps[index - 1].has(row)

    def _scan_table(
        self, table: str, batch_rows: int = BATCH_ROWS
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a table of the new store, allowing commits during the iteration."""
        start = b""
        while rows := list(islice(self.engine.view().scan(table, start), batch_rows)):
            yield from rows
            start = rows[-1][0] + b"\x00"

    def _visit_rows(self, table: str, handle_row: RowHandler, batch_rows: int = BATCH_ROWS) -> None:
        self._commit_in_batches(self._scan_table(table, batch_rows), handle_row, batch_rows)

    def _commit_in_batches(
        self,
        rows: Iterable[tuple[bytes, bytes]],
        handle_row: RowHandler,
        batch_rows: int = BATCH_ROWS,
    ) -> None:
        """Call `handle_row` for each row, in commits of `batch_rows` rows."""
        remaining_rows = iter(rows)

        @frees_space
        def job(txn: Transaction) -> None:
            for row, data in batch:
                handle_row(txn, row, data)

        while batch := list(islice(remaining_rows, batch_rows)):
            sole_outcome(self.engine.commit([job]))


def _copy_row(table: str, txn: Transaction, row: bytes, data: bytes) -> None:
    if 0 < len(row) <= KEY_BYTES_MAX:
        txn.put(table, row, data)


def _replay_index_log_row(txn: Transaction, log_key: bytes, data: bytes) -> None:
    for entry in key_index.CHANGES_CODEC.decode(data):
        key_index.put_rows(txn, [(key_index.index_row(entry.bucket_id, entry.key), entry)], {})
    txn.delete(CHANGES, log_key)


def _count_fragment_references(txn: Transaction, row: bytes, data: bytes) -> None:
    """Count a fragment's chunk references. A corrupt fragment is deleted, and rebuilt later."""
    fragment = fragment_rows.read_intact_row(txn, row)
    if fragment is None:
        txn.delete(fragment_rows.FRAGMENTS, row)
        return
    for digest in sorted(set(fragment.own_chunks)):
        chunk_references.change_references(txn, digest, 1)


def _salvage_body(txn: Transaction, row: bytes, data: bytes) -> None:
    """Copy a body row from an unreachable page. Bodies are immutable, so it cannot be stale."""
    BODY.unseal(row, data)
    txn.put(bodies.BODIES, row, data)


def _looks_like_meta_row(row: bytes, data: bytes) -> bool:
    """Return True if an orphaned row looks like one of `meta`. The caller verifies it."""
    return len(row) < 32 and row.replace(b" ", b"").isalnum() and data[:1] == ROW_FORMAT


def _read_index_entry(view: View, index_key: bytes) -> IndexEntry | None:
    try:
        return key_index.read_row(index_key, view.get(PLACES, index_key) or b"")
    except Corrupt:
        return None


def _drop_record(txn: Transaction, bucket_id: bytes, key: bytes) -> None:
    txn.delete("records", row_keys.row_key(bucket_id, key))
    txn.delete(PLACES, key_index.index_row(bucket_id, key))
