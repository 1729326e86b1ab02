"""Encrypts file contents with AES-256-CTR (NIST SP 800-38A) and a random per-file key.

CTR preserves length and supports range reads. It does not detect modification; chunk digests and
record checksums do. The content key is stored with the file, wrapped (RFC 3394) under the cluster's
key or a customer key.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap, aes_key_wrap

CONTENT_KEY_BYTES = 32
NONCE_BYTES = 8
NO_NONCE = bytes(NONCE_BYTES)
"""The nonce for single-part files, whose key is used only once."""

_BLOCK = 16

Crypt = Callable[[bytes], bytes]
"""Encrypts or decrypts the next bytes of a stream. In CTR mode these are the same operation."""


def wrap_key(content_key: bytes, wrapping_key: bytes) -> bytes:
    return aes_key_wrap(wrapping_key, content_key)


def unwrap_key(wrapped: bytes, wrapping_key: bytes) -> bytes | None:
    """Return a content key, or None if another key was used to wrap it."""
    try:
        return aes_key_unwrap(wrapping_key, wrapped)
    except InvalidUnwrap:
        return None


@lru_cache(maxsize=4)
def cluster_wrapping_key(sealing_key: bytes) -> bytes:
    """Derive the key that wraps content keys from the cluster's sealing key."""
    kdf = HKDF(hashes.SHA256(), CONTENT_KEY_BYTES, salt=None, info=b"dynamo content keys")
    return kdf.derive(sealing_key)


def make_stream_cipher(content_key: bytes, nonce: bytes, offset: int = 0) -> Crypt:
    """Return a stream cipher positioned at byte `offset`."""
    counter = int.from_bytes(nonce + bytes(_BLOCK - NONCE_BYTES), "big") + offset // _BLOCK
    mode = modes.CTR(counter.to_bytes(_BLOCK, "big"))
    crypt = Cipher(algorithms.AES(content_key), mode).encryptor().update
    if offset % _BLOCK:
        crypt(bytes(offset % _BLOCK))
    return crypt


class PartsDecryptor:
    """Decrypts a multipart object from byte `offset`. `parts` has each part's size and nonce."""

    def __init__(self, content_key: bytes, parts: Iterable[tuple[int, bytes]], offset: int) -> None:
        self._key = content_key
        self._parts = iter(parts)
        self._skip_bytes = offset
        self._remaining_bytes = 0
        """Bytes remaining in the current part."""

        self._crypt: Crypt = bytes

    def __call__(self, data: bytes) -> bytes:
        pieces = []
        offset = 0
        while offset < len(data):
            while not self._remaining_bytes:
                self._next_part()
            piece = data[offset : offset + self._remaining_bytes]
            pieces.append(self._crypt(piece))
            self._remaining_bytes -= len(piece)
            offset += len(piece)
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def _next_part(self) -> None:
        size, nonce = next(self._parts)
        if self._skip_bytes >= size:
            self._skip_bytes -= size
            return
        self._remaining_bytes = size - self._skip_bytes
        self._crypt = make_stream_cipher(self._key, nonce, self._skip_bytes)
        self._skip_bytes = 0
