"""Envelope encryption for stored credentials.

A shared random sealing key encrypts them with ChaCha20-Poly1305 (RFC 8439). The cluster secret, if
any, wraps the sealing key, so a secret rotation only needs to rewrap that key.
"""

from collections.abc import Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

SEALING_KEY_BYTES = 32
NONCE_BYTES = 12
_PLAINTEXT = b"\x00"
_WRAPPED = b"\x01"
"""First byte of a stored sealing key: plaintext, or wrapped under the cluster secret."""


def seal(sealing_key: bytes, key_id: str, secret: str, nonce: bytes) -> bytes:
    """Encrypt a secret, bound to `key_id`. `nonce` must be `NONCE_BYTES` of secure randomness."""
    return nonce + ChaCha20Poly1305(sealing_key).encrypt(nonce, secret.encode(), key_id.encode())


def unseal(sealing_key: bytes, key_id: str, sealed: bytes) -> str | None:
    """Decrypt a secret. Return None if the sealing key or `key_id` does not match."""
    nonce = sealed[:NONCE_BYTES]
    ciphertext = sealed[NONCE_BYTES:]
    try:
        return ChaCha20Poly1305(sealing_key).decrypt(nonce, ciphertext, key_id.encode()).decode()
    except InvalidTag, ValueError:
        return None


def wrap(sealing_key: bytes, cluster_secret: str | None, nonce: bytes) -> bytes:
    """Encode a sealing key for storage, encrypted if there is a cluster secret."""
    if cluster_secret is None:
        return _PLAINTEXT + sealing_key
    ciphertext = ChaCha20Poly1305(_wrapping_key(cluster_secret)).encrypt(nonce, sealing_key, None)
    return _WRAPPED + nonce + ciphertext


def unwrap(
    stored_key: bytes, cluster_secrets: Sequence[str | None]
) -> tuple[bytes, str | None] | None:
    """Return the sealing key and the secret that wrapped it (if any), or None if none matches."""
    if stored_key[:1] == _PLAINTEXT and len(stored_key) == 1 + SEALING_KEY_BYTES:
        return stored_key[1:], None
    nonce = stored_key[1 : 1 + NONCE_BYTES]
    ciphertext = stored_key[1 + NONCE_BYTES :]
    for secret in filter(None, cluster_secrets):
        try:
            return ChaCha20Poly1305(_wrapping_key(secret)).decrypt(nonce, ciphertext, None), secret
        except InvalidTag, ValueError:
            continue
    return None


def _wrapping_key(cluster_secret: str) -> bytes:
    kdf = HKDF(hashes.SHA256(), SEALING_KEY_BYTES, salt=None, info=b"dynamo sealing key")
    return kdf.derive(cluster_secret.encode())
