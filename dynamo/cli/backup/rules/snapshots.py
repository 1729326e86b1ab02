"""The snapshots of a backup, and their pages.

    snapshot ──▶ indexes ──▶ pages ──▶ chunks of large files, and bundles of small ones

All but the snapshot are *blobs*, which are content-addressed and immutable, so snapshots share
what they have in common. The structs are part of the on-disk format, which calls a snapshot a
`state` and a blob a `piece`.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta

import msgspec

from dynamo.features.backup.rules.manifest import Catalog, SavedBucket
from dynamo.features.record_transfer.rules.records import SavedRecord, StoredPiece

DAY_MS = 86_400_000
KEEP_MS = 30 * DAY_MS
"""Default retention of a snapshot, counted from the creation of the next one."""

PAGE_VERSIONS = 1000
PAGE_SMALL_BYTES = 8 << 20
PAGE_LARGE_BYTES = 256 << 20
"""Page limits: number of versions, bytes of small files, and bytes of large files."""

SMALL_BYTES = 64 * 1024
"""Files up to this size are usually packed together into one blob."""

INDEX_PAGES = 1000

_EPOCH = datetime.fromtimestamp(0, UTC)
_MS = timedelta(milliseconds=1)


class PageEntry(msgspec.Struct, frozen=True, gc=False):
    """An index entry for a page, which covers the keys after the previous page up to `last`."""

    last: str
    piece: StoredPiece
    versions: int
    size: int
    """Total content size in bytes."""

    gaps: int = 0
    """Number of records that could not be read from the cluster."""


class StoredPage(msgspec.Struct, frozen=True):
    needs: list[StoredPiece]
    """The content blobs that the page's records reference."""

    records: bytes
    """A list of `SavedRecord`, compressed by zlib."""


class BucketState(msgspec.Struct, frozen=True):
    """A bucket's configuration and file lists in a snapshot."""

    bucket: SavedBucket
    indexes: tuple[StoredPiece, ...] = ()
    """Index blobs that list the bucket's pages. Where key ranges overlap, the earlier page wins."""

    position: str = ""
    """The change feed position taken before the bucket was read, or ""."""

    compared_ms: int = 0
    """The last time at which all records were compared with the cluster."""

    problem: str = ""
    """Why the bucket was not fully read. The remainder comes from the previous snapshot."""


class BackupState(msgspec.Struct, frozen=True):
    """A snapshot, or the checkpoint of an unfinished backup."""

    time_ms: int
    """When the backup started."""

    keep_ms: int
    catalog: Catalog
    """Cluster-wide configuration. The buckets are stored in `buckets` instead."""

    buckets: tuple[BucketState, ...]
    is_checkpoint: bool = False
    """True for the checkpoint of an unfinished backup, so it cannot be mistaken for a snapshot."""

    excluded: tuple[str, ...] = ()
    """The buckets that this run was told to leave out. `buckets` lacks them."""


def snapshot_file_name(time_ms: int) -> str:
    return f"{_EPOCH + time_ms * _MS:%Y-%m-%dT%H-%M-%S}.{time_ms % 1000:03}Z"


def snapshot_time(name: str) -> int | None:
    """Return the time in the name of a snapshot's file, or None for any other name."""
    try:
        moment = datetime.strptime(name, "%Y-%m-%dT%H-%M-%S.%fZ").replace(tzinfo=UTC)
    except ValueError:
        return None
    time_ms = (moment - _EPOCH) // _MS
    return time_ms if snapshot_file_name(time_ms) == name else None


def split_into_pages(records: Iterable[SavedRecord]) -> Iterator[list[SavedRecord]]:
    """Group records into pages. Full pages are split in half to leave space for growth."""
    page: list[SavedRecord] = []
    fill = 0.0
    split_index = 0
    split_fill = 0.0
    for record in records:
        page.append(record)
        fill += _share_of_page(record)
        if not split_index and fill >= 0.5:
            split_index = len(page)
            split_fill = fill
        if fill >= 1:
            yield page[:split_index]
            page = page[split_index:]
            fill = fill - split_fill
            split_index, split_fill = (len(page), fill) if fill >= 0.5 else (0, 0.0)
    if page:
        yield page


def _share_of_page(record: SavedRecord) -> float:
    share = 1 / PAGE_VERSIONS * (len(record.versions) or 1)
    for version in record.versions:
        is_small = version.size <= SMALL_BYTES
        share += version.size / (PAGE_SMALL_BYTES if is_small else PAGE_LARGE_BYTES)
    return share


def referenced_blobs(records: Iterable[SavedRecord]) -> list[StoredPiece]:
    """Return the distinct content blobs that these records reference."""
    blobs: dict[StoredPiece, None] = {}
    for record in records:
        for version in record.versions:
            blobs.update(dict.fromkeys(version.chunks))
            if version.bundled is not None:
                blobs[version.bundled.bundle] = None
    return list(blobs)


def find_sparse_bundles(records: Iterable[SavedRecord]) -> set[StoredPiece]:
    """Return the bundles of which these records use less than a quarter.

    Their contents are repacked, so that a few old files do not pin much space.
    """
    used_bytes = Counter[StoredPiece]()
    for record in records:
        for version in record.versions:
            if (part := version.bundled) is not None:
                used_bytes[part.bundle] += part.stop - part.start
    return {bundle for bundle, size in used_bytes.items() if 4 * size < bundle.size}


def has_key_in_range(keys: Sequence[str], after: str, until: str | None) -> bool:
    """Return True if any of these sorted keys may have a record in (`after`, `until`]."""
    index = bisect_left(keys, after.partition("\0")[0])
    return index < len(keys) and (until is None or keys[index] <= until)
