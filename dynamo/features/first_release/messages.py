"""Messages that exist only in protocol version 1 (`FORWARDED_WRITES`).

Version 2 reuses tags 3 and 8 with different field types, so decoders cannot confuse them. These
requests are batched separately from all others.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from dynamo.kernel.model.record import Record, Version, make_draft
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane
from dynamo.kernel.wire.peer_messages import BucketClaimReply

FORWARDED = RequestLane(4)


class FirstDraft(msgspec.Struct, frozen=True, array_like=True):
    """The fields of a version without a dot, as the first release sends them."""

    write: bytes
    size: int
    etag: str
    content_type: str = ""
    meta: dict[str, str] = {}
    body: bytes = b""
    chunk_size: int = 0
    chunks: tuple[bytes, ...] = ()

    @classmethod
    def from_version(cls, draft: Version) -> FirstDraft:
        return cls(*(getattr(draft, name) for name in cls.__struct_fields__))

    def draft(self) -> Version:
        return make_draft(**msgspec.structs.asdict(self))


class CoordinateReply(PeerReply, frozen=True, tag=3):
    """The reply to `Coordinate`, with the fields of
    `dynamo.kernel.coordinator.requests.WriteResult`."""

    is_retired = True

    coordinator: str
    clocks: dict[str, dict[str, int]]
    replicas: tuple[str, ...]
    context: dict[str, int]
    version: Version | None


class Coordinate(PeerRequest[CoordinateReply], frozen=True, tag=3):
    """Ask a replica to coordinate a write: assign its dot, store it and replicate it."""

    lane = FORWARDED
    needs_same_ring = is_fenced = is_retired = True
    is_idempotent = False  # A retry would create a second version.

    bucket_id: bytes
    key: bytes
    draft: FirstDraft | None
    """The version to write, or None for a delete."""

    context: dict[str, int] | None
    n: int
    w: int
    strict: bool
    latest: bool
    timeout: float
    stamp: int = 0
    """The forwarding node's hybrid timestamp when it received the request."""

    def payload_bytes(self) -> int:
        if self.draft is None:
            return 0
        return len(self.key) + estimate_record_size(Record({}, (self.draft.draft(),)))


class BucketMake(PeerRequest[BucketClaimReply], frozen=True, tag=8):
    """Ask the peer to create, change or delete a bucket."""

    lane = FORWARDED
    is_retired = True

    name: str
    change: Literal["create", "put", "delete"]
    n: int | None = None
    r: int | Literal["quorum"] | None = None
    w: int | Literal["quorum"] | None = None
    conflicts: Literal["siblings", "latest"] = "siblings"
    quorum: Literal["sloppy", "strict"] | None = None


MESSAGES = (Coordinate, CoordinateReply, BucketMake)
