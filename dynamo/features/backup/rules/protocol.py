"""The requests of `dynamo backup`, and the answers of a node. Both are MessagePack.

A request begins with the length of its struct in four bytes. Contents may follow the struct.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from dynamo.features.backup.permissions.stored import AccessChange, EntryChange
from dynamo.features.backup.rules.manifest import Count, SavedBucket, SavedEntry, SavedRecord

MEDIA_TYPE = "application/octet-stream"
LENGTH_BYTES = 4
STRUCT_BYTES_MAX = 32 * 1024 * 1024

RECORDS_MAX = 250
"""Records that one request reads or writes."""

ENTRIES_MAX = 50
"""Entries that one request writes."""

SEGMENT_BYTES = 64 * 1024 * 1024
"""A restore sends a larger content in segments of this size, and so goes on where it was."""

Outcome = Literal["restored", "same", "differs", "locked", "failed"]


class OfBucket(msgspec.Struct, frozen=True):
    """A request about one generation of a bucket."""

    bucket: str
    bucket_id: bytes


class ChangesWanted(OfBucket, frozen=True):
    """Ask which files have changed. Without a position, ask only for that of this moment."""

    position: str = ""


class ChangedFiles(msgspec.Struct, frozen=True):
    """A page of the feed."""

    keys: list[str]
    position: str
    has_more: bool
    is_complete: bool
    """True if all members were heard, and no change of theirs is left."""


class ListingWanted(OfBucket, frozen=True):
    """Ask for the records whose names are above `after`, up to and with `until`."""

    after: str = ""
    until: str | None = None


class ListedRecords(msgspec.Struct, frozen=True):
    """Records without their contents. Deleted ones are left out."""

    records: list[SavedRecord]
    next: str | None
    """The `after` for the rest, None if there is none."""


class RecordsWanted(OfBucket, frozen=True):
    """Ask for the present state of records, by key and version id, with their small contents."""

    names: Annotated[list[tuple[str, str]], msgspec.Meta(max_length=RECORDS_MAX)]


class ContentWanted(OfBucket, frozen=True):
    """Ask for the stored bytes of a version, from `start` up to `stop`."""

    key: str
    version_id: str
    stamp: int
    etag: str
    start: Count
    stop: Count


class EntriesToRestore(msgspec.Struct, frozen=True):
    """Add entries that the cluster never had, or change permissions.

    The answer has an `Outcome` for each of `entries`, `changes` and `former_token`. Release 0.4
    ignores the fields after `of`.
    """

    entries: Annotated[tuple[SavedEntry, ...], msgspec.Meta(max_length=ENTRIES_MAX)] = ()
    sealing_keys: Annotated[tuple[bytes, ...], msgspec.Meta(max_length=ENTRIES_MAX)] = ()
    of: OfBucket | None = None
    """The restored bucket to which `entries` and `access` belong."""

    changes: Annotated[tuple[EntryChange, ...], msgspec.Meta(max_length=ENTRIES_MAX)] = ()
    access: AccessChange | None = None
    former_token: Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{64})?$")] = ""
    source: tuple[int, Count] | None = None
    """An item for `Permissions.sources`."""


class BucketToRestore(msgspec.Struct, frozen=True):
    """Make a bucket for a restore. The cluster answers with its `SavedBucket`."""

    saved: SavedBucket
    replaces_empty: bool = False
    """True to delete another bucket of this name, if that has no files."""


class BucketToFinish(OfBucket, frozen=True):
    """End the restore of a bucket, and give it the documents that had to wait for its files."""

    documents: dict[str, str]


class RecordsToRestore(OfBucket, frozen=True):
    """Store records. The cluster answers with a `RecordOutcome` for each.

    The large contents follow in their order, without the segments that an upload has.
    """

    records: Annotated[list[SavedRecord], msgspec.Meta(max_length=RECORDS_MAX)]
    overwrites: bool = False
    repairs: dict[str, list[int]] = {}
    """By the name of a record, the saved versions that the cluster lists but cannot read."""


class RecordOutcome(msgspec.Struct, frozen=True, array_like=True):
    """The result for a record."""

    outcome: Outcome
    reason: str = ""


class UploadWanted(OfBucket, frozen=True):
    """Ask for the upload that takes the segments of a content."""

    key: str
    content_name: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$")]


class SegmentUpload(msgspec.Struct, frozen=True):
    """An upload, and the numbers of the segments that it has. The first is 1."""

    id: str
    numbers: list[int]


class SegmentToStore(OfBucket, frozen=True):
    """Store the segment that follows."""

    key: str
    upload_id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{44}$")]
    number: Annotated[int, msgspec.Meta(ge=1, le=10_000)]


def frame(request: msgspec.Struct) -> bytes:
    """Return the beginning of the body of a request."""
    data = msgspec.msgpack.encode(request)
    return len(data).to_bytes(LENGTH_BYTES) + data
