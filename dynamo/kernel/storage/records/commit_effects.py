"""The side effects of a commit job on indexes, counters and in-memory state."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from dynamo.kernel.storage.records.bucket_sizes import BucketSize
from dynamo.kernel.storage.records.hooks import RecordChange, VersionedFileCounter
from dynamo.kernel.storage.records.version_pins import DroppedChunkList

ChunkLists = Sequence[Sequence[bytes]]
"""The chunks of some versions, one list for each version."""


class PendingReferenceList(NamedTuple):
    """References that were counted ahead of their record (see `chunk_references`)."""

    number: int
    chunks: ChunkLists


class CompletedUpload(NamedTuple):
    """A multipart upload whose object has been stored, though perhaps not on this node."""

    bucket_id: bytes
    key: str
    id: str


class CommitEffects(msgspec.Struct):
    """The side effects of one job. They are applied at the end of its commit and after it."""

    counter: VersionedFileCounter | None = None
    """Called within the job for each change of an owned record."""

    unused_chunks: list[bytes] = []
    """Chunks whose last reference was removed."""

    arrived_chunks: list[tuple[bytes, tuple[bytes, ...]]] = []
    """The write id and chunks of each incoming version, whose upload pins can be released."""

    dropped_lists: tuple[DroppedChunkList, ...] = ()
    """The chunk lists of removed versions and fragments, which downloads may have leased."""

    hint_deltas: list[tuple[str, int]] = []
    """Changes in hint counts, as (target, delta)."""

    corrupt_rows: list[tuple[str, bytes, bytes]] = []
    """Table, bucket id and key of each record that was found corrupt."""

    index_changes: list[Any] = []
    """Changes of owned keys, as `dynamo.kernel.storage.records.key_index.UncommittedChange`."""

    record_changes: list[RecordChange] = []
    """Changed owned records, for the commit hooks."""

    unindexed_changes: list[RecordChange] = []
    """Other changes that may end a dead range: of fallback replicas and rows that stay corrupt."""

    is_pulled: bool = False
    """True if the records come from a partition transfer or disk recovery."""

    sizes: dict[bytes, BucketSize] = {}
    """Changes in usage, by bucket id."""

    pending_list: PendingReferenceList | None = None
    """References counted in advance for the record that this job stores."""

    retained_lists: tuple[tuple[CompletedUpload, int], ...] = ()
    """New pending lists that wait for the object of an upload (`retained_parts`)."""

    released_lists: tuple[int, ...] = ()
    """Pending lists whose references must be released after the commit."""
