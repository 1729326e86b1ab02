"""Context tokens: the causal context of a file, as opaque text that clients send back.

A token is unpadded base64url of a format byte, a signature of 16 bytes, and the context in msgpack.
The signature is a keyed BLAKE2b hash (RFC 7693) of the context, the bucket id and the key.

Only members know the signing key. So clients cannot claim counters that no node has given out.
Records would keep such counters for ever, because a merge takes the higher counter.

The first release has tokens with a hash of 8 bytes and without a key. Clients may keep them for
ever, so a cluster that has run this release goes on to accept them.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from collections.abc import Callable, Sequence

import msgspec

from dynamo.errors import BadRequest
from dynamo.kernel.model.record import Context

FORMAT = 2
"""First byte of each signed token."""

UNSIGNED_FORMAT = 1
"""First byte of a token of the first release."""

COUNTER_LIMIT = 2**63
"""All counters are lower than this."""

ACTORS_MAX = 1024
"""Most actors in a token."""

ACTOR_CHARS_MAX = 256
TOKEN_CHARS_MAX = 16384
_SIGNATURE_BYTES = 16
_HASH_BYTES = 8

_encoder = msgspec.msgpack.Encoder(order="deterministic")
_decoder = msgspec.msgpack.Decoder(dict[str, int])


def signing_key(secret: bytes) -> bytes:
    """Return the key that signs tokens, derived from a secret of the cluster."""
    return hashlib.blake2b(secret, digest_size=32, person=b"context key").digest()


class ContextTokens:
    """Makes and checks the context tokens of one cluster.

    `keys()` returns the signing keys that all members share. The first one signs, and all of them
    are accepted. So a secret can be changed one node at a time. `gives_unsigned()` and
    `takes_unsigned()` say whether tokens of the first release are made, and whether they count.
    """

    def __init__(
        self,
        keys: Callable[[], Sequence[bytes]],
        gives_unsigned: Callable[[], bool] = lambda: False,
        takes_unsigned: Callable[[], bool] = lambda: False,
    ) -> None:
        self._keys = keys
        self._gives_unsigned, self._takes_unsigned = gives_unsigned, takes_unsigned

    def encode(self, context: Context, bucket_id: bytes, key: str) -> str:
        """Return a token for `context`.

        It is valid only for this key in the bucket with this id.
        """
        packed = _encoder.encode(dict(context))
        if self._gives_unsigned():
            raw = bytes((UNSIGNED_FORMAT,)) + _sign(b"", packed, bucket_id, key, _HASH_BYTES)
        else:
            raw = bytes((FORMAT,)) + _sign(self._keys()[0], packed, bucket_id, key)
        raw += packed
        return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()

    def decode(self, token: str, bucket_id: bytes, key: str) -> dict[str, int]:
        """Return the context in a token.

        Raises `BadRequest` if the token is not valid for this file.
        """
        if len(token) > TOKEN_CHARS_MAX:
            raise _bad("The context is too long. This cluster did not give it out.")
        try:
            raw = base64.b64decode(token + "=" * (-len(token) % 4), altchars=b"-_", validate=True)
        except (binascii.Error, ValueError):
            raise _bad("The context is not valid. This cluster did not give it out.") from None
        size, secrets = _SIGNATURE_BYTES, self._keys() if raw[:1] == bytes((FORMAT,)) else ()
        if raw[:1] == bytes((UNSIGNED_FORMAT,)) and self._takes_unsigned():
            size, secrets = _HASH_BYTES, [b""]
        signature, packed = raw[1 : 1 + size], raw[1 + size :]
        if not any(
            hmac.compare_digest(signature, _sign(secret, packed, bucket_id, key, size))
            for secret in secrets
        ):
            raise _bad(
                "This cluster did not give out the context for this file, or it is damaged. Read "
                "the file again and send the context of that answer."
            )
        try:
            context = _decoder.decode(packed)
        except (msgspec.MsgspecError, RecursionError):
            raise _bad("The context is not valid. This cluster did not give it out.") from None
        if len(context) > ACTORS_MAX or not all(
            0 < counter < COUNTER_LIMIT and 0 < len(actor) <= ACTOR_CHARS_MAX
            for actor, counter in context.items()
        ):
            raise _bad("The context contains an impossible counter.")
        return context


def _sign(
    secret: bytes, packed: bytes, bucket_id: bytes, key: str, size: int = _SIGNATURE_BYTES
) -> bytes:
    # The length separates the bucket id from the key, so that two files never give the same bytes.
    place = len(bucket_id).to_bytes(2, "big") + bucket_id + key.encode() + b"\0"
    said = hashlib.blake2b(place + packed, key=secret, digest_size=size, person=b"context")
    return said.digest()


def _bad(detail: str) -> BadRequest:
    return BadRequest("bad_context", detail)
