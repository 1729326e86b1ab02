"""Encryption of the contents of files.

Each encrypted file has a random *content key*. AES-256 in counter mode (NIST SP 800-38A) encrypts
the content with it, so the content keeps its length, and any range can be decrypted alone. This
mode does not notice changed bytes. The store does, because it names chunks by their digest and
verifies its records.

The content key is stored with the file. It is itself encrypted, under the key of the cluster or
under one that the client keeps (RFC 3394).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap, aes_key_wrap

CONTENT_KEY_BYTES = 32
NONCE_BYTES = 8
NO_NONCE = bytes(NONCE_BYTES)
"""The nonce of a content that is the only one under its key."""

_BLOCK = 16

Crypt = Callable[[bytes], bytes]
"""Encrypts the next bytes of a content, or decrypts them. In counter mode both are the same."""


def wrap_key(content_key: bytes, wrapping_key: bytes) -> bytes:
    """Return a content key as it is stored."""
    return aes_key_wrap(wrapping_key, content_key)


def unwrap_key(wrapped: bytes, wrapping_key: bytes) -> bytes | None:
    """Return a content key, or None if another key was used to wrap it."""
    try:
        return aes_key_unwrap(wrapping_key, wrapped)
    except InvalidUnwrap:
        return None


@lru_cache(maxsize=4)
def cluster_wrapping_key(sealing_key: bytes) -> bytes:
    """Return the key that wraps content keys, made from the cluster's sealing key."""
    derive = HKDF(hashes.SHA256(), CONTENT_KEY_BYTES, salt=None, info=b"dynamo content keys")
    return derive.derive(sealing_key)


def crypt_from(content_key: bytes, nonce: bytes, offset: int = 0) -> Crypt:
    """Return a function that encrypts or decrypts a content from the byte `offset` on."""
    first = int.from_bytes(nonce + bytes(_BLOCK - NONCE_BYTES), "big") + offset // _BLOCK
    mode = modes.CTR(first.to_bytes(_BLOCK, "big"))
    crypt = Cipher(algorithms.AES(content_key), mode).encryptor().update
    if offset % _BLOCK:
        crypt(bytes(offset % _BLOCK))
    return crypt


class PartsDecryptor:
    """Decrypts a content whose parts were encrypted each with a nonce of its own.

    `parts` has the size and the nonce of each part. The first byte to decrypt is at `offset`.
    """

    def __init__(self, content_key: bytes, parts: Iterable[tuple[int, bytes]], offset: int) -> None:
        self._key = content_key
        self._parts = iter(parts)
        self._skip = offset
        self._left = 0
        """Bytes of the present part that were not decrypted yet."""

        self._crypt: Crypt = bytes

    def __call__(self, data: bytes) -> bytes:
        """Return the next bytes, decrypted."""
        pieces, at = [], 0
        while at < len(data):
            while not self._left:
                self._next_part()
            piece = data[at : at + self._left]
            pieces.append(self._crypt(piece))
            self._left -= len(piece)
            at += len(piece)
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def _next_part(self) -> None:
        size, nonce = next(self._parts)
        if self._skip >= size:
            self._skip -= size
            return
        self._left = size - self._skip
        self._crypt = crypt_from(self._key, nonce, self._skip)
        self._skip = 0
