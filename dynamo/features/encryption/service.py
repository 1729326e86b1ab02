"""Server-side encryption of files, with the cluster's key (SSE-S3) or a customer key (SSE-C).

Names, sizes, checksums and headers are not encrypted.
"""

import base64
from collections.abc import Callable, Sequence
from typing import Final, Literal

import attrs
from msgspec.structs import replace

from dynamo.errors import AccessDenied, BadRequest, NotReady
from dynamo.features.encryption.rules.content import (
    CONTENT_KEY_BYTES,
    NO_NONCE,
    Crypt,
    PartsDecryptor,
    cluster_wrapping_key,
    make_stream_cipher,
    unwrap_key,
    wrap_key,
)
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.kernel.coordinator.requests import Upload
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.encryption import encrypts_by_default
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import Part
from dynamo.kernel.model.record import Version

BLOCKED_ENCRYPTION = "blocked encryption"
"""Bucket configuration entry with the encryption type blocked for uploads: `SSE-C` or `NONE`."""

KeyKind = Literal["cluster", "customer"]
CLUSTER_KEY: Final = b""
"""Sentinel passed instead of a customer key to select SSE-S3."""


@attrs.define(eq=False, repr=False)
class Encryption:
    """Implements the coordinator's `Cipher` extension point."""

    sealing: SealingKeyring
    random_bytes: Callable[[int], bytes]

    async def protect(self, upload: Upload, bucket: Bucket) -> Upload:
        """Add encryption to an upload if the request or the bucket's default requires it.

        Raises `AccessDenied` if the bucket blocks the encryption type, and `NotReady` or
        `QuorumNotMet` if the cluster's key is unavailable.
        """
        key = default_key(bucket) if upload.key is None else upload.key
        if key is None or upload.encrypt is not None or upload.is_plain:
            return upload
        require_key_allowed(bucket, key)
        content_key = self.random_bytes(CONTENT_KEY_BYTES)
        meta = {**upload.meta, KEY_META: await self.wrap(content_key, key)}
        return replace(upload, meta=meta, encrypt=make_stream_cipher(content_key, NO_NONCE))

    async def wrap(self, content_key: bytes, key: bytes) -> str:
        """Wrap a content key under a customer key or `CLUSTER_KEY`, for storage in `KEY_META`."""
        kind = kind_of(key)
        if kind == "cluster":
            key = cluster_wrapping_key(await self.sealing.ensure_key())
        return f"{kind} {base64.b64encode(wrap_key(content_key, key)).decode()}"

    def content_key(self, version: Version, customer_key: bytes | None = None) -> bytes:
        """Return the content key of an encrypted file.

        Raise `BadRequest` if a customer key is missing or not needed, `AccessDenied` if it is the
        wrong one, and `NotReady` if this node does not know the cluster's key.
        """
        kind, _, encoded_key = version.meta[KEY_META].partition(" ")
        if kind == "customer" and customer_key is None:
            raise BadRequest(
                "customer_key_missing",
                "This file is encrypted with a customer key (SSE-C). Send that key with the "
                "request, through the S3 API.",
            )
        if kind == "cluster":
            require_no_customer_key(customer_key)
            keys = [cluster_wrapping_key(sealing_key) for sealing_key in self.sealing.list_keys()]
        else:
            assert customer_key is not None
            keys = [customer_key]
        for key in keys:
            content_key = unwrap_key(base64.b64decode(encoded_key), key)
            if content_key is not None:
                return content_key
        if kind == "cluster":
            raise NotReady("This node has not received the encryption key of this file yet.")
        raise AccessDenied("wrong_customer_key", "The file is encrypted with another key.")

    def decryptor(self, content_key: bytes, parts: Sequence[Part], start: int) -> Crypt:
        """Return a function that decrypts a file from the byte `start` on."""
        if not parts:
            return make_stream_cipher(content_key, NO_NONCE, start)
        return PartsDecryptor(content_key, [(part.size, part.nonce) for part in parts], start)


def default_key(bucket: Bucket) -> bytes | None:
    """Return `CLUSTER_KEY` if the bucket encrypts by default, otherwise None."""
    return CLUSTER_KEY if encrypts_by_default(bucket.properties) else None


def require_key_allowed(bucket: Bucket, key: bytes | None) -> None:
    """Raise `AccessDenied` if `key` is a customer key and the bucket blocks SSE-C."""
    if kind_of(key) == "customer" and bucket.properties.document(BLOCKED_ENCRYPTION) == "SSE-C":
        raise AccessDenied(
            "customer_key_blocked", "This bucket blocks uploads with customer keys (SSE-C)."
        )


def kind_of(key: bytes | None) -> KeyKind | None:
    """Return the kind of a key from `Upload.key`, None for no encryption."""
    if key is None:
        return None
    return "cluster" if key == CLUSTER_KEY else "customer"


def key_kind(version: Version) -> KeyKind | None:
    """Return the kind of key that a file is encrypted under, or None if it is not encrypted."""
    wrapped_key = version.meta.get(KEY_META)
    if wrapped_key is None:
        return None
    return "cluster" if wrapped_key.startswith("cluster ") else "customer"


def require_no_customer_key(customer_key: bytes | None) -> None:
    """Raise `BadRequest` if the client sent a customer key for a file that needs none."""
    if customer_key is not None:
        raise BadRequest(
            "customer_key_unused",
            "This file is not encrypted with a customer key (SSE-C). Send the request without a "
            "key.",
        )
