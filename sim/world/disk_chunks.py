"""A crash model of chunk files, and the simulated chunk store on top of it.

The model follows Pillai et al., "All file systems are not created equal" (2014):

- A rename or unlink is durable after its directory is synced, or after kernel writeback.
- A power cut keeps a random prefix of the unsynced changes to each name.
- A power cut tears files whose data was not synced, and may leave temporary files.
"""

import random
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from dynamo.errors import MissingChunks, StorageFault, StorageFull
from dynamo.kernel.storage.disk.chunk_notes import ChunkNotes
from dynamo.kernel.storage.disk.chunks import IN_QUARANTINE, ChunkSize, digest_of, verify_digest
from dynamo.kernel.storage.disk.disk import CHUNK_THREADS
from dynamo.kernel.storage.disk.staging import StagedChunk, StagingArea
from sim.world.disk_timing import DiskThreadScheduler

WRITEBACK_S = 30.0
"""The delay after which the kernel has written back a directory change."""

TEMP_ODDS = 0.5
"""Probability that a temporary file remains after a power cut."""

GROUP_CHUNKS = 4
"""The number of staged chunks that triggers a flush. Simulated files have few chunks."""

OVERDUE_S = 5.0
"""Maximum time that a staged chunk waits for its record before it is flushed anyway."""

BlockingCall = Generator[float, None, Any]
"""A blocking call in a simulated thread. It yields the length of each of its waits in seconds."""


@attrs.define
class ChunkFileChange:
    """A directory change: a chunk file was created, replaced or deleted."""

    number: int
    """The change's sequence number on its drive."""

    changed_at: float
    digest: bytes
    data: bytes | None
    """The file's new content, or None if it was deleted."""


class SimChunkFileSystem:
    """The chunk files of a drive. There is one directory for each first byte of a digest."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        self.live: dict[bytes, bytes] = {}
        """The chunk files that exist now, including those whose names are not synced."""
        self.durable: dict[bytes, bytes] = {}
        """The content of all synced chunks, by digest."""
        self.unsynced: dict[int, list[ChunkFileChange]] = {}
        """The changes that are not durable yet, in order, by directory."""
        self.temp_files: dict[str, bytes | None] = {}
        """The content of each temporary file, or None while it is being written."""
        self._synced_temps: set[str] = set()
        self.stored_at: dict[bytes, float] = {}
        """Time when each chunk was last written."""
        self.flipped: set[bytes] = set()
        """The chunks that were corrupted since they were last written."""
        self.quarantined: set[bytes] = set()
        """The files in `live` that the node has moved to its quarantine."""
        self.misread: set[bytes] = set()
        """The chunks for which the drive currently returns wrong bits, whatever it stores."""
        self.notes: ChunkNotes | None = None
        """Set if the database is on an SSD."""
        self.needs_audit = False
        """True from a replacement of that SSD until a node has audited the chunks."""
        self.unclaimed: dict[bytes, bytes] = {}
        self._live_bytes = 0
        self._seconds = seconds
        self.change_count = 0
        self._written_back_at = 0.0

    @property
    def bytes_used(self) -> int:
        return self._live_bytes + sum(len(data or b"") for data in self.temp_files.values())

    def sync_data(self, chunks: Sequence[StagedChunk]) -> None:
        self._synced_temps.update(chunk.path for chunk in chunks)

    def rename(self, chunk: StagedChunk) -> None:
        data = self.temp_files[chunk.path] or b""
        self.set(chunk.digest, data)
        if chunk.path not in self._synced_temps:
            self.unsynced[chunk.digest[0]][-1].data = data[: len(data) // 2]
        self.unlink(chunk)

    def sync_names(self, digests: Sequence[bytes]) -> None:
        for directory in sorted({digest[0] for digest in digests}):
            self.sync(directory, self.change_count)

    def unlink(self, chunk: StagedChunk) -> None:
        del self.temp_files[chunk.path]
        self._synced_temps.discard(chunk.path)

    def clear_temps(self) -> None:
        self.temp_files.clear()
        self._synced_temps.clear()

    def set(self, digest: bytes, data: bytes | None) -> None:
        """Create or replace a chunk file without a sync, or delete it if `data` is None."""
        now = self._seconds()
        if now - self._written_back_at > WRITEBACK_S:
            self._write_back(now)
        old_data = self.live.pop(digest, b"")
        self.quarantined.discard(digest)
        if data is not None:
            self.live[digest] = data
            self.stored_at[digest] = now
            self.flipped.discard(digest)
        self._live_bytes += len(data or b"") - len(old_data)
        self.change_count += 1
        change = ChunkFileChange(self.change_count, now, digest, data)
        self.unsynced.setdefault(digest[0], []).append(change)

    def sync(self, directory: int, number: int) -> None:
        """Make the changes of one directory durable, up to the one with this number."""
        changes = self.unsynced.pop(directory, [])
        later_changes = [change for change in changes if change.number > number]
        if later_changes:
            self.unsynced[directory] = later_changes
        for change in changes[: len(changes) - len(later_changes)]:
            _apply_change(self.durable, change)

    def crash(self, rng: random.Random, counts: Counter[str]) -> None:
        """Simulate a power cut: a random prefix of each file's unsynced changes survives."""
        self._write_back(self._seconds())
        for directory in sorted(self.unsynced):
            by_name: dict[bytes, list[ChunkFileChange]] = {}
            for change in self.unsynced[directory]:
                by_name.setdefault(change.digest, []).append(change)
            for changes in by_name.values():
                kept_count = rng.randint(0, len(changes))
                for position, change in enumerate(changes):
                    kind = "chunk" if change.data is not None else "delete"
                    counts[f"{kind}_{'kept' if position < kept_count else 'lost'}"] += 1
                    if position < kept_count:
                        _apply_change(self.durable, change)
        for name in sorted(self.temp_files):
            if rng.random() >= TEMP_ODDS:
                del self.temp_files[name]
            elif name not in self._synced_temps:
                counts["torn"] += 1
        self.replace(self.durable)

    def replace(self, chunks: Mapping[bytes, bytes]) -> None:
        """Durably replace all chunk files with the given ones."""
        chunks = dict(chunks)
        for files in (self.durable, self.live):
            files.clear()
            files.update(chunks)
        self.unsynced.clear()
        self.quarantined.intersection_update(chunks)
        self.stored_at = dict.fromkeys(chunks, self._seconds())
        self._live_bytes = sum(map(len, chunks.values()))

    def corrupt(self, digest: bytes, data: bytes) -> None:
        """Simulate bit rot: change a chunk's content without a file system operation."""
        old_data = self.live[digest]
        self.live[digest] = data
        self.flipped.add(digest)
        self._live_bytes += len(data) - len(old_data)
        if self.durable.get(digest) == old_data:
            self.durable[digest] = data
        # Otherwise the next sync would write the intact bytes again.
        for change in self.unsynced.get(digest[0], []):
            if change.digest == digest and change.data == old_data:
                change.data = data

    def reclaim(self, digest: bytes) -> None:
        if digest in self.unclaimed and digest not in self.live:
            self.set(digest, data := self.unclaimed.pop(digest))
            self.sync_names([digest])
            if digest_of(data) != digest:
                self.flipped.add(digest)

    def restore_unclaimed(self) -> None:
        """Do what a start does before an audit."""
        for digest in list(self.unclaimed) if self.needs_audit else ():
            self.reclaim(digest)

    def has(self, digest: bytes) -> bool:
        return digest in self.live and digest not in self.quarantined

    def read(self, digest: bytes) -> bytes | None:
        """Return what the drive delivers for a file, or None if there is none."""
        data = self.live.get(digest)
        return bytes([data[0] ^ 1]) + data[1:] if data and digest in self.misread else data

    def _write_back(self, now: float) -> None:
        self._written_back_at = now
        for directory, changes in list(self.unsynced.items()):
            due_numbers = [
                change.number for change in changes if now - change.changed_at > WRITEBACK_S
            ]
            if due_numbers:
                self.sync(directory, due_numbers[-1])


class SimChunkStore:
    """A `Chunks` implementation with a simulated thread pool.

    `free_space` returns the free bytes: None if unlimited, and negative if the drive is full.
    """

    before_compressing: Callable[[], Deferred[None]] | None = None
    """Simulated drives do not compress."""

    def __init__(
        self,
        files: SimChunkFileSystem,
        process: DiskThreadScheduler,
        free_space: Callable[[bool], int | None],
    ) -> None:
        self._files = files
        self.notes = files.notes
        self._process = process
        self.is_complete: Callable[[], bool] = lambda: False
        self.was_complete = False
        self._free_space = free_space
        self._idle_threads = CHUNK_THREADS
        self._pending_count = 0
        self._calls: deque[tuple[Deferred[Any], BlockingCall]] = deque()
        self._temp_numbers = count()
        self._staging = StagingArea(files, GROUP_CHUNKS)
        files.sync_names(list(files.live))  # As `FileChunks` does.
        self._stopped: Deferred[None] | None = None
        files.clear_temps()

    @property
    def needs_audit(self) -> bool:
        return self._files.needs_audit

    @needs_audit.setter
    def needs_audit(self, needs_audit: bool) -> None:
        self._files.needs_audit = needs_audit

    def write(
        self,
        digest: bytes,
        data: bytes,
        *,
        is_verified: bool = False,
        uses_reserve: bool = False,
        defers_sync: bool = False,
    ) -> Deferred[None]:
        return self._submit(self._write(digest, data, uses_reserve, defers_sync))

    def sync(self, digests: Iterable[bytes]) -> None:
        self._check_alive()
        self._staging.sync(digests)

    def flush(self, digests: Iterable[bytes]) -> Deferred[None]:
        return self._submit(self._flush(*digests))

    def find_unsynced(self, digests: Iterable[bytes]) -> set[bytes]:
        return self._staging.find_unsynced(digests)

    def free_bytes(self, *, uses_reserve: bool = False) -> int | None:
        free_bytes = self._free_space(uses_reserve)
        return None if free_bytes is None else max(free_bytes, 0)

    def measure(self, digest: bytes) -> ChunkSize:
        size = len(self._files.live.get(digest, b""))
        return ChunkSize(size, size)

    def read(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        return self._submit(self._read(digest, start, stop))

    def list_digests(self, first: int) -> Deferred[list[bytes]]:
        return self._submit(self._list_digests(first))

    def has(self, digest: bytes) -> bool:
        self._check_alive()
        return self._files.has(digest) and not self._staging.has_unsynced_name(digest)

    def delete(self, digest: bytes) -> None:
        self._check_alive()
        self._staging.discard(digest)
        if digest in self._files.live:
            self._files.set(digest, None)

    def set_aside(self, digest: bytes) -> None:
        self._check_alive()
        if digest in self._files.live:
            self._files.unclaimed[digest] = self._files.live[digest]
            self._files.set(digest, None)

    def reclaim(self, digest: bytes) -> Deferred[bool]:
        self._files.reclaim(digest)
        return succeed(self.has(digest))

    def has_any(self, digests: Sequence[bytes]) -> Deferred[bool]:
        return succeed(any(d in self._files.live or d in self._files.unclaimed for d in digests))

    def count_empty(self, first_bytes: Sequence[int]) -> Deferred[int]:
        return self._submit(self._count_empty(first_bytes))

    def next_count(self) -> int | None:
        return None

    def count(self, first: int) -> Deferred[None]:
        return succeed(None)

    def bytes_used(self) -> int:
        files = self._files
        return files.bytes_used - sum(len(files.live[digest]) for digest in files.quarantined)

    def stop(self) -> Deferred[None]:
        """Reject new calls. The Deferred fires when the queued ones have completed."""
        if self._stopped is None:
            self._stopped = Deferred()
            self._check_stopped()
        return self._stopped

    # Blocking operations.

    def _write(
        self, digest: bytes, data: bytes, uses_reserve: bool, defers_sync: bool
    ) -> BlockingCall:
        verify_digest(digest, data)
        stored_data = self._files.read(digest)
        is_intact = stored_data == data and self._files.has(digest)
        if not is_intact and self._staging.get(digest) is None:
            yield from self._stage(digest, data, uses_reserve)
        if stored_data is not None or not defers_sync or self._staging.is_full:
            yield from self._flush(digest)
        else:
            self._process.call_later(OVERDUE_S, partial(self._flush_overdue, digest))

    def _stage(self, digest: bytes, data: bytes, uses_reserve: bool) -> BlockingCall:
        growth = len(data) - len(self._files.live.get(digest, b""))
        self._check_free_space(growth, uses_reserve)
        temp_name = f"{digest.hex()}.{next(self._temp_numbers)}"
        temp_files = self._files.temp_files
        temp_files[temp_name] = None
        yield self._process.latency.draw_io_delay()
        try:
            self._check_free_space(growth, uses_reserve)
        except StorageFull:
            del temp_files[temp_name]
            raise
        temp_files[temp_name] = data
        self._staging.add(StagedChunk(digest, temp_name, len(data)), None)

    def _flush(self, *digests: bytes) -> BlockingCall:
        """Flush pending chunks. Time passes before each step, so faults can strike there."""
        for step in self._staging.flush_steps():
            if self.find_unsynced(digests):
                yield self._process.latency.draw_io_delay()
                step()

    def _flush_overdue(self, digest: bytes) -> None:
        if self.find_unsynced([digest]):
            self._submit(self._flush(digest))

    def _read(self, digest: bytes, start: int, stop: int | None) -> BlockingCall:
        yield self._process.latency.draw_io_delay()
        self.sync([digest])
        data = self._files.read(digest)
        if data is None:
            raise MissingChunks((digest,))
        # As in `FileChunks`, each read decides again whether the chunk belongs in quarantine.
        self._files.quarantined.add(digest)
        verify_digest(digest, data)
        self._files.quarantined.remove(digest)
        return data[start:stop]

    def _count_empty(self, first_bytes: Sequence[int]) -> BlockingCall:
        yield self._process.latency.draw_io_delay()
        return count_leading_empty(first_bytes, self._files.live)

    def _list_digests(self, first_byte: int) -> BlockingCall:
        yield self._process.latency.draw_io_delay()
        if first_byte == IN_QUARANTINE:
            return sorted(self._files.quarantined)
        return sorted(
            digest
            for digest in self._files.live
            if digest[0] == first_byte and self._files.has(digest)
        )

    def _check_free_space(self, size: int, uses_reserve: bool) -> None:
        free_bytes = self._free_space(uses_reserve)
        if free_bytes is not None and free_bytes < size:
            raise StorageFull

    def _check_alive(self) -> None:
        if self._process.dead:
            raise StorageFault("The process that uses this disk is dead.")

    # The simulated thread pool.

    def _submit(self, call: BlockingCall) -> Deferred[Any]:
        if self._process.dead or self._stopped is not None:
            return self._process.never_fire()
        deferred: Deferred[Any] = Deferred()
        self._pending_count += 1
        self._calls.append((deferred, call))
        self._start_calls()
        return deferred

    def _start_calls(self) -> None:
        while self._idle_threads and self._calls:
            self._idle_threads -= 1
            self._process.call_later(
                self._process.latency.draw_wake_delay(),
                partial(self._resume, *self._calls.popleft()),
            )

    def _resume(self, deferred: Deferred[Any], call: BlockingCall) -> None:
        result: Any
        try:
            self._process.call_later(next(call), partial(self._resume, deferred, call))
            return
        except StopIteration as stop:
            result = stop.value
        except Exception:
            result = Failure()
        self._idle_threads += 1
        self._start_calls()
        self._process.call_later(
            self._process.latency.draw_wake_delay(), partial(self._deliver_result, deferred, result)
        )

    def _deliver_result(self, deferred: Deferred[Any], result: Any) -> None:
        deferred.callback(result)  # A `Failure` goes to the errbacks.
        self._pending_count -= 1
        self._check_stopped()

    def _check_stopped(self) -> None:
        if self._stopped is not None and not self._pending_count and not self._stopped.called:
            self._staging.sync_all()
            self._stopped.callback(None)


def count_leading_empty(first_bytes: Sequence[int], digests: Iterable[bytes]) -> int:
    """Return the number of directories before the first that has one of these chunks."""
    used = {digest[0] for digest in digests}
    for index, first_byte in enumerate(first_bytes):
        if first_byte in used:
            return index
    return len(first_bytes)


def _apply_change(files: dict[bytes, bytes], change: ChunkFileChange) -> None:
    if change.data is None:
        files.pop(change.digest, None)
    else:
        files[change.digest] = change.data
