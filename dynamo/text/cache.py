"""A cache for what is made of texts that clients choose.

`functools.lru_cache` limits the number of results. But clients store policies and rules, and each
of them may be long. So this cache limits the length of all texts together.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from dynamo.bounds import BoundedMap

CHARS_MAX = 4_000_000
"""Length of all texts in one cache. What is made of them may take ten times as much memory."""

ENTRY_CHARS = 200
"""Each entry counts as if its texts were longer by this."""

T = TypeVar("T")


class TextCache(Generic[T]):
    """The function `make`, which returns the same result again for the latest texts."""

    def __init__(self, make: Callable[..., T]) -> None:
        self._make = make
        self.results = BoundedMap[tuple[str, ...], T](CHARS_MAX, lambda texts, _: _length(texts))

    def __call__(self, *texts: str) -> T:
        """Return what `make` returns for these texts."""
        found = self.results.get(texts)
        if found is None:
            found = self.results[texts] = self._make(*texts)
        return found


def _length(texts: tuple[str, ...]) -> int:
    return ENTRY_CHARS + sum(map(len, texts))
