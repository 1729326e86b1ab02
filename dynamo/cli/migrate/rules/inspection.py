"""Decodes the answer of MinIO's `inspect-data`, which alone reveals what each drive has stored.

The answer is a key followed by a zip archive, encrypted in fragments with AES-GCM. The archive has
each drive's `xl.meta` of each file, which describes its versions. That does not prove that a
version exists: the source must list it, or confirm it through S3.
"""

import struct
import zlib
from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from dynamo.kernel.model.formats.versions import NULL

META_BYTES_MAX = 64 * 1024 * 1024
"""How much of an archived file is kept. The content of small files follows their versions."""

_FRAGMENT_BYTES = 16 * 1024 + 16
_KEY_BYTES = 32
_LOCAL_HEADER = struct.Struct("<4s4xH16xHH")
_DEFLATE = 8
_DESCRIPTOR_BYTES = 16
_META_START = b"XL2 \x01\x00\x03\x00\xc6"
_META_NAME = "/xl.meta"
_FOLDER_SUFFIX = "__XLDIR__"
_DELETE_MARKER_TYPE = 2


class IncompleteResponse(ValueError):
    def __init__(self) -> None:
        super().__init__("is incomplete")


class VersionHint(NamedTuple):
    version_id: str
    date_ms: int
    is_marker: bool


class DriveVersion(NamedTuple):
    """A version as one drive has it."""

    version_id: str
    date_ns: int
    is_marker: bool
    signature: bytes
    """MinIO's digest of the description. Drives that agree have the same."""

    set_size: int
    """How many drives should have it. 0 for a delete marker, and for a format before 2020."""

    metadata: bytes
    """For `read_headers`."""


class _File(msgspec.Struct):
    data_drives: int = msgspec.field(default=0, name="EcM")
    parity_drives: int = msgspec.field(default=0, name="EcN")
    metadata: msgspec.Raw = msgspec.field(default=msgspec.Raw(b"\xc0"), name="MetaUsr")


class _Description(msgspec.Struct):
    file: _File | None = msgspec.field(default=None, name="V2Obj")


class _Header(msgspec.Struct, array_like=True):
    raw_id: bytes
    date_ns: int
    signature: bytes
    kind: int


_header_decoder = msgspec.msgpack.Decoder(_Header)
_description_decoder = msgspec.msgpack.Decoder(_Description)


def decrypt_answer(read: Callable[[int], bytes]) -> Iterator[bytes]:
    """Yield the archive. Raise `ValueError` if the answer is incomplete or has another format."""
    head = read(1 + _KEY_BYTES)
    if head[:1] not in (b"", b"\x01"):
        raise ValueError("has an unknown format")
    if len(head) <= _KEY_BYTES:
        raise IncompleteResponse
    cipher = AESGCM(head[1:])
    tag = cipher.encrypt(bytes(12), b"", None)
    fragment = read(_FRAGMENT_BYTES)
    for number in range(1, 1 << 32):
        next_fragment = read(_FRAGMENT_BYTES)
        nonce = bytes(8) + number.to_bytes(4, "little")
        try:
            yield cipher.decrypt(nonce, fragment, (b"\x00" if next_fragment else b"\x80") + tag)
        except InvalidTag:
            raise IncompleteResponse from None
        if not (fragment := next_fragment):
            return


class ArchiveReader:
    """Reads a zip archive from its start. `zipfile` would hold all its names in memory."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._buffer = b""

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        """Yield the name and the content of each file. Raises `ValueError`."""
        while True:
            magic, method, name_bytes, extra_bytes = _LOCAL_HEADER.unpack(
                self._take(_LOCAL_HEADER.size)
            )
            if magic == b"PK\x01\x02":  # The directory follows the last file.
                return
            name = self._take(name_bytes + extra_bytes)[:name_bytes].decode(errors="replace")
            if magic != b"PK\x03\x04" or not (method == _DEFLATE or name.endswith("/")):
                raise ValueError("has an unknown format")
            if method == _DEFLATE:
                content = self._inflate()
                self._take(_DESCRIPTOR_BYTES)
                yield name, content

    def _fill(self) -> None:
        if (piece := next(self._pieces, None)) is None:
            raise IncompleteResponse
        self._buffer += piece

    def _take(self, size: int) -> bytes:
        while len(self._buffer) < size:
            self._fill()
        data, self._buffer = self._buffer[:size], self._buffer[size:]
        return data

    def _inflate(self) -> bytes:
        inflater = zlib.decompressobj(-zlib.MAX_WBITS)
        content = bytearray()
        while not inflater.eof:
            if not self._buffer:
                self._fill()
            try:
                content += inflater.decompress(self._buffer)[: META_BYTES_MAX - len(content)]
            except zlib.error:
                raise ValueError("has an unknown format") from None
            self._buffer = inflater.unused_data
        return bytes(content)


def key_of(path: str, bucket_folders: tuple[str, ...]) -> str:
    """Return the key whose `xl.meta` has this path, or "". Each folder ends with a slash."""
    folder = max(filter(path.startswith, bucket_folders), key=len, default="")
    if not folder or not path.endswith(_META_NAME):
        return ""
    key = path[len(folder) : -len(_META_NAME)]
    return key.removesuffix(_FOLDER_SUFFIX) + "/" if key.endswith(_FOLDER_SUFFIX) else key


def read_versions(meta: bytes) -> list[DriveVersion]:
    """Return the versions in an `xl.meta`. Raise `ValueError` for a format before 2021."""
    if not meta.startswith(_META_START):
        raise ValueError("has an unknown format")
    start = len(_META_START) + 4
    body = meta[start : start + int.from_bytes(meta[start - 4 : start])]
    try:
        # Two format numbers and a count precede a header and a description for each version.
        count = body[2] if body[2] < 0x80 else int.from_bytes(body[3 : 3 + _count_bytes(body[2])])
        array_start = b"\xdd" + (3 + 2 * count).to_bytes(4)
        fields = msgspec.msgpack.decode(array_start + body)
        return list(map(_read_version, fields[3::2], fields[4::2], strict=False))
    except msgspec.MsgspecError, LookupError, TypeError, OverflowError, AssertionError:
        raise ValueError("has an unknown format") from None


def _read_version(raw_header: bytes, raw_description: bytes) -> DriveVersion:
    header = _header_decoder.decode(raw_header)
    file = _description_decoder.decode(raw_description).file or _File()
    text = header.raw_id.hex()
    version_id = f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"
    return DriveVersion(
        version_id if any(header.raw_id) else NULL,
        header.date_ns,
        header.kind == _DELETE_MARKER_TYPE,
        header.signature,
        file.data_drives + file.parity_drives,
        bytes(file.metadata),
    )


def read_headers(metadata: bytes) -> dict[str, str]:
    """Return a version's headers, tags and locks by lower-case name. Raises `ValueError`."""
    try:
        headers = msgspec.msgpack.decode(metadata, type=dict[str, str] | None) or {}
    except msgspec.MsgspecError:
        raise ValueError("has an unknown format") from None
    # An update adds a lock in lower case, beside the spelling with which it was replicated.
    return {name.lower(): headers[name] for name in sorted(headers)}


def _count_bytes(type_byte: int) -> int:
    """Return the length of a MessagePack integer that begins with this byte."""
    return 1 << (type_byte & 3)
