"""A lock for each file, which exists only while somebody holds it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import attrs
from twisted.internet.defer import DeferredLock

from dynamo.errors import Overloaded

WAITING_MAX = 10_000
"""Requests that may wait for one file."""


@attrs.define(eq=False)
class KeyLocks:
    """The locks of files, by bucket id and key. Waiting coroutines get a lock in order."""

    _locks: dict[tuple[bytes, bytes], DeferredLock] = attrs.field(factory=dict)
    _free: list[tuple[bytes, bytes]] = attrs.field(factory=list)
    """The files whose locks are to be released, while another one is being released."""

    @asynccontextmanager
    async def of(self, place: tuple[bytes, bytes]) -> AsyncIterator[None]:
        """Hold the lock of a file. Raises `Overloaded` if too many wait for it."""
        lock = self._locks.get(place) or self._locks.setdefault(place, DeferredLock())
        if len(lock.waiting) >= WAITING_MAX:
            raise Overloaded("queue of conditional writes to this file")
        await lock.acquire()
        try:
            yield
        finally:
            self._release(place)

    def _release(self, place: tuple[bytes, bytes]) -> None:
        # The next holder runs inside `release`. Without this loop, hundreds of holders that end at
        # once would exhaust the stack.
        self._free.append(place)
        if len(self._free) > 1:
            return
        while self._free:
            lock = self._locks[self._free[0]]
            if not lock.waiting:
                del self._locks[self._free[0]]
            lock.release()
            del self._free[0]

    async def wait_for_all(self) -> None:
        """Return when all who hold a lock now, or wait for one, have released it."""
        for place in list(self._locks):
            async with self.of(place):
                pass
