"""Measures how much of LMDB's data file its rows need."""

import math
from typing import Any, NamedTuple

from dynamo.kernel.storage.disk.lmdb_opening import OpenFile
from dynamo.kernel.storage.disk.lmdb_pages import PAGE_BYTES, PAGE_HEADER_BYTES

SAMPLE_PAGES = 64
"""The number of leaf pages from which the row size of a table is estimated."""

RESAMPLE_CHANGE = 0.05
"""A table is sampled again once its number of rows or pages has changed by this fraction."""


def measure_used_bytes(data: OpenFile, txn: Any) -> int:
    """Return the size of the pages that belong to a table."""
    return sum(
        (stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]) * stat["psize"]
        for stat in map(txn.stat, data.dbs.values())
    )


class _Sample(NamedTuple):
    rows: int
    pages: int
    row_bytes: float


class PackedSizeEstimator:
    """Estimates the size of a copy. LMDB frees a leaf page only below a quarter of its capacity,
    so deletes of short rows leave most of their space in pages that are still in use."""

    def __init__(self) -> None:
        self._samples: dict[str, _Sample] = {}

    def estimate(self, data: OpenFile, txn: Any) -> int:
        surplus_pages = sum(self._count_surplus_pages(data, txn, table) for table in data.dbs)
        return measure_used_bytes(data, txn) - surplus_pages * PAGE_BYTES

    def _count_surplus_pages(self, data: OpenFile, txn: Any, table: str) -> int:
        stat = txn.stat(data.dbs[table])
        rows: int = stat["entries"]
        pages: int = stat["leaf_pages"]
        if pages < SAMPLE_PAGES or stat["psize"] != PAGE_BYTES:
            return 0
        sample = self._samples.get(table)
        if sample is None or not (
            math.isclose(rows, sample.rows, rel_tol=RESAMPLE_CHANGE)
            and math.isclose(pages, sample.pages, rel_tol=RESAMPLE_CHANGE)
        ):
            row_bytes = data.pages.sample_row_bytes(bytes(txn.get(table.encode())), SAMPLE_PAGES)
            sample = self._samples[table] = _Sample(rows, pages, row_bytes)
        if not 0 < sample.row_bytes <= PAGE_BYTES - PAGE_HEADER_BYTES:
            return 0
        rows_per_page = (PAGE_BYTES - PAGE_HEADER_BYTES) // sample.row_bytes
        return max(pages - math.ceil(rows / rows_per_page), 0)
