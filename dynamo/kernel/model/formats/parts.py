"""The part list of a completed multipart upload.

It is stored in an extra chunk after the content, so that clients can fetch parts by number.
"""

from collections.abc import Sequence

import msgspec

PARTS_META = "::parts"
"""The metadata entry with the number of parts and the encoded size of the part list."""


class Part(msgspec.Struct, frozen=True, array_like=True):
    number: int
    """The client's part number. Numbers may have gaps."""

    size: int
    checksum: bytes = b""
    """The part's checksum, in the same algorithm as the whole file's."""

    nonce: bytes = b""
    """The nonce with which this part was encrypted, if the file is encrypted."""


def encode_parts(parts: Sequence[Part]) -> tuple[bytes, str]:
    """Encode a multipart part list. Return its bytes and the `PARTS_META` metadata value."""
    data = msgspec.msgpack.encode(parts)
    return data, f"{len(parts)} {len(data)}"


def decode_parts(data: bytes) -> list[Part]:
    return msgspec.msgpack.decode(data, type=list[Part])


def parts_count(meta: str) -> int:
    """Return the number of parts. `meta` is the value of `PARTS_META`."""
    return int(meta.partition(" ")[0])


def part_list_bytes(meta: str) -> int:
    """Return the length of the stored list in bytes. `meta` is the value of `PARTS_META`."""
    return int(meta.partition(" ")[2])


def unquoted_s3_etag(etag: str) -> str:
    """Return an ETag as S3 clients expect it, without quotes.

    A file that was stored through `/v1` has no MD5. Its ETag ends in a hyphen and a number, so that
    clients do not compare it with the content.
    """
    return etag if len(etag) == 32 or "-" in etag else f"{etag[:32]}-1"
