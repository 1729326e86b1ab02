"""Computes the checksums of S3. Unlike `checksums`, the command line can import this module."""

import hashlib
import zlib
from collections.abc import Callable
from typing import Protocol

import attrs
from awscrt import checksums as aws


class Hasher(Protocol):
    def update(self, data: bytes, /) -> None: ...

    def digest(self) -> bytes: ...


@attrs.define(eq=False)
class _Crc:
    """A cyclic redundancy check of `size` bytes."""

    _crc_function: Callable[[bytes, int], int]
    _size: int
    _value: int = 0

    def update(self, data: bytes) -> None:
        self._value = self._crc_function(data, self._value)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._size, "big")


@attrs.define(eq=False)
class _XxHash:
    """Wraps an xxHash and caches the digest, because it can be finalized only once."""

    _hasher: aws.XXHash
    _digest: bytes = b""

    def update(self, data: bytes) -> None:
        self._hasher.update(data)

    def digest(self) -> bytes:
        self._digest = self._digest or self._hasher.finalize()
        return self._digest


_XX_HASHES = {
    "xxhash3": aws.XXHash.new_xxhash3_64,
    "xxhash64": aws.XXHash.new_xxhash64,
    "xxhash128": aws.XXHash.new_xxhash3_128,
}


def new_checksum(algorithm: str) -> Hasher:
    if algorithm == "crc32":
        return _Crc(zlib.crc32, 4)
    if algorithm == "crc32c":
        return _Crc(aws.crc32c, 4)
    if algorithm == "crc64nvme":
        return _Crc(aws.crc64nvme, 8)
    if algorithm in _XX_HASHES:
        return _XxHash(_XX_HASHES[algorithm]())
    return hashlib.new(algorithm, usedforsecurity=False)
