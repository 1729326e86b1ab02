"""The interface of the ordered store, and the constants that its implementations share.

An engine has a few tables of byte keys in byte order. Reads are synchronous, see the last commit,
and are allowed in the reactor's thread. All writes go through `Engine.commit`, which blocks until
the batch is on disk. It therefore runs in a thread of its own
(`dynamo.kernel.storage.disk.group_commit`). The caller must not start a commit before the last one
has returned.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

KEY_BYTES_MAX = 511
"""The longest key that a table accepts. This is LMDB's default."""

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
)
"""All tables:

- `records`: the records of owned keys
- `places`: the index of owned keys by position in the hash space
- `changes`: keys whose entry in `places` is not written yet
- `trees`: the leaves of the Merkle trees over `places`
- `graves`: the index of records that can be purged
- `held`: records held as fallback for other nodes
- `hints`: which nodes still need which records of this node
- `buckets`: bucket states
- `refs`: the number of references to each chunk
- `meta`: single values about the node itself
- `bodies`: bodies that are stored apart from their records
- `proposals`: conditional writes that this node has accepted, until their decision arrives
- `feeds`: which files have changed, in buckets that somebody listens to
- `fragments`: the parts of coded files that this node keeps
"""


class PageRun(NamedTuple):
    """Some neighbouring pages of a table."""

    stop: bytes
    """The first row key after these pages, or b"" at the end of the table."""

    fill: float
    """The part of the pages that rows take, from 0 to 1."""


class TouchedPages(NamedTuple):
    """Some pages of the index of a table that `Engine.touch_index` has touched."""

    stop: bytes
    """The first row key after these pages, or b"" at the end of the table."""

    pages: int
    missing: int
    """The number of pages that were not in memory."""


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

    remembered: dict[str, Any]
    """Values that jobs have computed from table `meta`. It is emptied whenever `meta` changes."""

    def put(self, table: str, key: bytes, value: bytes) -> None: ...

    def delete(self, table: str, key: bytes) -> None:
        """Delete `key`, if it exists."""


Job = Callable[[Transaction], Any]
"""A function that reads and writes through the transaction and returns a result.

A job may raise any exception at any time. It becomes the outcome of this job alone, and the writes
of the job are undone.
"""


class Engine(Protocol):
    """An ordered store that can be read at any time and written in commits."""

    def view(self) -> View:
        """Return a snapshot of the last commit, valid until control returns to the reactor."""

    def view_in_place(self) -> View:
        """Return a `view` that does not copy long values, for a reader that needs little of them.

        Such a value may be a `memoryview`, which must not outlive the view.
        """

    def snapshot(self) -> View:
        """Return a view that stays valid until it is dropped.

        Room that is freed meanwhile cannot be used again before, so this is for rare tasks.
        """

    def load(self, table: str, key: bytes) -> None:
        """Read a value, so that it is in memory afterwards. Any thread may call this."""

    def touch_index(self, table: str, start: bytes, count: int) -> TouchedPages:
        """Let up to `count` pages of the index stay in memory, from the row `start` on.

        Pages that are not in memory are read in the background. Only the reactor's thread may call
        this.
        """

    def begin_read(self, table: str, key: bytes) -> int:
        """Let the system read a long value in the background.

        Return a number for `has_read`, or 0 if the value is in memory, as far as is known. Only the
        reactor's thread may call this.
        """

    def has_read(self, number: int) -> bool:
        """Return True if the value for which `begin_read` returned this number is in memory."""

    def give_back(self, table: str, key: bytes) -> None:
        """Let the system use the memory of a value's pages. The next read gets them from the disk.

        Any thread may call this.
        """

    def has_loaded(self, table: str, key: bytes, size: int) -> bool:
        """Return True if a value of `size` bytes was read by `load` and is still in memory.

        Otherwise the reactor's thread may have to wait for the disk if it reads the value.
        """

    def pages(self, table: str) -> int:
        """Return how many pages the rows of a table take, or 0 if the engine has no pages."""

    def next_pages(self, table: str, start: bytes, count: int) -> PageRun:
        """Look at `count` pages, from the row `start` on. Any thread may call this."""

    def commit(self, jobs: Sequence[Job]) -> list[Any]:
        """Run the jobs in order in one transaction. Return when it is durable.

        The result has, for each job, what it returned or the exception it raised. On a full disk
        only jobs marked with `dynamo.kernel.storage.disk.transaction.frees_space` are committed.
        All others have the outcome `StorageFull`.
        """

    def number(self) -> int:
        """Return the number of the last commit that changed something. A view shows no later
        commit.

        The number is stored with the data and never decreases. If a data directory is restored from
        a backup, it has the backup's number again.
        """

    def bytes_used(self) -> int:
        """Return how many bytes of the disk the store takes."""

    def close(self) -> None: ...


def after_prefix(prefix: bytes) -> bytes | None:
    """Return the smallest byte string above all that begin with `prefix`, or None."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1]) if stripped else None
