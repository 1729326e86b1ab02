"""The encoding of batches of messages, which are the bodies of `POST /peer/ops`.

A request body is one format byte and a msgpack array of requests. The response has one reply for
each of them, in the same order. Between members, both also carry the sender's `MessageOrigin`. If a
request fails, its reply is an `ErrorReply`, and the others are not affected.
"""

from collections.abc import Sequence
from functools import reduce
from operator import or_
from types import GenericAlias
from typing import Any

import msgspec
from msgspec import defstruct
from msgspec.msgpack import Decoder

from dynamo.errors import PeerProtocolError
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.message import PeerMessage

FORMAT = b"\x01"
"""Format byte of a batch without a sender header."""

ENVELOPE = b"\x02"
"""Format byte of a batch with a sender header (`MessageOrigin`)."""


_encode = msgspec.msgpack.Encoder().encode


def encode_batch(batch: Sequence[PeerMessage], origin: MessageOrigin | None = None) -> bytes:
    """Return a batch as bytes. `origin` is the sender, if it is a member."""
    if origin is None:
        return FORMAT + _encode(batch)
    return ENVELOPE + _encode((origin, batch))


class BatchDecoder[M: PeerMessage]:
    """Decodes batches of the given message types. Raises `TypeError` if two have the same tag."""

    def __init__(self, message_types: Sequence[type[M]]) -> None:
        _require_unique_tags(message_types)
        batch_type = GenericAlias(list, reduce(or_, message_types))
        fields = [("origin", MessageOrigin), ("batch", batch_type)]
        self._decoders: dict[bytes, Decoder[Any]] = {
            FORMAT: Decoder(batch_type),
            ENVELOPE: Decoder(defstruct("Envelope", fields, array_like=True)),
        }

    def decode(self, data: bytes) -> tuple[MessageOrigin | None, list[M]]:
        """Return a body's sender and messages. Raises `PeerProtocolError` if it is not valid."""
        format_byte = data[:1]
        if format_byte not in self._decoders:
            raise PeerProtocolError("peer", "sent a batch of unknown format")
        try:
            content = self._decoders[format_byte].decode(memoryview(data)[1:])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise PeerProtocolError("peer", f"sent a batch that does not decode: {error}") from None
        return (content.origin, content.batch) if format_byte == ENVELOPE else (None, content)


def _require_unique_tags(message_types: Sequence[type[PeerMessage]]) -> None:
    by_tag: dict[object, type[PeerMessage]] = {}
    for message_type in message_types:
        tag = message_type.__struct_config__.tag
        if (first_type := by_tag.setdefault(tag, message_type)) is not message_type:
            raise TypeError(
                f"{first_type.__name__} and {message_type.__name__} both have the tag {tag}."
            )
