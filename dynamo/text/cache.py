"""A cache for the results of parsing client-supplied text, such as policies.

Unlike `functools.lru_cache`, it bounds the total input length rather than the number of entries.
"""

from collections.abc import Callable

from ..common.bounds import BoundedMap

CHARS_MAX = 4_000_000
"""The total input length per cache. The parsed results may need ten times as much memory."""

ENTRY_CHARS = 200
"""The fixed overhead charged per entry."""


class ParseCache[T]:
    """Memoizes the function `parse` for recent inputs."""

    def __init__(self, parse: Callable[..., T]) -> None:
        self._parse = parse
        self.results = BoundedMap[tuple[str, ...], T](
            CHARS_MAX, lambda texts, _: ENTRY_CHARS + sum(map(len, texts))
        )

    def __call__(self, *texts: str) -> T:
        parsed = self.results.get(texts)
        if parsed is None:
            parsed = self.results[texts] = self._parse(*texts)
        return parsed
