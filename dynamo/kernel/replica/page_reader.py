"""Reads the reply to a listing's `Scan` in steps, each from its own snapshot of the store.

A listing needs only one file per common prefix, and one version per file, so the reader skips the
rest and reports each skipped range as a *gap*. If another replica shows that the returned file was
deleted, the coordinator requests the gap (`dynamo.kernel.coordinator.node_scan`). Skipping
therefore never changes a listing.
"""

from collections.abc import Sequence

import attrs

from dynamo.kernel.model.folders import AFTER_ALL
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.replica.page_predictors import PagePredictor, VersionedPagePredictor
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.row_codec import ScannedRow
from dynamo.kernel.wire.peer_messages import Scan, ScanReply

SCAN_BYTES = 2 * 1024 * 1024
"""The maximum size of the keys and metadata in one scan response."""

ROWS_PER_STEP = 1024
STEP_S = 0.002
"""The time after which a step ends, and the reactor serves other requests."""

FIRST_RUN_ROWS = 8
ROWS_AT_ONCE = 64
"""Rows are read in runs, whose length doubles up to this. A long gap resets it, because the next
row probably begins another."""


@attrs.define(eq=False, repr=False)
class PageReader:
    """The state of one `Scan`. It may run in any one thread."""

    _records: RecordStore
    _op: Scan
    _limit: int
    """The maximum number of rows, besides `PagePredictor.spare_rows`."""

    _is_done: bool = attrs.field(default=False, init=False)
    _predictor: PagePredictor | None = attrs.field(default=None, init=False)
    _after: bytes = attrs.field(init=False)
    _run_rows: int = attrs.field(init=False)
    _rows_per_gap: int = attrs.field(default=1, init=False)
    """The fewest rows between two gaps."""

    _rows: list[tuple[bytes, ScannedRow]] = attrs.field(factory=list, init=False)
    _size: int = attrs.field(default=0, init=False)
    _gaps: list[tuple[int, int]] = attrs.field(factory=list, init=False)
    _corrupt_keys: set[bytes] = attrs.field(factory=set, init=False)
    _is_full: bool = attrs.field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        op = self._op
        self._after = op.after
        self._run_rows = min(FIRST_RUN_ROWS, op.limit + 1)
        if op.page:
            bucket = self._records.buckets.by_id.get(op.bucket_id)
            is_versioned = bucket is not None and has_versions(bucket.properties)
            self._predictor = VersionedPagePredictor(op) if is_versioned else PagePredictor(op)
            self._rows_per_gap = 2 if is_versioned else 1

    def read_step(self) -> bool:
        """Read the next rows. Return True if the reply needs more."""
        clock = self._records.preloader.seconds
        deadline = clock() + STEP_S
        rows_max = len(self._rows) + ROWS_PER_STEP
        view = self._records.engine.view_in_place()
        while True:
            self._read_run(view, min(self._run_rows, ROWS_AT_ONCE))
            if self._is_done or self._is_full:
                return False
            if len(self._rows) >= rows_max or clock() > deadline:
                return True

    def make_reply(self, awaited_members: tuple[str, ...]) -> ScanReply:
        rows = self._rows
        corrupt_keys = self._corrupt_keys
        reported_keys = [key for key, _ in rows if key in corrupt_keys] if corrupt_keys else []
        return ScanReply(
            (), self._is_done, awaited_members, tuple(reported_keys), tuple(self._gaps), tuple(rows)
        )

    def _read_run(self, view: View, count: int) -> None:
        op = self._op
        read = self._records.read_rows
        run = read(op.bucket_id, self._after, op.prefix, count, self._corrupt_keys, view)
        # Short runs are decoded, so the first rows show whether tombstones are frequent.
        added_count = self._add_undecoded(run) if 2 * len(run) >= ROWS_AT_ONCE else 0
        for key, row in run[added_count:]:
            if key > self._after:
                if self._is_full:
                    return
                self._add(key, row)
        self._is_done = len(run) < count
        ends_in_gap = bool(run) and self._after > run[-1][0]
        self._run_rows = self._rows_per_gap if ends_in_gap else 2 * count

    def _add_undecoded(self, run: Sequence[tuple[bytes, ScannedRow]]) -> int:
        """Add the rows before a run's last file, if they fit and need no gap. Return how many."""
        keys = [key for key, _ in run]
        row_sizes = [len(row) if type(row) is bytes else _estimate_size(row) for _, row in run]
        size = self._size + sum(map(len, keys)) + sum(row_sizes)
        spare_rows = 0 if self._predictor is None else self._predictor.spare_rows
        if size > SCAN_BYTES or len(self._rows) + len(run) > self._limit + spare_rows:
            return 0
        count = len(run) - 1 if self._predictor is None else self._predictor.add_undecoded(keys)
        self._rows += run[:count]
        self._size = size - sum(map(len, keys[count:])) - sum(row_sizes[count:])
        return count

    def _add(self, key: bytes, row: ScannedRow) -> None:
        self._rows.append((key, row))
        self._size += len(key) + _estimate_size(row)
        self._after = key
        limit = self._limit
        if self._predictor is not None:
            if skip_prefix := self._predictor.add(key, row):
                self._gaps.append((len(self._rows) - 1, len(skip_prefix)))
                self._after = skip_prefix + AFTER_ALL
            self._is_full = self._predictor.is_full
            limit += self._predictor.spare_rows
        if len(self._rows) >= limit or self._size > SCAN_BYTES:
            self._is_full = True


def _estimate_size(row: ScannedRow) -> int:
    return len(row) if isinstance(row, bytes) else estimate_record_size(row)
