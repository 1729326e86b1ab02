"""Verifies the rows of the tables that hold no records."""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import islice
from typing import NamedTuple

from dynamo.errors import Corrupt
from dynamo.kernel.repair.corruption_repair import CorruptionRepair
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import key_index, purge_journal, row_keys, superseded_contents
from dynamo.kernel.storage.records.row_repair import read_from_device
from dynamo.kernel.storage.row_codec import FORMAT, META, ROW_FORMAT, SEAL_BYTES, RowSeal
from dynamo.kernel.storage.salvage.inspection import VITAL_ROWS
from dynamo.log import make_logger

PAGE_ROWS = 512
PAGE_BYTES = 256 * 1024

log = make_logger()


def _check_meta_row(row: bytes, data: bytes) -> None:
    if row in VITAL_ROWS or (data[:1] == ROW_FORMAT and len(data) >= SEAL_BYTES):
        META.unseal(row, data)  # The other rows are markers and names without a checksum.


def _check_tombstone_entry(row: bytes, data: bytes) -> None:
    bucket_id = data[1 : 1 + row_keys.BASE_BYTES]
    key = data[1 + row_keys.BASE_BYTES :]
    if data[:1] != FORMAT or key_index.index_row(bucket_id, key) != row:
        raise Corrupt("An entry of the tombstone index names another key.")


_SEALED = ("buckets", "fragments", "hints", "refs", "proposals", "feeds", "trees")
CHECKS: Mapping[str, Callable[[bytes, bytes], object]] = {
    **{table: RowSeal(table).unseal for table in _SEALED},
    "meta": _check_meta_row,
    "places": key_index.read_row,
    "changes": lambda _, data: key_index.CHANGES_CODEC.decode(data),
    "graves": _check_tombstone_entry,
    "aside": RowSeal("aside").unseal,
    "bucket_index": RowSeal("bucket_index").unseal,
    "purges": RowSeal("purges").unseal,
    "superseded": RowSeal("superseded").unseal,
}
"""For each table, a function that raises `Corrupt` for a damaged row."""


class TableCheckResult(NamedTuple):
    """The result for one page of a table."""

    rows: int
    size: int
    corrupt: list[bytes]
    next_start: bytes | None
    """The first row of the next page, or None at the end."""


async def check_table(repair: CorruptionRepair, table: str, start: bytes) -> TableCheckResult:
    """Verify a page of a table. Rewrite corrupt bucket states, and have fragments rebuilt."""
    records = repair.records
    page = await read_from_device(records, partial(_check_page, table, start))
    for row in page.corrupt:
        log.error("The row {row} of table {table} is corrupt.", row=row.hex(), table=table)
        repair.count_corruption("hint" if table == "hints" else "row")
        if table == "fragments":
            for rebuilder in repair.rebuilders:
                rebuilder.schedule_repair(row[: row_keys.BASE_BYTES], row)
        elif table == "purges":
            await records.submit(partial(purge_journal.delete_corrupt_row, row), frees_space=True)
        elif table == "superseded":
            await records.submit(
                partial(superseded_contents.delete_corrupt_row, row), frees_space=True
            )
        elif table == "trees":
            records.merkle_index.reset()
        elif table == "bucket_index" and records.buckets.is_indexed:
            records.buckets.drop_index(Corrupt("A row of it is damaged."))
        elif table == "buckets" and (
            state := records.buckets.read(records.engine.view(), row.decode(errors="replace"))
        ):
            await records.buckets.merge([state])
    if table == "buckets":
        await records.buckets.reload_damaged()
    return page


def _check_page(table: str, start: bytes, view: View) -> TableCheckResult:
    count = 0
    size = 0
    corrupt_rows = list[bytes]()
    for row, data in islice(view.scan(table, start), PAGE_ROWS + 1):
        if count == PAGE_ROWS or size >= PAGE_BYTES:
            return TableCheckResult(count, size, corrupt_rows, row)
        count = count + 1
        size = size + len(row) + len(data)
        try:
            CHECKS[table](row, data)
        except Corrupt:
            corrupt_rows.append(row)
    return TableCheckResult(count, size, corrupt_rows, None)
