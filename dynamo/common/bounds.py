"""Bounds on retry delays and on caches."""

from collections import OrderedDict
from collections.abc import Callable, Iterator, MutableMapping
from math import inf


def backoff(retries: int, initial_s: float, max_s: float = inf) -> float:
    """Return `initial_s`, doubled for each earlier retry, up to `max_s`. Callers add any jitter."""
    return min(initial_s * 2.0 ** min(retries, 64), max_s)


class BoundedMap[K, V](MutableMapping[K, V]):
    """A mapping that evicts its oldest entries while their total weight exceeds `limit`.

    Each entry weighs 1, unless `weigh` is given. Storing a key, or reading it with `touch`, makes
    it the newest entry.
    """

    def __init__(self, limit: int, weigh: Callable[[K, V], int] | None = None) -> None:
        self._limit = limit
        self._weigh = weigh
        self._entries = OrderedDict[K, V]()
        self.weight = 0

    def touch(self, key: K) -> V | None:
        """Return the value, or None, and mark the entry as recently used."""
        if key not in self._entries:
            return None
        self._entries.move_to_end(key)
        return self._entries[key]

    def __getitem__(self, key: K) -> V:
        return self._entries[key]

    def __setitem__(self, key: K, value: V) -> None:
        if key in self._entries:
            del self[key]
        self._entries[key] = value
        self.weight += self._weigh(key, value) if self._weigh else 1
        while self.weight > self._limit:
            del self[next(iter(self._entries))]

    def __delitem__(self, key: K) -> None:
        value = self._entries.pop(key)
        self.weight -= self._weigh(key, value) if self._weigh else 1

    def __iter__(self) -> Iterator[K]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)
