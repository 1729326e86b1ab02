"""The interface of the ordered key-value store.

Reads are synchronous, see the last commit, and may run on the reactor thread. All writes use
`Engine.commit`, which blocks until they are durable and therefore runs on a dedicated thread
(`dynamo.kernel.storage.disk.group_commit`). Commits must not overlap.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

from dynamo.kernel.storage.disk.changed_rows import ChangedKeys, RowBeforeImages
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX

KEY_BYTES_MAX = 511
"""LMDB's default limit on key length."""

COMMIT_ROOM_BYTES = 8 << 20
"""The space that chunks leave to commits while an optional copy exists. Commits cannot wait."""

UPLOAD_ROOM_BYTES = COMMIT_ROOM_BYTES + CHUNK_BYTES_MAX
"""An optional copy gives way below this capacity, which is the case whenever a chunk waits."""

TABLES = (
    "records",
    "places",
    "changes",
    "graves",
    "held",
    "hints",
    "buckets",
    "refs",
    "meta",
    "bodies",
    "proposals",
    "feeds",
    "fragments",
    "trees",
    "aside",
    "bucket_index",
    "purges",
    "superseded",
)
"""The tables of a store:

- `records`: records of the keys that this node owns
- `places`: the key index, ordered by ring position
- `changes`: pending updates to `places`
- `trees`: the leaves of the Merkle trees over `places`
- `graves`: the index of tombstones
- `purges`: the journal of purged tombstones
- `held`: records held as a fallback for other nodes
- `hints`: which nodes still need which records
- `buckets`: bucket states
- `bucket_index`: the index of `buckets`
- `refs`: chunk reference counts
- `meta`: node metadata
- `bodies`: inline bodies stored separately from their records
- `proposals`: accepted but undecided conditional writes
- `feeds`: change feed logs
- `fragments`: this node's fragments of erasure-coded files
- `superseded`: the evidence that erasure-coded files were deleted, and deleted files' timestamps
- `aside`: the versions that only this node had when it was rolled back
"""


class LeafPageRun(NamedTuple):
    """A run of consecutive leaf pages of a table."""

    stop: bytes
    """The first row key after these pages, or b"" at the end of the table."""

    fill: float
    """The fill factor of the pages, from 0 to 1."""


class TouchedPages(NamedTuple):
    """The result of `Engine.touch_index`."""

    stop: bytes
    """The first row key after these pages, or b"" at the end of the table."""

    pages: int
    uncached_pages: int
    """The number of pages that were not in the page cache."""


class StoreUsage(NamedTuple):
    """How much of the store's file is needed, and how much space there is for a copy."""

    file_bytes: int

    used_bytes: int
    """The size of the pages that hold rows. The other pages are free."""

    packed_bytes: int
    """The estimated size of a copy, whose pages are full."""

    free_bytes: int
    """The free space of the store's disk, including the reserve for deletes."""

    spare_free_bytes: int | None = None
    """The free space of the spare directory, or None if the operator has provided none."""

    spare_dir: str = ""
    """The path of the spare directory, without links."""

    spare_contents: tuple[str, ...] = ()
    """The copies of any store that are in the spare directory."""


class View(Protocol):
    """A consistent snapshot of the last commit."""

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys in [start, stop) with their values, in byte order. None means no end."""

    def keys(self, table: str, start: bytes) -> Iterator[bytes]:
        """Yield the keys from `start` on in byte order, without reading their values."""


class Transaction(View, Protocol):
    """A view that can also write, and that sees its own writes."""

    meta_cache: dict[str, Any]
    """A cache of values derived from table `meta`, cleared whenever that table changes."""

    def put(self, table: str, key: bytes, value: bytes) -> None: ...

    def delete(self, table: str, key: bytes) -> None:
        """Delete `key`, if it exists."""


Job = Callable[[Transaction], Any]
"""A function that runs inside a commit. If it raises, only its own writes are rolled back, and the
exception becomes its outcome."""


Write = tuple[str, bytes, bytes | None]
"""A table, a key and its value. None deletes the row."""


class StoreCopy(Protocol):
    """A new file for the store, which the caller fills and then installs in place of the old one.

    Until then, a crash or an error leaves the store as it was. The methods block, must not overlap,
    and raise `StorageFault`.
    """

    def append(self, table: str, rows: Sequence[tuple[bytes, bytes]]) -> None:
        """Add rows after the last one of a table. Raises `Corrupt` if they are out of order."""

    def update(self, writes: Sequence[Write]) -> None: ...

    def count(self, table: str) -> int: ...

    def inode(self) -> int: ...

    def sync(self) -> None:
        """Write the rows so far to the disk, so that `install` has little left to write."""

    def install(self) -> None:
        """Durably replace the store's file. Call this between commits.

        The commit number does not decrease, and open views remain valid.
        """

    def close(self) -> None:
        """Free the file that is not in use: the old one after `install`, otherwise the copy."""


class Engine(Protocol):
    """An ordered key-value store with snapshot reads and atomic commits."""

    @property
    def spare_file(self) -> str:
        """The path of the store's file while it is in the spare directory, otherwise ""."""

    @property
    def has_spare_copies(self) -> bool:
        """True if a copy of this store may be left in a spare directory."""

    @property
    def is_reserve_low(self) -> bool:
        """True if less than half of the reserve for deletes was free when it was last measured."""

    def view(self) -> View:
        """Return a snapshot of the last commit, valid until control returns to the reactor."""

    def view_in_place(self) -> View:
        """Return a zero-copy `view`. Large values are memoryviews that must not outlive it."""

    def view_device(self, decayed_rows: list[tuple[str, bytes]]) -> View:
        """Return a slow `view` that bypasses the page cache, and evicts misread rows from it.

        The rows that are intact only in the cache are appended to `decayed_rows`, as (table, key).
        """

    def snapshot(self) -> View:
        """Return a view for any thread. Drop it soon: meanwhile, every commit grows the file."""

    def track_changes(self, changes: RowBeforeImages | None) -> None:
        """Report the writes of all later commits to `changes`, instead of the previous one."""

    def load(self, table: str, key: bytes) -> None:
        """Read a value into the page cache. Thread-safe."""

    def touch_index(self, table: str, start: bytes, count: int) -> TouchedPages:
        """Mark up to `count` leaf pages from row `start` as recently used.

        Uncached pages are prefetched. Reactor thread only.
        """

    def prefetch_value(self, table: str, key: bytes) -> int:
        """Prefetch a large value. Reactor thread only.

        Return a token for `poll_prefetch`, or 0 if the value appears to be cached.
        """

    def poll_prefetch(self, token: int) -> bool:
        """Return True if the prefetch with this `prefetch_value` token has completed."""

    def evict_value(self, table: str, key: bytes) -> None:
        """Evict a value from the page cache. Thread-safe."""

    def has_loaded(self, table: str, key: bytes, size: int) -> bool:
        """Return True if a value that `load` has read is still in the page cache."""

    def count(self, table: str) -> int:
        """Return a table's number of rows, without reading them."""

    def count_pages(self, table: str) -> int:
        """Return a table's number of leaf pages, or 0 if the engine has no pages."""

    def measure_pages(self, table: str, start: bytes, count: int) -> LeafPageRun:
        """Measure the fill factor of `count` pages from row `start`. Thread-safe."""

    def commit(self, jobs: Sequence[Job]) -> list[Any]:
        """Run the jobs in order in one transaction, and block until it is durable.

        Return each job's result or exception. On a full disk, only jobs marked with `frees_space`
        are committed; the others get `StorageFull`.
        """

    def commit_number(self) -> int:
        """Return the sequence number of the last non-empty commit. No view is more recent.

        The number is persistent, and only decreases if the data directory is rolled back.
        """

    def bytes_used(self) -> int:
        """Return the size of the store on disk."""

    def measure_usage(self) -> StoreUsage:
        """Return the use of the file and its disk. Reads some pages. Thread-safe."""

    def measure_free_bytes(self) -> int:
        """Return `StoreUsage.free_bytes` alone. Thread-safe."""

    def remove_unfinished_copies(self) -> tuple[str, ...]:
        """Delete this store's unfinished copies in spare directories, and return the others.

        Call this in any thread, while the store is on its own disk and is not being copied.
        """

    def begin_copy(
        self, changes: ChangedKeys, size: int, *, uses_spare: bool, is_optional: bool
    ) -> StoreCopy:
        """Create an empty copy with `size` bytes allocated. Call this between commits.

        Later commits report their writes to `changes`, until the copy is closed. Uploads wait for
        the space of an optional copy (`dynamo.kernel.storage.disk.optional_copies`).
        """

    def close(self) -> None: ...


def scan_prefix(view: View, table: str, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    return view.scan(table, prefix, prefix_upper_bound(prefix))


def prefix_upper_bound(prefix: bytes) -> bytes | None:
    """Return the smallest byte string above all that begin with `prefix`, or None."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1]) if stripped else None
