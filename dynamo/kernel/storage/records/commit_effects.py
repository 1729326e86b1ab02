"""The side effects of a job: what it has changed besides its rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from dynamo.kernel.storage.records.bucket_sizes import BucketSize
from dynamo.kernel.storage.records.hooks import FileCounter, RecordChange

ChunkLists = Sequence[Sequence[bytes]]
"""The chunks of some versions, one list for each version."""


class PendingList(NamedTuple):
    """The number and the chunks of a pending list
    (`dynamo.kernel.storage.records.chunk_references`)."""

    number: int
    chunks: ChunkLists


class CommitEffects(msgspec.Struct):
    """The side effects of one job. They are applied at the end of its commit and after it."""

    counter: FileCounter | None = None
    """Counts each change of an owned record at once."""

    unused: list[bytes] = []
    """Digests of chunks that no record names any more."""

    arrived: list[tuple[bytes, tuple[bytes, ...]]] = []
    """Write id and chunks of each large version that came in, even if it changed nothing. This ends
    the uploads for the same write."""

    hinted: list[tuple[str, int]] = []
    """Changes of the number of hints, as target and difference."""

    broken: list[tuple[str, bytes, bytes]] = []
    """Table, bucket id and key of each record that was found corrupt."""

    moved: list[Any] = []
    """Changes of owned keys, as `dynamo.kernel.storage.records.key_index.Moved`."""

    changed: list[RecordChange] = []
    """The same changes, for each `CommitHook`."""

    is_pulled: bool = False
    """True if the job stores what this node has fetched from the other owners of a partition."""

    crowded: list[tuple[bytes, bytes, int]] = []
    """Bucket id, key and number of versions of each owned record that has many of them, or had
    before."""

    sizes: dict[bytes, BucketSize] = {}
    """Changes of what this node owns of each bucket, by bucket id."""

    pending: PendingList | None = None
    """The chunks that were counted before for the record that this job stores."""

    released: tuple[int, ...] = ()
    """The pending lists whose chunks no record needs any more
    (`dynamo.kernel.storage.records.chunk_references`)."""
