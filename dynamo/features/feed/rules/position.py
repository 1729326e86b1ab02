"""A consumer's position in the change feed, and its encoding as an opaque cursor."""

import base64
import hashlib
import zlib
from functools import lru_cache

import msgspec

from dynamo.errors import BadRequest

TAG_BYTES = 6
_NUMBER_BYTES = 7
_ITEM_BYTES = TAG_BYTES + _NUMBER_BYTES
_CHECKSUM_BYTES = 4

ORDER_MAX = 2**53
"""Upper bound on sequence numbers, so that JavaScript can represent them exactly."""


class Scope(msgspec.Struct, frozen=True, array_like=True):
    """A consumer's filter on the change feed."""

    prefix: bytes = b""
    with_minor: bool = False


class Position(msgspec.Struct, frozen=True):
    """A consumer's progress through all logs. Members are identified by `tag_of`."""

    bucket_id: bytes

    began: int
    """A timestamp above every write that existed when the consumer started."""

    since_ms: int
    """Time since which the change logs may contain entries that the consumer has not read."""

    order: int = 0
    """The highest sequence number that the consumer may have received."""

    read: dict[bytes, int] = {}
    """The offset in each member's log. A member without one needs a full scan. Blocked logs also
    have a read-ahead offset (`read_ahead_tag`)."""

    passing: frozenset[bytes] = frozenset()
    """The members whose full scan is in progress."""

    passed: bytes = b""
    """The last key that the full scan has reached."""

    is_first_pass: bool = False
    """True during the initial scan of a consumer that requested all existing files."""

    skipped_ms: int = 0
    """When the consumer started, or 0 if it requested all existing files."""

    resolved_ms: int = 0
    """Watermark: all earlier writes have reached their owners and been consumed."""


@lru_cache(maxsize=4096)
def tag_of(member: str) -> bytes:
    """Return the short hash that identifies a member in a position."""
    return hashlib.blake2b(member.encode(), digest_size=TAG_BYTES).digest()


def read_ahead_tag(member: str) -> bytes:
    """Return the cursor key for a member's read-ahead offset, distinct from its regular key."""
    return tag_of("\0" + member)


_TIME_TAGS = read_ahead_tag(""), read_ahead_tag("\0")
"""Cursor keys for `skipped_ms` and `resolved_ms`. No member has such a name."""

_PackedPosition = tuple[bytes, int, int, int, bytes, bytes, bytes, bool]


def encode_position(position: Position, scope: Scope) -> str:
    """Encode a position as a URL-safe cursor."""
    marks: tuple[list[bytes], list[bytes]] = [], []
    times = zip(_TIME_TAGS, (position.skipped_ms, position.resolved_ms), strict=True)
    for tag, number in (*position.read.items(), *times):
        marks[tag in position.passing].append(tag + number.to_bytes(_NUMBER_BYTES))
    packed: _PackedPosition = (
        position.bucket_id,
        position.began,
        position.since_ms,
        position.order,
        b"".join(marks[False]),
        b"".join(marks[True]),
        position.passed,
        position.is_first_pass,
    )
    data = msgspec.msgpack.encode(packed)
    return base64.urlsafe_b64encode(data + _checksum(data, scope), padded=False).decode()


def decode_position(cursor: str, scope: Scope) -> Position:
    """Decode a cursor. Raise `BadRequest` if it is malformed or belongs to another scope."""
    try:
        cursor_bytes = base64.urlsafe_b64decode(cursor)
        data = cursor_bytes[:-_CHECKSUM_BYTES]
        if cursor_bytes[-_CHECKSUM_BYTES:] != _checksum(data, scope):
            raise ValueError("The checksum is wrong.")
        (
            bucket_id,
            start_stamp,
            since_ms,
            sequence,
            log_marks,
            scan_marks,
            scan_key,
            is_first_pass,
        ) = msgspec.msgpack.decode(data, type=_PackedPosition)
        if not 0 <= sequence < ORDER_MAX or min(start_stamp, since_ms) < 0:
            raise ValueError("A number is out of its range.")
    except ValueError, msgspec.MsgspecError:
        raise BadRequest(
            "bad_position",
            "after must be 0, or `next` from an earlier response with the same prefix.",
        ) from None
    offsets = _unpack_offsets(log_marks + scan_marks)
    scan_tags = frozenset(_unpack_offsets(scan_marks))
    times = [offsets.pop(tag, 0) for tag in _TIME_TAGS]
    return Position(
        bucket_id,
        start_stamp,
        since_ms,
        sequence,
        offsets,
        scan_tags,
        scan_key,
        is_first_pass,
        *times,
    )


def _unpack_offsets(marks: bytes) -> dict[bytes, int]:
    return {
        marks[start : start + TAG_BYTES]: int.from_bytes(
            marks[start + TAG_BYTES : start + _ITEM_BYTES]
        )
        for start in range(0, len(marks), _ITEM_BYTES)
    }


def _checksum(data: bytes, scope: Scope) -> bytes:
    return zlib.crc32(data, zlib.crc32(msgspec.msgpack.encode(scope))).to_bytes(_CHECKSUM_BYTES)
