"""The lists of the parts of files that were read lately.

Each part of an encrypted file has a nonce of its own, so each range needs the list. That has up to
10,000 parts, and can only be decoded as a whole. A list is known by its digest, so it never
changes.
"""

from bisect import bisect_left, bisect_right
from itertools import accumulate

from dynamo.common.bounds import BoundedMap
from dynamo.kernel.model.formats.parts import Part

PARTS_MAX = 50_000
"""Parts of all lists together. They take about 10 MB."""


class PartsIndex:
    """The parts of a file, and the bytes with which they begin."""

    def __init__(self, parts: list[Part]) -> None:
        self.parts = parts
        self._starts = [*accumulate((part.size for part in parts[:-1]), initial=0)]

    def parts_between(self, start: int, stop: int) -> tuple[list[Part], int]:
        """Return the parts with the bytes from `start` up to `stop`, and where the first begins."""
        first_index = bisect_right(self._starts, start) - 1
        return self.parts[
            first_index : bisect_left(self._starts, stop, first_index + 1)
        ], self._starts[first_index]


class PartsCache:
    """Lists of parts by the digests of their chunks. The least recently used one goes first."""

    def __init__(self) -> None:
        self._lists = BoundedMap[bytes, PartsIndex](PARTS_MAX, lambda _, index: len(index.parts))

    def get(self, digest: bytes) -> PartsIndex | None:
        """Return a list, if it is known."""
        return self._lists.touch(digest)

    def add(self, digest: bytes, parts: list[Part]) -> PartsIndex:
        """Remember a list, and return it."""
        index = self._lists[digest] = PartsIndex(parts)
        return index
