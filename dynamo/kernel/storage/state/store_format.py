"""The format of a store: a number that says which releases can read it.

Table `meta` has one row whose key names the format, such as `format 3`. A release refuses a store
with a higher number than it knows. So whoever stores something that earlier releases would misread
calls `raise_format` in the same transaction. Until then those releases can still use the store.

A number keeps its meaning for ever. A new format gets the next number, and a line in `FORMATS`.
"""

from __future__ import annotations

from collections.abc import Iterable

from dynamo.errors import Corrupt, StorageFault
from dynamo.kernel.storage.disk.chunk_files import HAS_ZSTD
from dynamo.kernel.storage.disk.engine import Transaction, View, after_prefix
from dynamo.kernel.storage.row_codec import META, ROW_FORMAT

FORMATS = {
    1: "rows with checksums",
    2: "table `bodies`",
    3: "packed records",
    4: "table `proposals`, and the rows of conditional writes",
    5: "logs in table `feeds`",
    6: "layouts whose members have sizes",
    7: "table `fragments`, and versions that are coded",
    8: "compressed chunks",
}
"""Every format that this release can read, with what it has added."""

USUAL = 3
"""The format that every store has at least, once this release has used it."""

SIZED_MEMBERS = 6
"""The format of a store that has had a layout with disks."""

CODED_FILES = 7
"""The format of a store that has had a fragment or a coded version."""

COMPRESSED_CHUNKS = 8
"""Earlier releases would take such chunks for corrupt ones."""

PREFIX = b"format"
"""The beginning of the row's key. A blank and the number follow, except in format 1."""

BARRIER = b"format 05"
"""A row that earlier releases take for format 5, and that this one ignores. It exists while the
layout has hosts with several members. Unlike a format it can go again."""

RETENTION_BARRIER = b"format 09"
"""The same for releases before 0.5.0, which would free retained and undeleted buckets."""

RETAINING = b"retaining:"
"""Begins the rows of `meta` with the bucket names that need `RETENTION_BARRIER`."""

_BARRIERS = (BARRIER, RETENTION_BARRIER)
_REMEMBERED = "store format"


def row_of(number: int) -> bytes:
    """Return the key of the row that stands for a format."""
    return PREFIX if number == 1 else b"%b %d" % (PREFIX, number)


def format_in(rows: Iterable[bytes]) -> int:
    """Return the highest format that these keys of `meta` name, or 0 if they name none."""
    named = [row for row in rows if row.startswith(PREFIX) and row not in _BARRIERS]
    ends = [row.removeprefix(PREFIX).strip() or b"1" for row in named]
    return max((int(end) for end in ends if end.isdigit()), default=0)


def format_of(view: View) -> int:
    """Return the format of a store, or 0 if it names none."""
    return format_in(_rows(view))


def raise_format(txn: Transaction, number: int) -> None:
    """Give the store at least this format, inside a job. Earlier releases then refuse the store.

    This costs next to nothing if the store has the format already.
    """
    if number not in FORMATS:
        raise ValueError(f"format {number} has no line in FORMATS")
    if txn.remembered.get(_REMEMBERED, 0) >= number:
        return
    if format_of(txn) < number:
        for row in _rows(txn):
            txn.delete("meta", row)
        txn.put("meta", row_of(number), ROW_FORMAT)
    txn.remembered[_REMEMBERED] = number


def mark_retaining(txn: Transaction, name: bytes, is_retaining: bool) -> None:
    """Note whether a bucket name needs `RETENTION_BARRIER`, which stays while any name does."""
    if is_retaining:
        txn.put("meta", RETAINING + name, ROW_FORMAT)
        txn.put("meta", RETENTION_BARRIER, ROW_FORMAT)
        return
    txn.delete("meta", RETAINING + name)
    if not any(txn.scan("meta", RETAINING, after_prefix(RETAINING))):
        txn.delete("meta", RETENTION_BARRIER)


def check_format(number: int, facts: Iterable[tuple[bytes, bytes]]) -> None:
    """Raise `StorageFault` if this release cannot read a store of the format `number`.

    `facts` are the rows of `meta` that say who the node is. A new store has none.
    """
    if number == COMPRESSED_CHUNKS and not HAS_ZSTD:
        raise StorageFault(
            "The data directory holds compressed files, and this Python has no zstd module. "
            "Use a Python that was built with libzstd. The data is unchanged."
        )
    found = list(facts)
    if number in FORMATS or not (number or found):
        return
    if number or all(_is_sealed(*fact) for fact in found):
        has = f"format {number}" if number else "an unknown format"
        raise StorageFault(
            "The data directory was written by a later release, use that one. The store has "
            f"{has}, and this release reads formats up to {max(FORMATS)}. The data is unchanged."
        )
    raise StorageFault(
        "The data directory was written by a version from before the first release, which this "
        "release cannot read. Start that version, and copy the files from there to a new cluster. "
        "The data is unchanged."
    )


def _rows(view: View) -> list[bytes]:
    return [
        row for row, _ in view.scan("meta", PREFIX, after_prefix(PREFIX)) if row not in _BARRIERS
    ]


def _is_sealed(row: bytes, data: bytes) -> bool:
    try:
        META.unseal(row, data)
    except Corrupt:
        return False
    return True
