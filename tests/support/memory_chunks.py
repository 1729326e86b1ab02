"""The chunk store in memory. It keeps all rules of `dynamo.kernel.storage.disk.chunks.Chunks`."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from twisted.internet.defer import Deferred

from dynamo.errors import MissingChunks, StorageFull
from dynamo.kernel.storage.disk.chunk_notes import ChunkNotes
from dynamo.kernel.storage.disk.chunks import IN_QUARANTINE, ChunkSize, digest_of, verify_digest
from dynamo.runtime.worker_threads import Executor, run_inline
from sim.world.disk_chunks import count_leading_empty


class MemoryChunks:
    """A chunk store in memory, for tests.

    A test may change `stored` to flip bits, and hand it to a restarted node. It may change
    `bytes_max` at any time to fill the disk or to make room.
    """

    def __init__(
        self,
        run: Executor = run_inline,
        *,
        stored: dict[bytes, bytes] | None = None,
        bytes_max: int | None = None,
    ) -> None:
        self.stored = {} if stored is None else stored
        self.aside: dict[bytes, bytes] = {}
        """The chunks that no record claims."""
        self.quarantine: dict[bytes, bytes] = {}
        self.notes: ChunkNotes | None = None
        self.needs_audit = False
        self.is_complete: Callable[[], bool] = lambda: False
        self.was_complete = False
        self.before_compressing: Callable[[], Deferred[None]] | None = None
        self.bytes_max = bytes_max
        self.reserve = 0
        """The bytes above `bytes_max` that conversions may use."""
        self._run = run

    def write(
        self,
        digest: bytes,
        data: bytes,
        *,
        is_verified: bool = False,
        uses_reserve: bool = False,
        defers_sync: bool = False,
    ) -> Deferred[None]:
        return self._run(partial(self._write, digest, data, uses_reserve))

    def sync(self, digests: Iterable[bytes]) -> None:
        """Do nothing, because each write is durable immediately."""

    def flush(self, digests: Iterable[bytes]) -> Deferred[None]:
        return self._run(lambda: None)

    def find_unsynced(self, digests: Iterable[bytes]) -> set[bytes]:
        return set()

    def count_empty(self, first_bytes: Sequence[int]) -> Deferred[int]:
        return self._run(lambda: count_leading_empty(first_bytes, self.stored))

    def next_count(self) -> int | None:
        return None

    def read(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        return self._run(lambda: self._read(digest)[start:stop])

    def list_digests(self, first: int) -> Deferred[list[bytes]]:
        if first == IN_QUARANTINE:
            return self._run(lambda: sorted(self.quarantine))
        return self._run(lambda: sorted(name for name in self.stored if name[0] == first))

    def has(self, digest: bytes) -> bool:
        return digest in self.stored

    def delete(self, digest: bytes) -> None:
        self.stored.pop(digest, None)
        self.quarantine.pop(digest, None)

    def set_aside(self, digest: bytes) -> None:
        for folder in (self.quarantine, self.stored):
            if digest in folder:
                self.aside[digest] = folder.pop(digest)

    def reclaim(self, digest: bytes) -> Deferred[bool]:
        if digest in self.aside:
            self.stored.setdefault(digest, self.aside.pop(digest))
        return self._run(lambda: self.has(digest))

    def has_any(self, digests: Sequence[bytes]) -> Deferred[bool]:
        return self._run(lambda: any(d in self.stored or d in self.aside for d in digests))

    def count(self, first: int) -> Deferred[None]:
        return self._run(lambda: None)

    def free_bytes(self, *, uses_reserve: bool = False) -> int | None:
        if self.bytes_max is None:
            return None
        return max(self.bytes_max + self.reserve * uses_reserve - self.bytes_used(), 0)

    def measure(self, digest: bytes) -> ChunkSize:
        size = len(self.stored.get(digest, b""))
        return ChunkSize(size, size)

    def bytes_used(self) -> int:
        return sum(map(len, self.stored.values()))

    def _write(self, digest: bytes, data: bytes, uses_reserve: bool = False) -> None:
        verify_digest(digest, data)
        if self.stored.get(digest) == data:
            return
        if (free := self.free_bytes(uses_reserve=uses_reserve)) is not None and len(data) > free:
            raise StorageFull
        self.stored[digest] = data
        self.quarantine.pop(digest, None)

    def _read(self, digest: bytes) -> bytes:
        data = self.stored.get(digest, self.quarantine.get(digest))
        if data is None:
            raise MissingChunks((digest,))
        if digest_of(data) != digest:
            self.quarantine[digest] = self.stored.pop(digest, data)
        elif self.quarantine.pop(digest, None) is not None:
            self.stored[digest] = data
        return verify_digest(digest, data)
