"""The wire format for sending several chunks in one HTTP request.

The body is a four-byte header length, a header that lists the chunks, and their data. The receiver
can thus store each chunk as it arrives. The response has one HTTP status per chunk.
"""

from collections.abc import Sequence

import msgspec

from dynamo.errors import BadRequest, PeerProtocolError
from dynamo.runtime.byte_source import ByteSource

CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""Maximum chunk size that a node accepts."""

CHUNKS_MAX = 16

_LENGTH_BYTES = 4
_HEAD_BYTES_MAX = 4096


class ListedChunk(msgspec.Struct, frozen=True, array_like=True):
    digest: bytes
    upload: bytes
    """The id of the upload that pins the chunk, or b""."""

    size: int


_HEAD = msgspec.msgpack.Decoder(list[ListedChunk])
_STATUSES = msgspec.msgpack.Decoder(list[int])


def encode_batch_header(chunks: Sequence[ListedChunk]) -> bytes:
    """Return the length-prefixed header of a chunk batch."""
    head = msgspec.msgpack.encode(chunks)
    return len(head).to_bytes(_LENGTH_BYTES) + head


async def read_batch_header(body: ByteSource) -> list[ListedChunk]:
    """Read the header of a chunk batch. Raise `BadRequest` unless it matches the body's length."""
    length = int.from_bytes(await body.read(_LENGTH_BYTES))
    try:
        chunks = _HEAD.decode(await body.read(min(length, _HEAD_BYTES_MAX)))
    except msgspec.DecodeError as error:
        raise BadRequest("bad_batch", f"The list of chunks cannot be read: {error}") from None
    sizes = [chunk.size for chunk in chunks]
    if len(sizes) > CHUNKS_MAX or not all(0 <= size <= CHUNK_BYTES_MAX for size in sizes):
        raise BadRequest("bad_batch", "The batch has too many chunks, or one that is too large.")
    if body.length != _LENGTH_BYTES + length + sum(sizes):
        raise BadRequest("bad_batch", "The body length does not match the listed chunk sizes.")
    return chunks


def encode_statuses(statuses: Sequence[int]) -> bytes:
    return msgspec.msgpack.encode(statuses)


def decode_statuses(peer: str, body: bytes, count: int) -> list[int]:
    """Decode the response to a batch of `count` chunks. Raise `PeerProtocolError` if malformed."""
    try:
        statuses = _STATUSES.decode(body)
    except msgspec.DecodeError:
        statuses = []
    if len(statuses) != count:
        raise PeerProtocolError(peer, "did not return a status for each chunk of a batch")
    return statuses
