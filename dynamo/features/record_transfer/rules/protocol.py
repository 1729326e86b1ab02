"""The MessagePack requests and responses with which a command moves records.

A request consists of a 4-byte length, a struct, and optionally file content.
"""

from typing import Annotated, Literal

import msgspec

from dynamo.features.record_transfer.rules.records import Count, SavedRecord

MEDIA_TYPE = "application/octet-stream"
LENGTH_BYTES = 4
STRUCT_BYTES_MAX = 32 * 1024 * 1024

RECORDS_MAX = 250
"""Maximum records per request."""

SEGMENT_BYTES = 64 * 1024 * 1024
"""Large files are restored in segments of this size, so that the transfer is resumable."""

SMALL_CHUNK_BYTES = 1024 * 1024
"""The chunk size of a file without `has_large_chunks`."""

SEGMENTS_MAX = 10_000
HUGE_SEGMENT_BYTES = 256 * 1024 * 1024
"""The segment size of a file that would have more than `SEGMENTS_MAX`."""

Outcome = Literal["restored", "same", "differs", "locked", "failed"]

HIDES_CURRENT_REASON = "It would hide the current version. To get both, restore with --as NAME."


class OfBucket(msgspec.Struct, frozen=True):
    """A request about one generation of a bucket."""

    bucket: str
    bucket_id: bytes


class ListingWanted(OfBucket, frozen=True):
    """Request the records in the key range (`after`, `until`]."""

    after: str = ""
    until: str | None = None


class ListedRecords(msgspec.Struct, frozen=True):
    """Records without their contents. Deleted ones are left out."""

    records: list[SavedRecord]
    next: str | None
    """The cursor for the next page, or None on the last page."""


class RecordsWanted(OfBucket, frozen=True):
    """Request records by key and version id, including inline content."""

    names: Annotated[list[tuple[str, str]], msgspec.Meta(max_length=RECORDS_MAX)]


class ContentWanted(OfBucket, frozen=True):
    """Ask for the stored bytes of a version, from `start` up to `stop`."""

    key: str
    version_id: str
    stamp: int
    etag: str
    start: Count
    stop: Count


class RecordsToRestore(OfBucket, frozen=True):
    """Restore records. The response has a `RecordOutcome` for each.

    The content of large files follows in order, except for segments already uploaded.
    """

    records: Annotated[list[SavedRecord], msgspec.Meta(max_length=RECORDS_MAX)]
    overwrites: bool = False
    repairs: dict[str, list[int]] = {}
    """Indexes of the saved versions that the cluster lists but cannot read, by record key."""

    latest_stamps: dict[str, int] = {}
    """The highest saved timestamp of each file whose versions are not in the order of their
    timestamps. The node could otherwise take one of them for a client's write, and protect it."""


class RecordOutcome(msgspec.Struct, frozen=True, array_like=True):
    outcome: Outcome
    reason: str = ""


class UploadWanted(OfBucket, frozen=True):
    """Start or resume the multipart upload for a large file's segments."""

    key: str
    content_name: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$")]


class SegmentUpload(msgspec.Struct, frozen=True):
    """A multipart upload's id and its stored segment numbers, starting at 1."""

    id: str
    numbers: list[int]
    takes_huge_files: bool = True
    """Always true. A command may require it before it sends a file that needs large chunks."""


class SegmentToStore(OfBucket, frozen=True):
    """Store the segment that follows this struct in the request body."""

    key: str
    upload_id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{44}$")]
    number: Annotated[int, msgspec.Meta(ge=1, le=SEGMENTS_MAX)]
    file_bytes: Count = 0
    """The size of the whole file."""

    has_large_chunks: bool = False
    """True if the saved file has large chunks. Equal chunks need no space beside a damaged copy."""


def choose_segment_bytes(file_bytes: int) -> int:
    return SEGMENT_BYTES if file_bytes <= SEGMENTS_MAX * SEGMENT_BYTES else HUGE_SEGMENT_BYTES


def frame(request: msgspec.Struct) -> bytes:
    """Encode a request struct with its length prefix."""
    data = msgspec.msgpack.encode(request)
    return len(data).to_bytes(LENGTH_BYTES) + data
