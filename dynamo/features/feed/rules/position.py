"""The position of a reader in a feed, and the text that the reader keeps of it."""

from __future__ import annotations

import base64
import hashlib
import zlib
from functools import lru_cache

import msgspec

from dynamo.errors import BadRequest

TAG_BYTES = 6
_NUMBER_BYTES = 7
_MARK_BYTES = TAG_BYTES + _NUMBER_BYTES
_CHECK_BYTES = 4

ORDER_MAX = 2**53
"""Orders stay below this, because JavaScript reads no higher number exactly."""


class Scope(msgspec.Struct, frozen=True, array_like=True):
    """The changes that a reader wants."""

    prefix: bytes = b""
    with_minor: bool = False


class Position(msgspec.Struct, frozen=True):
    """All that a reader has been told. Members are named by their tags (`tag_of`)."""

    bucket_id: bytes

    began: int
    """A stamp above that of all that the members had when the reader began."""

    since_ms: int
    """The time from which on entries may be unread."""

    order: int = 0
    """The highest order that the reader may have got."""

    read: dict[bytes, int] = {}
    """For each member, the number up to which its log is read. A member that is missing here may
    have any file in a state that the reader does not know. While a log waits at a file, a second
    number says how far the reader has read ahead (`ahead_tag_of`)."""

    passing: frozenset[bytes] = frozenset()
    """Members whose logs are read, but not yet all files that they had before."""

    passed: bytes = b""
    """The last file that the pass through these members has reached."""

    is_first_pass: bool = False
    """True if the reader has begun with all files, and this pass brings them."""

    skipped_ms: int = 0
    """The time at which the reader began, 0 if it has asked for all files."""

    resolved_ms: int = 0
    """The time before which all writes have reached their owners, and their entries are read."""


@lru_cache(maxsize=4096)
def tag_of(member: str) -> bytes:
    """Return the short name of a member in positions."""
    return hashlib.blake2b(member.encode(), digest_size=TAG_BYTES).digest()


def ahead_tag_of(member: str) -> bytes:
    """Return the tag of the number up to which a member's log is read ahead. No member has it."""
    return tag_of("\0" + member)


_TIMES = ahead_tag_of(""), ahead_tag_of("\0")
"""The tags of `skipped_ms` and `resolved_ms` in the text. Release 0.3 drops them, as it does those
of members that have left."""

_Packed = tuple[bytes, int, int, int, bytes, bytes, bytes, bool]


def encode_position(position: Position, scope: Scope) -> str:
    """Return a position as a text that needs no quoting in a URL."""
    marks: tuple[list[bytes], list[bytes]] = [], []
    times = zip(_TIMES, (position.skipped_ms, position.resolved_ms), strict=True)
    for tag, number in (*position.read.items(), *times):
        marks[tag in position.passing].append(tag + number.to_bytes(_NUMBER_BYTES))
    packed: _Packed = (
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
    return base64.urlsafe_b64encode(data + _checksum(data, scope)).rstrip(b"=").decode()


def decode_position(text: str, scope: Scope) -> Position:
    """Return the position in a text. Raises `BadRequest` if it has none of this scope."""
    try:
        whole = base64.b64decode(text + "==", altchars=b"-_")
        data = whole[:-_CHECK_BYTES]
        if whole[-_CHECK_BYTES:] != _checksum(data, scope):
            raise ValueError("The checksum is wrong.")
        bucket_id, began, since_ms, order, done, passing, passed, is_first = msgspec.msgpack.decode(
            data, type=_Packed
        )
        if not 0 <= order < ORDER_MAX or min(began, since_ms) < 0:
            raise ValueError("A number is out of its range.")
    except (ValueError, msgspec.MsgspecError):
        raise BadRequest(
            "bad_position",
            "after must be 0, or `next` from an earlier response with the same prefix.",
        ) from None
    read, tags = _unpack(done + passing), frozenset(_unpack(passing))
    times = [read.pop(tag, 0) for tag in _TIMES]
    return Position(bucket_id, began, since_ms, order, read, tags, passed, is_first, *times)


def _unpack(marks: bytes) -> dict[bytes, int]:
    return {
        marks[at : at + TAG_BYTES]: int.from_bytes(marks[at + TAG_BYTES : at + _MARK_BYTES])
        for at in range(0, len(marks), _MARK_BYTES)
    }


def _checksum(data: bytes, scope: Scope) -> bytes:
    return zlib.crc32(data, zlib.crc32(msgspec.msgpack.encode(scope))).to_bytes(_CHECK_BYTES)
