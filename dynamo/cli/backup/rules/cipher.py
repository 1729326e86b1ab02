"""The backup header, and the encryption of all other backup files.

A random master key encrypts them with AES-256-GCM. The header stores it, wrapped with a key derived
from the passphrase by scrypt (RFC 7914). Blob names are keyed hashes, so they do not reveal whether
the backup contains a known file.
"""

import hashlib
import unicodedata
from collections.abc import Callable
from typing import Annotated

import msgspec
from blake3 import blake3
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec.structs import replace

FIRST_FORMAT = 1
SEGMENTED_FORMAT = 2
"""The format of a backup with revocation segments, which a reader of format 1 would prune."""

FORMAT = SEGMENTED_FORMAT
"""The newest on-disk format version. Add one for changes that its readers would misread. All
earlier formats stay readable."""

SCRYPT_COST = 17
"""log2 of scrypt's N for new backups. This uses 128 MiB, the OWASP minimum."""

KEY_BYTES = 32
NONCE_BYTES = 12
TAG_BYTES = 16
SEAL_BYTES = NONCE_BYTES + TAG_BYTES
"""Encryption overhead per file."""

RandomBytes = Callable[[int], bytes]


class _FormatVersionJson(msgspec.Struct):
    format: int


class BackupHeader(msgspec.Struct, frozen=True):
    """The backup's JSON header, its only unencrypted file."""

    format: int
    cost: Annotated[int, msgspec.Meta(ge=1, le=20)]
    salt: bytes
    key: bytes
    checksum: str = ""
    """Distinguishes a damaged header from a wrong passphrase."""


class NewerFormat(Exception):
    """The backup's format is newer than this release supports."""


class BackupCipher:
    """Encrypts and names the files of one backup."""

    def __init__(self, master_key: bytes, random_bytes: RandomBytes) -> None:
        self._aes = AESGCM(blake3(master_key, derive_key_context="dynamo-backup-files").digest())
        self._naming_key = blake3(master_key, derive_key_context="dynamo-backup-names").digest()
        self._random_bytes = random_bytes

    def name(self, digest: bytes) -> str:
        """Return the name of the file for the blob with this digest."""
        return blake3(digest, key=self._naming_key).hexdigest()

    def seal(self, data: bytes, label: str) -> bytes:
        """Encrypt data, authenticating `label` as associated data."""
        return _seal(self._aes, data, label, self._random_bytes)

    def open(self, ciphertext: bytes, label: str) -> bytes | None:
        """Decrypt data, or return None if authentication fails."""
        return _open(self._aes, ciphertext, label)


def make_header(passphrase: str, random_bytes: RandomBytes) -> tuple[bytes, BackupCipher]:
    """Return the header of a new backup, and its keys."""
    master_key = random_bytes(KEY_BYTES)
    salt = random_bytes(16)
    key = _seal(_derive_cipher(passphrase, salt, SCRYPT_COST), master_key, "key", random_bytes)
    header = BackupHeader(FIRST_FORMAT, SCRYPT_COST, salt, key)
    return encode_header(header), BackupCipher(master_key, random_bytes)


def encode_header(header: BackupHeader) -> bytes:
    text = msgspec.json.encode(replace(header, checksum=_checksum(header)))
    return msgspec.json.format(text) + b"\n"


def read_header(data: bytes) -> BackupHeader | None:
    """Return the header in a file, or None if it is damaged. Raises `NewerFormat`."""
    try:
        if (version := msgspec.json.decode(data, type=_FormatVersionJson).format) > FORMAT:
            raise NewerFormat(version)
        header = msgspec.json.decode(data, type=BackupHeader)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None
    return header if header.checksum == _checksum(header) else None


def unlock(header: BackupHeader, passphrase: str, random_bytes: RandomBytes) -> BackupCipher | None:
    """Return the keys of a backup, or None if the passphrase is wrong."""
    master_key = _open(_derive_cipher(passphrase, header.salt, header.cost), header.key, "key")
    return None if master_key is None else BackupCipher(master_key, random_bytes)


def _checksum(header: BackupHeader) -> str:
    return blake3(bytes([header.cost]) + header.salt + header.key).hexdigest(8)


def _derive_cipher(passphrase: str, salt: bytes, cost: int) -> AESGCM:
    # Operating systems differ in Unicode normalization.
    text = unicodedata.normalize("NFC", passphrase).encode("utf-8", "surrogateescape")
    key = hashlib.scrypt(text, salt=salt, n=1 << cost, r=8, p=1, maxmem=2**31 - 1, dklen=KEY_BYTES)
    return AESGCM(key)


def _seal(aes: AESGCM, data: bytes, label: str, random_bytes: RandomBytes) -> bytes:
    nonce = random_bytes(NONCE_BYTES)
    return nonce + aes.encrypt(nonce, data, label.encode())


def _open(aes: AESGCM, ciphertext: bytes, label: str) -> bytes | None:
    try:
        return aes.decrypt(ciphertext[:NONCE_BYTES], ciphertext[NONCE_BYTES:], label.encode())
    except InvalidTag, ValueError:
        return None
