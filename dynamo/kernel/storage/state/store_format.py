"""The on-disk format version, which determines the releases that can open a store.

It is encoded in a `meta` key such as `format 3`, and a release rejects higher versions than it
knows. Code that writes data which earlier releases would misread must call `raise_format_version`
in the same transaction; until then, a downgrade remains possible. Numbers are never reused.
"""

from __future__ import annotations

from collections.abc import Iterable

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.chunk_files import HAS_ZSTD
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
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

BASE_FORMAT = 3
"""The minimum format of any store that this release has opened."""

SIZED_MEMBERS = 6
"""The store format required once a layout with disk sizes has been stored."""

CODED_FILES = 7
"""The store format required once a fragment or an erasure-coded version has been stored."""

COMPRESSED_CHUNKS = 8
"""The store format for compressed chunks, which earlier releases would treat as corrupt."""

PREFIX = b"format"
"""Prefix of the format key. A space and the number follow, except in format 1."""

MULTI_MEMBER_BARRIER = b"format 05"
"""A removable downgrade barrier: earlier releases read it as format 5, and this one ignores it.
Present while any host in the layout has several members."""

RETENTION_BARRIER = b"format 09"
"""A downgrade barrier for releases before 0.5.0, which would purge retained and undeleted
buckets."""

RETAINING_PREFIX = b"retaining:"
"""Prefix of the `meta` keys that list the buckets requiring `RETENTION_BARRIER`."""

PLACEMENT_BARRIER = b"format 009"
"""A downgrade barrier for releases before 0.5.0, which ignore `Layout.balances_fragments`."""

SET_ASIDE_BARRIER = b"format 0009"
"""A downgrade barrier for releases before 0.7.0, which would delete set-aside files' chunks."""

EVICTION_BARRIER = b"format 00009"
"""A downgrade barrier for releases before 0.7.0, with which an evicted member could bring deleted
files back."""

_BARRIERS = (
    MULTI_MEMBER_BARRIER,
    RETENTION_BARRIER,
    PLACEMENT_BARRIER,
    SET_ASIDE_BARRIER,
    EVICTION_BARRIER,
)
_CACHE_KEY = "store format"


def format_row_key(version: int) -> bytes:
    """Return the `meta` key for a format version."""
    return PREFIX if version == 1 else b"%b %d" % (PREFIX, version)


def highest_format(rows: Iterable[bytes]) -> int:
    """Return the highest format version among these `meta` keys, or 0 if none."""
    format_rows = [row for row in rows if row.startswith(PREFIX) and row not in _BARRIERS]
    suffixes = [row.removeprefix(PREFIX).strip() or b"1" for row in format_rows]
    return max((int(suffix) for suffix in suffixes if suffix.isdigit()), default=0)


def read_format(view: View) -> int:
    """Return a store's format version, or 0 if it has none."""
    return highest_format(_list_format_rows(view))


def raise_format_version(txn: Transaction, version: int) -> None:
    """Raise the store's format to at least `version`, locking out older releases. Cheap to
    repeat."""
    if version not in FORMATS:
        raise ValueError(f"format {version} has no line in FORMATS")
    if txn.meta_cache.get(_CACHE_KEY, 0) >= version:
        return
    if read_format(txn) < version:
        for row in _list_format_rows(txn):
            txn.delete("meta", row)
        txn.put("meta", format_row_key(version), ROW_FORMAT)
    txn.meta_cache[_CACHE_KEY] = version


def update_retention_barrier(txn: Transaction, name: bytes, is_retaining: bool) -> None:
    """Record whether a bucket requires `RETENTION_BARRIER`, which is set while any bucket does."""
    if is_retaining:
        txn.put("meta", RETAINING_PREFIX + name, ROW_FORMAT)
        txn.put("meta", RETENTION_BARRIER, ROW_FORMAT)
        return
    txn.delete("meta", RETAINING_PREFIX + name)
    if not any(scan_prefix(txn, "meta", RETAINING_PREFIX)):
        txn.delete("meta", RETENTION_BARRIER)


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
    raise StorageFault(
        "The data directory was written by a development build from before the first release, and "
        "cannot be read. Start that build and copy its files to a new cluster. "
        "The data is unchanged."
    )


def _list_format_rows(view: View) -> list[bytes]:
    return [row for row, _ in scan_prefix(view, "meta", PREFIX) if row not in _BARRIERS]
