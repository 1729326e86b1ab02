"""The chunk files of a simulated machine, and the chunk store that a node has on them.

The files behave as on a real file system (Pillai et al., "All file systems are not created equal",
2014):

- The bytes of a file are synced before the file gets its name.
- A new or deleted name is durable after the next sync of its directory. The kernel may also write
  it back earlier by itself.
- A power cut keeps a random part of the changes that are not durable. For each name it keeps the
  first ones.
- A power cut may leave temporary files, complete or torn.
"""

from __future__ import annotations

import random
from collections import Counter, deque
from collections.abc import Callable, Generator, Mapping
from functools import partial
from itertools import count
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, MissingChunks, StorageFault, StorageFull
from dynamo.kernel.storage.disk.chunks import ChunkSize, verify
from dynamo.kernel.storage.disk.disk import CHUNK_THREADS
from dynamo.sim.world.disk_timing import Process

WRITEBACK_S = 30.0
"""Seconds after which the kernel has written back a change of a directory by itself."""

TEMP_ODDS = 0.5
"""Probability that a temporary file remains after a power cut."""

Call = Generator[float, None, Any]
"""A blocking call in a simulated thread. It yields the length of each of its waits in seconds."""


@attrs.define
class ChunkChange:
    """A change of a directory: a name got new bytes, or was deleted."""

    number: int
    """The position among all changes of the drive."""

    when: float
    digest: bytes
    data: bytes | None
    """The new bytes, or None if the name was deleted."""


class ChunkFiles:
    """The chunk files of a drive. There is one directory for each first byte of a digest."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        self.live: dict[bytes, bytes] = {}
        """The chunks that a process sees."""
        self.durable: dict[bytes, bytes] = {}
        """The chunks that a power cut would leave if all unsynced changes were lost."""
        self.unsynced: dict[int, list[ChunkChange]] = {}
        """The changes that are not durable yet, in order, by directory."""
        self.temps: dict[str, bool] = {}
        """The temporary files by name. The value is True if all bytes are written."""
        self.placed: dict[bytes, float] = {}
        """Time when each chunk was last written."""
        self.flipped: set[bytes] = set()
        """The chunks that were corrupted since they were last written."""
        self.bytes_used = 0
        self._seconds = seconds
        self.changes = 0
        """Number of changes so far."""
        self._written_back = 0.0

    def set(self, digest: bytes, data: bytes | None) -> None:
        """Give these bytes to the name, or delete the name if `data` is None."""
        now = self._seconds()
        if now - self._written_back > WRITEBACK_S:
            self._write_back(now)
        old = self.live.pop(digest, b"")
        if data is not None:
            self.live[digest] = data
            self.placed[digest] = now
            self.flipped.discard(digest)
        self.bytes_used += len(data or b"") - len(old)
        self.changes += 1
        change = ChunkChange(self.changes, now, digest, data)
        self.unsynced.setdefault(digest[0], []).append(change)

    def sync(self, shelf: int, number: int) -> None:
        """Make the changes of one directory durable, up to the one with this number."""
        changes = self.unsynced.pop(shelf, [])
        left = [change for change in changes if change.number > number]
        if left:
            self.unsynced[shelf] = left
        for change in changes[: len(changes) - len(left)]:
            _apply(self.durable, change)

    def crash(self, rng: random.Random, counts: Counter[str]) -> None:
        """Cut the power. Decide at random how many unsynced changes of each name survive."""
        self._write_back(self._seconds())
        for shelf in sorted(self.unsynced):
            by_name: dict[bytes, list[ChunkChange]] = {}
            for change in self.unsynced[shelf]:
                by_name.setdefault(change.digest, []).append(change)
            for changes in by_name.values():
                kept = rng.randint(0, len(changes))
                for place, change in enumerate(changes):
                    kind = "chunk" if change.data is not None else "delete"
                    counts[f"{kind}_{'kept' if place < kept else 'lost'}"] += 1
                    if place < kept:
                        _apply(self.durable, change)
        for name, whole in sorted(self.temps.items()):
            if rng.random() >= TEMP_ODDS:
                del self.temps[name]
            elif not whole:
                counts["torn"] += 1
        self.replace(self.durable)

    def replace(self, stored: Mapping[bytes, bytes]) -> None:
        """Replace all chunks by these, durably."""
        stored = dict(stored)
        for place in (self.durable, self.live):
            place.clear()
            place.update(stored)
        self.unsynced.clear()
        self.placed = dict.fromkeys(stored, self._seconds())
        self.bytes_used = sum(map(len, stored.values()))

    def rot(self, digest: bytes, data: bytes) -> None:
        """Corrupt a chunk on the disk, without a change that the file system knows of."""
        old = self.live[digest]
        self.live[digest] = data
        self.flipped.add(digest)
        self.bytes_used += len(data) - len(old)
        if self.durable.get(digest) == old:
            self.durable[digest] = data
        # Otherwise the next sync would write the intact bytes again.
        for change in self.unsynced.get(digest[0], []):
            if change.digest == digest and change.data == old:
                change.data = data

    def _write_back(self, now: float) -> None:
        self._written_back = now
        for shelf, changes in list(self.unsynced.items()):
            old = [change.number for change in changes if now - change.when > WRITEBACK_S]
            if old:
                self.sync(shelf, old[-1])


class SimChunks:
    """The `Chunks` of a node, with a pool of simulated threads.

    `room` returns how many more bytes fit, or None if the drive is unlimited. It returns a
    negative number if the drive is full.
    """

    is_doubted = False
    """A simulated drive only loses its store and its chunks together."""

    before_compressing: Callable[[], Deferred[None]] | None = None
    """A simulated drive keeps each chunk as it is."""

    def __init__(
        self, shelves: ChunkFiles, process: Process, room: Callable[[bool], int | None]
    ) -> None:
        self._shelves = shelves
        self._process = process
        self._room = room
        self._free = CHUNK_THREADS
        self._open = 0
        self._calls: deque[tuple[Deferred[Any], Call]] = deque()
        self._temps = count()
        # For each directory, `_named` counts the new names and `_synced` those that are durable. An
        # earlier process may have died before it synced, so `_named` begins at 1 (`FileChunks`).
        self._named = dict.fromkeys(range(256), 1)
        self._synced = dict.fromkeys(range(256), 0)
        self._new: dict[bytes, int] = {}
        """The chunks whose names are not synced yet."""
        for shelf in sorted({digest[0] for digest in shelves.live}):  # As `FileChunks` does.
            shelves.sync(shelf, shelves.changes)
        self._stopped: Deferred[None] | None = None
        shelves.temps.clear()

    def write(
        self, digest: bytes, data: bytes, *, is_verified: bool = False, uses_reserve: bool = False
    ) -> Deferred[None]:
        return self._give(self._write(digest, data, uses_reserve))

    def free_bytes(self, *, uses_reserve: bool = False) -> int | None:
        room = self._room(uses_reserve)
        return None if room is None else max(room, 0)

    def measure(self, digest: bytes) -> ChunkSize:
        size = len(self._shelves.live.get(digest, b""))
        return ChunkSize(size, size)

    def read(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        return self._give(self._read(digest, start, stop))

    def names(self, first: int) -> Deferred[list[bytes]]:
        return self._give(self._names(first))

    def has(self, digest: bytes) -> bool:
        self._check_alive()
        return digest in self._shelves.live and digest not in self._new

    def delete(self, digest: bytes) -> None:
        self._check_alive()
        if digest in self._shelves.live:
            self._shelves.set(digest, None)

    def set_aside(self, digest: bytes) -> None:
        self.delete(digest)

    def count(self, first: int) -> Deferred[list[bytes]]:
        return self.names(first)

    def bytes_used(self) -> int:
        return self._shelves.bytes_used

    def stop(self) -> Deferred[None]:
        """Accept no more calls. The Deferred fires when all earlier calls have ended."""
        if self._stopped is None:
            self._stopped = Deferred()
            self._look_for_the_end()
        return self._stopped

    # The work of the threads.

    def _write(self, digest: bytes, data: bytes, uses_reserve: bool) -> Call:
        verify(digest, data)
        if self._shelves.live.get(digest) != data:
            self._check_room(len(data), uses_reserve)
            yield from self._place(digest, data, uses_reserve)
        yield from self._sync(digest[0])

    def _place(self, digest: bytes, data: bytes, uses_reserve: bool) -> Call:
        """Store the bytes under their name, all or none."""
        temp, temps = f"{digest.hex()}.{next(self._temps)}", self._shelves.temps
        temps[temp] = False
        yield self._process.pace.draw()
        try:
            self._check_room(len(data), uses_reserve)
        except StorageFull:
            del temps[temp]
            raise
        temps[temp] = True
        yield self._process.pace.wake()
        del temps[temp]
        self._shelves.set(digest, data)
        self._named[digest[0]] += 1
        self._new[digest] = self._named[digest[0]]

    def _sync(self, shelf: int) -> Call:
        """Sync a directory, if it got a name that is not durable yet."""
        wanted = self._named[shelf]
        if self._synced[shelf] < wanted:
            last = self._shelves.changes
            yield self._process.pace.draw()
            self._shelves.sync(shelf, last)
            self._synced[shelf] = max(self._synced[shelf], wanted)
            self._new = {d: n for d, n in self._new.items() if n > self._synced[d[0]]}

    def _read(self, digest: bytes, start: int, stop: int | None) -> Call:
        yield self._process.pace.draw()
        data = self._shelves.live.get(digest)
        if data is None:
            raise MissingChunks((digest,))
        try:
            return verify(digest, data)[start:stop]
        except Corrupt:
            # `FileChunks` also takes a corrupt chunk away.
            self.delete(digest)
            raise

    def _names(self, first: int) -> Call:
        yield self._process.pace.draw()
        return sorted(digest for digest in self._shelves.live if digest[0] == first)

    def _check_room(self, size: int, uses_reserve: bool) -> None:
        room = self._room(uses_reserve)
        if room is not None and room < size:
            raise StorageFull

    def _check_alive(self) -> None:
        if self._process.dead:
            raise StorageFault("The process that uses this disk is dead.")

    # The threads themselves.

    def _give(self, call: Call) -> Deferred[Any]:
        if self._process.dead or self._stopped is not None:
            return self._process.never()
        answer: Deferred[Any] = Deferred()
        self._open += 1
        self._calls.append((answer, call))
        self._begin()
        return answer

    def _begin(self) -> None:
        while self._free and self._calls:
            self._free -= 1
            self._process.later(
                self._process.pace.wake(), partial(self._go_on, *self._calls.popleft())
            )

    def _go_on(self, answer: Deferred[Any], call: Call) -> None:
        result: Any
        try:
            self._process.later(next(call), partial(self._go_on, answer, call))
            return
        except StopIteration as end:
            result = end.value
        except Exception:
            result = Failure()
        self._free += 1
        self._begin()
        self._process.later(self._process.pace.wake(), partial(self._answer, answer, result))

    def _answer(self, answer: Deferred[Any], result: Any) -> None:
        answer.callback(result)  # A `Failure` goes to the errbacks.
        self._open -= 1
        self._look_for_the_end()

    def _look_for_the_end(self) -> None:
        if self._stopped is not None and not self._open and not self._stopped.called:
            self._stopped.callback(None)


def _apply(stored: dict[bytes, bytes], change: ChunkChange) -> None:
    if change.data is None:
        stored.pop(change.digest, None)
    else:
        stored[change.digest] = change.data
