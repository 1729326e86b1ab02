"""The request to verify a slice of a member's disk, and its reply."""

import msgspec

from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane
from dynamo.kernel.wire.redundancy_messages import FileRef

SCRUBS = RequestLane(2)


class ScrubCursor(msgspec.Struct, frozen=True, array_like=True):
    """The position at which a scrub continues."""

    stage: int = 0
    """An index into `dynamo.features.scrub.service.STAGES`."""

    bucket_id: bytes = b""
    row: bytes = b""
    chunks: int = 0
    """The number of chunks of `row` that are already verified."""


class SliceReply(PeerReply, frozen=True, tag=142):
    cursor: ScrubCursor | None
    """None when the scrub is complete."""

    rows: int
    size: int
    """The bytes of the chunks that were read."""

    files: tuple[tuple[FileRef, str], ...]
    """The damaged files, each with its fault."""

    tables: dict[str, int]
    """The number of corrupt rows that belong to no file, by table."""

    is_refilling: bool


class ScrubSlice(PeerRequest[SliceReply], frozen=True, tag=142):
    """Ask the peer to verify its disk for about a second."""

    lane = SCRUBS

    cursor: ScrubCursor
    bucket_id: bytes = b""
    """Empty for all buckets and all tables."""


MESSAGES = (ScrubSlice, SliceReply)
