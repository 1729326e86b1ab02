"""The on-disk format version, which determines the releases that can open a store.

It is encoded in a `meta` key such as `format 7`, and a release rejects higher versions than it
knows. Code that writes data which the previous release would misread must call
`raise_format_version` in the same transaction; until then, a rollback remains possible. Numbers are
never reused.
"""

from collections.abc import Iterable

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.chunk_files import HAS_ZSTD
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.old_formats import format_rows
from dynamo.kernel.storage.row_codec import META, ROW_FORMAT

FORMATS = {
    1: "rows with checksums",
    2: "table `bodies`",
    3: "packed records",
    4: "table `proposals`, and the rows of conditional writes",
    5: "logs in table `feeds`",
    6: "layouts whose members have sizes",
    7: "table `fragments`, and erasure-coded versions",
    8: "compressed chunks",
}
"""The formats that this release can read, and what each added."""

BASE_FORMAT = 7
"""The minimum format of any store that this release has used."""

COMPRESSED_CHUNKS = 8
"""The store format for compressed chunks, which only a Python with zstd can read."""

PREFIX = b"format"
"""Prefix of the format key. A space and the number follow."""

_CACHE_KEY = "store format"


def highest_format(rows: Iterable[bytes]) -> int:
    """Return the highest format version among these `meta` keys, or 0 if none."""
    normalized_rows = [format_rows.normalize_row(row) for row in rows if row.startswith(PREFIX)]
    suffixes = [row.removeprefix(PREFIX).strip() for row in normalized_rows if row]
    return max((int(suffix) for suffix in suffixes if suffix.isdigit()), default=0)


def read_format(view: View) -> int:
    """Return a store's format version, or 0 if it has none."""
    return highest_format(_list_format_rows(view))


def raise_format_version(txn: Transaction, version: int) -> None:
    """Raise the store's format to at least `version`, and write its barrier. Cheap to repeat."""
    if version not in FORMATS:
        raise ValueError(f"format {version} has no line in FORMATS")
    if txn.meta_cache.get(_CACHE_KEY, 0) >= version:
        return
    if read_format(txn) < version:
        for row in _list_format_rows(txn):
            txn.delete("meta", row)
        txn.put("meta", b"%b %d" % (PREFIX, version), ROW_FORMAT)
    if txn.get("meta", format_rows.BARRIER) is None:
        txn.put("meta", format_rows.BARRIER, ROW_FORMAT)
    txn.meta_cache[_CACHE_KEY] = version


def check_format(version: int, facts: Iterable[tuple[bytes, bytes]]) -> None:
    """Raise `StorageFault` if this release cannot read format `version`.

    `facts` are the node's identity rows in `meta`. A new store has none.
    """
    if version == COMPRESSED_CHUNKS and not HAS_ZSTD:
        raise StorageFault(
            "The data directory holds compressed files, and this Python has no zstd module. "
            "Use a Python that was built with libzstd. The data is unchanged."
        )
    identity_rows = list(facts)
    if version in FORMATS or not (version or identity_rows):
        return
    if version or META.are_intact(identity_rows):
        format_name = f"format {version}" if version else "an unknown format"
        raise StorageFault(
            "The data directory was written by a later release, use that one. The store has "
            f"{format_name}, and this release reads formats up to {max(FORMATS)}. "
            "The data is unchanged."
        )
    raise StorageFault(format_rows.UNSEALED_STORE)


def _list_format_rows(view: View) -> list[bytes]:
    return [row for row, _ in scan_prefix(view, "meta", PREFIX) if format_rows.normalize_row(row)]
