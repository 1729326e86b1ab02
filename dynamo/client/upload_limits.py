"""The sizes that a cluster accepts, and the part sizes that follow from them."""

from math import ceil
from typing import NamedTuple

from .. import api
from ..text.phrases import render_size
from .failure import EXIT_USAGE, Failure
from .node_client import NodeClient

MIB = 1024 * 1024
PART_BYTES_MIN = 5 * MIB
PART_BYTES = 16 * MIB
"""The default part size."""

GROWN_PART_BYTES = 192 * MIB
"""The size to which the parts of a stream grow before their numbers would run out."""

LARGE_PART_BYTES = 32 * MIB
LARGE_CHUNK_BYTES = 4 * MIB
"""A node stores a part of at least `LARGE_PART_BYTES` in chunks of this size instead of 1 MiB."""

SMALL_PARTS_BYTES_MAX = 16 * 1024 * MIB
"""The length of a stream after which its parts are large, so that its chunks do not run out."""


class UploadLimits(NamedTuple):
    """The response of `GET /v1/limits`. The defaults are for a client that may not see it."""

    max_request_bytes: int = 400_000 * MIB
    max_file_bytes: int = 400_000 * MIB
    min_part_bytes: int = PART_BYTES_MIN
    max_parts: int = 1

    @property
    def can_use_parts(self) -> bool:
        return self.max_parts > 1 and self.max_request_bytes >= self.min_part_bytes

    def check_size(self, size: int) -> None:
        """Raise `Failure` if no kind of upload takes so many bytes."""
        limit = self.max_request_bytes
        if self.can_use_parts:
            limit = min(self.max_file_bytes, self.max_parts * self.fit_part_size(limit))
        if size > limit:
            raise Failure(
                f"The file is larger than the {render_size(limit)} that this cluster accepts. "
                "Split it.",
                code="too_large",
            )

    def fit_part_size(self, preferred_bytes: int, file_bytes: int = 0) -> int:
        """Return the nearest part size that the cluster accepts for a file.

        It is whole MiB, because a file has a limited number of chunks of that size. A huge file
        gets whole large chunks.
        """
        needed_bytes = ceil(file_bytes / self.max_parts)
        if needed_bytes > LARGE_PART_BYTES:
            needed_bytes = ceil(needed_bytes / LARGE_CHUNK_BYTES) * LARGE_CHUNK_BYTES
        size = max(preferred_bytes, self.min_part_bytes, needed_bytes)
        return min(ceil(size / MIB) * MIB, self.max_request_bytes // MIB * MIB)

    def fit_stream_part_size(self, preferred_bytes: int, number: int, offset: int) -> int:
        """Return the size of a stream's part, such that the later ones can reach the file limit."""
        grown_bytes = self.fit_part_size(GROWN_PART_BYTES, self.max_file_bytes)
        needed_bytes = self.max_file_bytes - offset - (self.max_parts - number) * grown_bytes
        if offset >= SMALL_PARTS_BYTES_MAX:
            needed_bytes = max(needed_bytes, LARGE_PART_BYTES)
        return self.fit_part_size(max(preferred_bytes, needed_bytes))


def fetch_limits(client: NodeClient) -> UploadLimits:
    limits = client.fetch_or_none(api.uploads.get_limits(), (401, 403))
    if limits is None:
        return UploadLimits()
    return UploadLimits(
        limits.max_request_bytes, limits.max_file_bytes, limits.min_part_bytes, limits.max_parts
    )


def check_part_size(part_bytes: int | None) -> None:
    if part_bytes is not None and part_bytes < PART_BYTES_MIN:
        raise Failure("The part size must be at least 5MiB.", EXIT_USAGE, "bad_parameter")
