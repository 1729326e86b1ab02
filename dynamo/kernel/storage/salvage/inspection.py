"""A read-only check of the data file before LMDB opens it.

Every startup reads the meta pages, the small tables and the first rows of the others. All pages are
read if the file is small or truncated, or if the previous process detected corruption.
"""

from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path

import attrs

from dynamo.common.paths import lexists
from dynamo.errors import Corrupt
from dynamo.kernel.storage.bucket_table import COPIES_KEY
from dynamo.kernel.storage.disk.lmdb_file import LmdbFileParser, MetaPage, UnreadableRange
from dynamo.kernel.storage.disk.lmdb_locations import find_unreachable_target
from dynamo.kernel.storage.disk.lmdb_pages import TREE_HEADER
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.key_index import CHANGES, CHANGES_CODEC
from dynamo.kernel.storage.row_codec import META
from dynamo.kernel.storage.state import layout_store, node_state

SMALL_FILE_BYTES = 8 << 20
"""A file up to this size is read completely at each start."""

SMALL_TABLES = ("meta", "buckets", CHANGES)
"""The tables that a node reads completely when it starts."""

SAMPLE_ROWS = 16
"""The number of chunk references to sample. Of other large tables, only one row is read."""

VITAL_ROWS = (
    node_state.ACTOR,
    node_state.ACTORS_KEY,
    node_state.CLUSTER,
    COPIES_KEY,
    node_state.IDENTITY,
    node_state.INCARNATION,
    actor_epochs.ACTOR_EPOCH,
    actor_epochs.DOT_FLOOR,
    actor_epochs.ISSUED_BOUND,
    layout_store.LAYOUT_ROW,
    layout_store.PROMISE_ROW,
    layout_store.LOST_VOTES_ROW,
)
"""The rows of `meta` that are essential, and that only a rebuild can repair."""


@attrs.define
class InspectionResult:
    """The result of checking a data file."""

    damage: str = ""
    """A description of the first corruption found, or ""."""

    meta: dict[bytes, bytes] = attrs.field(factory=dict)
    """The rows of `meta` that can be read."""

    chunks: list[bytes] = attrs.field(factory=list)
    """A sample of referenced chunk digests."""

    commit: int = 0

    missing_bytes: int = 0
    """Bytes missing at the end of the file. This is harmless if they are all free pages."""

    is_foreign: bool = False
    """True if an incompatible LMDB build wrote the file, so that it was not checked."""

    def read_fact(self, row: bytes) -> bytes:
        """Return a value of `meta`, or b"" if it is missing or corrupt."""
        try:
            return bytes(META.unseal(row, self.meta.get(row, b"")))
        except Corrupt:
            return b""


def inspect_data_file(path: str, *, is_suspect: bool = False) -> InspectionResult:
    """Check the data file at `path`. Raises `OSError` if it cannot be opened."""
    if not lexists(path):
        return InspectionResult("it is missing")
    if target := find_unreachable_target(Path(path)):
        return InspectionResult(f"it links to {target}, which is missing")
    with closing(LmdbFileParser(path)) as file:
        if file.is_foreign:
            return InspectionResult(is_foreign=True)
        if not file.meta_pages:
            return InspectionResult(
                "its first pages cannot be read" if file.size else "it is empty"
            )
        meta_page = file.meta_pages[0]
        missing_bytes = max(meta_page.pages * file.page_bytes - file.size, 0)
        inspection = InspectionResult(commit=meta_page.commit, missing_bytes=missing_bytes)
        is_thorough = is_suspect or missing_bytes > 0 or file.size <= SMALL_FILE_BYTES
        gaps = _read_tables(file, meta_page, inspection, is_thorough)
        if len(file.meta_pages) < 2:
            inspection.damage = "one of its first two pages cannot be read"
        elif meta_page.commit - file.meta_pages[1].commit > 1:
            inspection.damage = "its first two pages disagree"
        elif gaps:
            inspection.damage = gaps[0].reason
        elif is_thorough:
            try:
                file.check_free_pages(meta_page)
            except Corrupt as error:
                inspection.damage = str(error)
        if inspection.damage and missing_bytes:
            inspection.damage = f"it has only {file.size} of its {file.size + missing_bytes} bytes"
        return inspection


def read_catalog(
    file: LmdbFileParser, meta_page: MetaPage, gaps: list[UnreadableRange]
) -> dict[str, bytes]:
    """Return each table's B-tree header by name. Unreadable ranges are appended to `gaps`."""
    trees = {
        name.decode(errors="replace"): tree
        for name, tree in file.read_rows(meta_page.catalog, gaps)
    }
    if all(name.isidentifier() and len(tree) == TREE_HEADER.size for name, tree in trees.items()):
        return trees
    gaps.append(UnreadableRange(b"", None, "its list of tables is corrupt"))
    return {}


def read_valid_rows(
    file: LmdbFileParser, table: str, tree: bytes, gaps: list[UnreadableRange]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield a table's rows. Corrupt rows that would prevent startup go to `gaps` instead."""
    for row, data in file.read_rows(tree, gaps):
        try:
            if table == CHANGES:
                CHANGES_CODEC.decode(data)
            elif table == "meta" and row in VITAL_ROWS:
                META.unseal(row, data)
        except Corrupt:
            gaps.append(
                UnreadableRange(row, row + b"\x00", f"a row of its table {table} is corrupt")
            )
        else:
            yield row, data


def _read_tables(
    file: LmdbFileParser, meta_page: MetaPage, inspection: InspectionResult, is_thorough: bool
) -> list[UnreadableRange]:
    gaps: list[UnreadableRange] = []
    for table, tree in read_catalog(file, meta_page, gaps).items():
        rows = read_valid_rows(file, table, tree, gaps)
        if table == "meta":
            inspection.meta = dict(rows)
        elif table == "refs":
            inspection.chunks = [row for row, _ in islice(rows, SAMPLE_ROWS)]
        else:
            next(rows, None)
        if table in SMALL_TABLES or is_thorough:
            while not gaps and next(rows, None):
                pass
    return gaps
