"""Compares content with an ETag, for `--skip-unchanged`. Whatever cannot be compared differs.

    64 hex digits      BLAKE3, from a PUT or a copy under `/v1`
    32 hex digits      MD5, from S3
    32 hex digits-N    the MD5 of the MD5s of N parts, or S3's short form of BLAKE3 if N is 1

The size of the parts is guessed. A wrong guess gives another digest, so the file is copied.
"""

import hashlib
import re
from collections.abc import Callable, Iterable
from math import ceil

from blake3 import blake3

from dynamo.client.upload_limits import LARGE_CHUNK_BYTES, MIB
from dynamo.client.upload_source import StreamSource

_BLAKE3_ETAG = re.compile("[0-9a-f]{64}")
_S3_ETAG = re.compile("([0-9a-f]{32})(?:-([1-9][0-9]*))?")
_USUAL_PART_MIB = (16, 8, 5, 15, 32, 64, 128)


def has_etag(
    read: Callable[[], Iterable[bytes]], size: int, etag: str, part_bytes: int | None
) -> bool:
    """Return True if content is shown to have an ETag. `part_bytes` is the first guess."""
    if _BLAKE3_ETAG.fullmatch(etag):
        return _hash_blake3(read()) == etag
    match = _S3_ETAG.fullmatch(etag)
    if match is None:
        return False
    if match[2] is None:
        return _hash_md5(read()).hex() == etag
    part_count = int(match[2])
    if part_count == 1 and _hash_blake3(read()).startswith(match[1]):
        return True
    guesses = _guess_part_sizes(size, part_count, part_bytes)
    return any(_hash_parts(read(), guess) == etag for guess in guesses)


def _guess_part_sizes(size: int, part_count: int, part_bytes: int | None) -> list[int]:
    guesses = [
        ceil((part_bytes or 0) / MIB) * MIB,
        *(mib * MIB for mib in _USUAL_PART_MIB),
        *(ceil(size / part_count / unit) * unit for unit in (MIB, LARGE_CHUNK_BYTES)),
    ]
    distinct_guesses = dict.fromkeys(min(guess, size) for guess in guesses)
    return [guess for guess in distinct_guesses if guess and ceil(size / guess) == part_count]


def _hash_parts(blocks: Iterable[bytes], part_bytes: int) -> str:
    source = StreamSource(blocks)
    digests = []
    while source.peek(1):
        digests.append(_hash_md5(source.take(part_bytes)))
    return f"{_hash_md5(digests).hex()}-{len(digests)}"


def _hash_md5(blocks: Iterable[bytes]) -> bytes:
    digest = hashlib.md5(usedforsecurity=False)
    for block in blocks:
        digest.update(block)
    return digest.digest()


def _hash_blake3(blocks: Iterable[bytes]) -> str:
    digest = blake3()
    for block in blocks:
        digest.update(block)
    return digest.hexdigest()
