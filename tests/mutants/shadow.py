"""Code for mutants that need more than a changed line."""

from collections.abc import Callable, Iterator
from typing import Any

from twisted.internet.defer import Deferred, succeed

from dynamo.kernel.storage.disk.engine import Engine, View
from dynamo.kernel.storage.records.commit_effects import CommitEffects


def turned(ranking: tuple[str, ...], viewer: str) -> tuple[str, ...]:
    """Return a ranking rotated by a number that depends on the viewer's name."""
    if not ranking:
        return ranking
    at = sum(viewer.encode()) % len(ranking)
    return ranking[at:] + ranking[:at]


class _Foresight:
    """A transaction that is never stored. Only its own reads see what was written to it."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._written: dict[tuple[str, bytes], bytes | None] = {}
        self.meta_cache: dict[str, Any] = {}

    def get(self, table: str, key: bytes) -> bytes | None:
        if (table, key) in self._written:
            return self._written[table, key]
        return self._view.get(table, key)

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        return self._view.scan(table, start, stop)

    def put(self, table: str, key: bytes, value: bytes) -> None:
        self._written[table, key] = value
        self.meta_cache.clear()

    def delete(self, table: str, key: bytes) -> None:
        self._written[table, key] = None


def foresee(engine: Engine, job: Callable[[Any, CommitEffects], Any], stored: Deferred[Any]) -> Any:
    """Return the result of a job before it is stored. `stored` is the Deferred of its commit."""
    stored.addErrback(lambda _: None)
    return succeed(job(_Foresight(engine.view()), CommitEffects()))
