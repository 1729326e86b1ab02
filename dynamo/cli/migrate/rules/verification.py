"""Checks content against the source's ETag and checksum while it is copied."""

import re
from base64 import b64encode
from collections.abc import Sequence
from copy import copy
from typing import Any, NamedTuple

import attrs

from dynamo.features.migration.rules.entries import ENCRYPTION_HEADER, Headers, normalize_etag
from dynamo.features.s3.checksum_algorithms import new_checksum
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX
from dynamo.kernel.model.formats.parts import Part

_ALGORITHMS = ("crc32", "crc32c", "crc64nvme", "sha1", "sha256")
_MD5_ETAG = re.compile(r"([0-9a-f]{32})(?:-([1-9][0-9]{0,4}))?")
_PLACEHOLDER_MD5 = "0" * 32
"""MinIO reports this for a file whose ETag it does not know."""


class ContentMismatch(Exception):
    """The bytes are not those that the source describes."""


class Verdict(NamedTuple):
    is_proven: bool
    """False if only the size could be checked."""

    parts: tuple[Part, ...]
    meta: dict[str, str]
    """The source's checksum, if the content has it."""


def count_parts(etag: str) -> int:
    """Return the number of parts that an ETag shows, or 0."""
    match = _MD5_ETAG.fullmatch(etag)
    return int(match[2] or 0) if match else 0


@attrs.define(eq=False)
class ContentVerifier:
    """Takes the bytes of one version in order."""

    _size: int
    _part_sizes: Sequence[int]
    """Empty if the version has no parts, or if the source does not reveal them."""

    _md5: str
    """The digest in the ETag, or "" if the content cannot be compared with it."""

    _algorithm: str
    _checksum: str
    _hashers: dict[str, Any]
    """The running digests: "md5" and "part" of the current part, and "whole"."""

    _received_bytes: int = 0
    _part_end: int = 0
    _part_digests: list[dict[str, bytes]] = attrs.field(factory=list)

    @classmethod
    def from_headers(
        cls, headers: Headers, size: int, part_sizes: Sequence[int]
    ) -> ContentVerifier:
        etag = normalize_etag(headers.get("etag", "")).lower()
        match = _MD5_ETAG.fullmatch(etag)
        has_md5 = not headers.get(ENCRYPTION_HEADER, "").startswith("aws:") and count_parts(
            etag
        ) == len(part_sizes)
        md5 = match[1] if match and has_md5 and match[1] != _PLACEHOLDER_MD5 else ""
        checksums = ((name, headers.get(f"x-amz-checksum-{name}")) for name in _ALGORITHMS)
        algorithm, checksum = next(((n, value) for n, value in checksums if value), ("", ""))
        hashers = {"whole": new_checksum(algorithm)} if algorithm else {}
        verifier = cls(size, part_sizes, md5, algorithm, checksum, hashers)
        verifier._begin_part()
        return verifier

    def fork(self) -> ContentVerifier:
        """Return an independent copy, from which a failed transfer can be repeated."""
        hashers = {n: h.copy() if hasattr(h, "copy") else copy(h) for n, h in self._hashers.items()}
        return attrs.evolve(self, hashers=hashers, part_digests=list(self._part_digests))

    def update(self, data: bytes) -> None:
        if self._received_bytes + len(data) > self._size:
            raise ContentMismatch("The source sent more bytes than it lists.")
        rest = memoryview(data)
        while rest:
            while self._received_bytes == self._part_end:
                self._end_part()
            piece = rest[: self._part_end - self._received_bytes]
            for hasher in self._hashers.values():
                hasher.update(piece)
            self._received_bytes += len(piece)
            rest = rest[len(piece) :]

    def conclude(self) -> Verdict:
        """Judge the whole content. Raises `ContentMismatch`."""
        if self._received_bytes != self._size:
            raise ContentMismatch("The source sent fewer bytes than it lists.")
        while len(self._part_digests) < max(len(self._part_sizes), 1):
            self._end_part()
        if self._md5 and self._combine("md5", "md5").hex() != self._md5:
            raise ContentMismatch("Its content does not match its ETag.")
        checksum = self._confirm_checksum()
        can_compare = self._checksum and (self._part_sizes or "-" not in self._checksum)
        # Some stores report wrong checksums. One decides only if nothing else can.
        if can_compare and not (checksum or self._md5):
            raise ContentMismatch("Its content does not match its checksum.")
        parts = tuple(
            Part(number, size, self._part_digests[number - 1]["part"] if checksum else b"")
            for number, size in enumerate(self._part_sizes, 1)
        )
        meta = {CHECKSUM_META_PREFIX + self._algorithm: checksum} if checksum else {}
        return Verdict(bool(self._md5 or checksum), parts, meta)

    def _confirm_checksum(self) -> str:
        """Return the source's checksum in its usual form if the content has it, or else ""."""
        if not self._algorithm:
            return ""
        claimed = self._checksum.partition("-")[0]
        if (
            self._part_sizes
            and b64encode(self._combine("part", self._algorithm)).decode() == claimed
        ):
            return f"{claimed}-{len(self._part_sizes)}"
        return claimed if b64encode(self._hashers["whole"].digest()).decode() == claimed else ""

    def _combine(self, name: str, algorithm: str) -> bytes:
        """Return the digest of the parts' digests, or without parts that of the content."""
        digests = [part[name] for part in self._part_digests]
        if not self._part_sizes:
            return digests[0]
        hasher = new_checksum(algorithm)
        hasher.update(b"".join(digests))
        return hasher.digest()

    def _begin_part(self) -> None:
        index = len(self._part_digests)
        sizes = self._part_sizes or [self._size]
        self._part_end += sizes[index] if index < len(sizes) else 0
        if self._md5:
            self._hashers["md5"] = new_checksum("md5")
        if self._algorithm and self._part_sizes:
            self._hashers["part"] = new_checksum(self._algorithm)

    def _end_part(self) -> None:
        self._part_digests.append({n: h.digest() for n, h in self._hashers.items() if n != "whole"})
        self._begin_part()
