"""Several chunks in one request to a peer.

The body has the length of its head in four bytes, the head, and then the bytes of the chunks. The
head lists the chunks, so the peer can store each one as soon as it has arrived. The answer has an
HTTP status for each.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from dynamo.errors import BadRequest, PeerBroke
from dynamo.runtime.byte_source import ByteSource

CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""Bytes of the largest chunk that a node takes."""

CHUNKS_MAX = 16
"""Chunks in one batch."""

_LENGTH_BYTES = 4
_HEAD_BYTES_MAX = 4096


class ListedChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk in the head of a batch."""

    digest: bytes
    upload: bytes
    """The name of the upload that needs it, or b""."""

    size: int


_HEAD = msgspec.msgpack.Decoder(list[ListedChunk])
_STATUSES = msgspec.msgpack.Decoder(list[int])


def encode_head(chunks: Sequence[ListedChunk]) -> bytes:
    """Return what comes before the bytes of these chunks."""
    head = msgspec.msgpack.encode(chunks)
    return len(head).to_bytes(_LENGTH_BYTES) + head


async def read_head(body: ByteSource) -> list[ListedChunk]:
    """Read the beginning of a batch. Raises `BadRequest` unless it describes the rest."""
    length = int.from_bytes(await body.read(_LENGTH_BYTES))
    try:
        chunks = _HEAD.decode(await body.read(min(length, _HEAD_BYTES_MAX)))
    except msgspec.DecodeError as error:
        raise BadRequest("bad_batch", f"The list of chunks cannot be read: {error}") from None
    sizes = [chunk.size for chunk in chunks]
    if len(sizes) > CHUNKS_MAX or not all(0 <= size <= CHUNK_BYTES_MAX for size in sizes):
        raise BadRequest("bad_batch", "The batch has too many chunks, or one that is too large.")
    if body.length != _LENGTH_BYTES + length + sum(sizes):
        raise BadRequest("bad_batch", "The body does not have the length of its chunks.")
    return chunks


def encode_statuses(statuses: Sequence[int]) -> bytes:
    """Return the answer to a batch."""
    return msgspec.msgpack.encode(statuses)


def decode_statuses(peer: str, answer: bytes, count: int) -> list[int]:
    """Return the statuses of `count` chunks. Raises `PeerBroke`."""
    try:
        statuses = _STATUSES.decode(answer)
    except msgspec.DecodeError:
        statuses = []
    if len(statuses) != count:
        raise PeerBroke(peer, "did not answer for each chunk of a batch")
    return statuses
