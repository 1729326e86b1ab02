"""Context tokens: a file's causal context as an opaque string that clients send back on writes.

A token is unpadded base64url of a format byte, a 16-byte MAC and the context in msgpack. The MAC is
keyed BLAKE2b (RFC 7693) over the context, bucket id and key. It stops clients from forging
counters, which would persist forever because a merge keeps the maximum.
"""

import base64
import binascii
import hashlib
import hmac
from collections.abc import Sequence
from typing import NamedTuple, Protocol

import msgspec

from dynamo.errors import BadRequest
from dynamo.kernel.model.record import Context
from dynamo.kernel.ring.layout.layout import Layout

FORMAT = 2
"""First byte of each signed token."""

COUNTER_LIMIT = 2**63

ACTORS_MAX = 1024

ACTOR_CHARS_MAX = 256
TOKEN_CHARS_MAX = 16384
_SIGNATURE_BYTES = 16

_encoder = msgspec.msgpack.Encoder(order="deterministic")
_decoder = msgspec.msgpack.Decoder(dict[str, int])


def signing_key(secret: bytes) -> bytes:
    """Return the key that signs tokens, derived from a secret of the cluster."""
    return hashlib.blake2b(secret, digest_size=32, person=b"context key").digest()


class SigningScheme(NamedTuple):
    """A token signing scheme: format byte, key and MAC length."""

    format_byte: int
    secret: bytes
    size: int = _SIGNATURE_BYTES

    def make_header(self, payload: bytes, bucket_id: bytes, key: str) -> bytes:
        """Return the format byte and MAC that precede the encoded context in a token."""
        # The length separates the bucket id from the key, so two files never give the same bytes.
        message = len(bucket_id).to_bytes(2, "big") + bucket_id + key.encode() + b"\0" + payload
        mac = hashlib.blake2b(message, key=self.secret, digest_size=self.size, person=b"context")
        return bytes((self.format_byte,)) + mac.digest()


class LayoutHolder(Protocol):
    """A source of the current layout, such as `ClusterView`."""

    @property
    def layout(self) -> Layout: ...


class ContextTokenCodec:
    """Issues and verifies context tokens.

    The first of `secrets` signs and any verifies, which allows rolling rotation. None selects the
    random key in the layout, for clusters without a secret.
    """

    def __init__(self, secrets: Sequence[str | None], view: LayoutHolder) -> None:
        self.use_secrets(secrets)
        self._holder = view

    def use_secrets(self, secrets: Sequence[str | None]) -> None:
        self._signing_keys = [
            None if secret is None else signing_key(secret.encode()) for secret in secrets
        ]

    def signing_keys_from_layout(self) -> list[bytes]:
        """Return the signing keys of a cluster that has no secret."""
        return [self._holder.layout.shared_key]

    def signing_scheme(self) -> SigningScheme:
        """Return the scheme with which this node signs new tokens."""
        return SigningScheme(FORMAT, self._signing_keys[0] or self.signing_keys_from_layout()[0])

    def accepted_schemes(self) -> list[SigningScheme]:
        """Return the signing schemes that this node accepts."""
        return [
            SigningScheme(FORMAT, k)
            for key in self._signing_keys
            for k in ([key] if key else self.signing_keys_from_layout())
        ]

    def encode(self, context: Context, bucket_id: bytes, key: str) -> str:
        """Return a token for `context` that is valid only for this bucket and key."""
        payload = _encoder.encode(dict(context))
        token_bytes = self.signing_scheme().make_header(payload, bucket_id, key) + payload
        return base64.urlsafe_b64encode(token_bytes, padded=False).decode()

    def decode(self, token: str, bucket_id: bytes, key: str) -> dict[str, int]:
        """Return a token's context. Raises `BadRequest` if the token is invalid for this file."""
        if len(token) > TOKEN_CHARS_MAX:
            raise _bad_context("The context is too long. This cluster did not issue it.")
        try:
            token_bytes = base64.b64decode(
                token + "=" * (-len(token) % 4), altchars=b"-_", validate=True
            )
        except binascii.Error, ValueError:
            raise _bad_context("The context is not valid. This cluster did not issue it.") from None
        for scheme in self.accepted_schemes():
            header = token_bytes[: 1 + scheme.size]
            payload = token_bytes[1 + scheme.size :]
            if hmac.compare_digest(header, scheme.make_header(payload, bucket_id, key)):
                break
        else:
            raise _bad_context(
                "This cluster did not issue the context for this file, or it is damaged. Read "
                "the file again and send the context of that response."
            )
        try:
            context = _decoder.decode(payload)
        except msgspec.MsgspecError, RecursionError:
            raise _bad_context("The context is not valid. This cluster did not issue it.") from None
        if len(context) > ACTORS_MAX or not all(
            0 < counter < COUNTER_LIMIT and 0 < len(actor) <= ACTOR_CHARS_MAX
            for actor, counter in context.items()
        ):
            raise _bad_context("The context contains an impossible counter.")
        return context


def _bad_context(detail: str) -> BadRequest:
    return BadRequest("bad_context", detail)
