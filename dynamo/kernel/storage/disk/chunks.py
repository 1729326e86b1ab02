"""The chunk store: immutable pieces of file content, addressed by their BLAKE3 digest.

- Data that does not match its digest is neither stored nor served.
- A chunk that `has` reports survives a power failure.
- A reader never sees a partial chunk, and a write to a full disk leaves nothing behind.
- A chunk that fails two reads moves to `quarantine/`, and `has` no longer reports it. The drive may
  only have misread it, so each later read tries it again, and reinstates it if it is intact.
- A file with read errors stays in place.

A chunk is the file `xx/DIGEST`, where `xx` is the digest's first byte. `chunk_files` defines its
format, and `staging` makes it durable. Deletes are not synced: if a crash brings a file back,
`dynamo.kernel.repair.chunk_sweep` removes it.
"""

import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import NamedTuple, Protocol

import attrs
from blake3 import blake3
from twisted.internet.defer import Deferred, succeed

from dynamo.common.paths import exists, has_entries
from dynamo.errors import Corrupt, MissingChunks, StorageFault, StorageFull
from dynamo.kernel.storage.disk import chunk_files
from dynamo.kernel.storage.disk.bulk_sync import BulkFileSyncer
from dynamo.kernel.storage.disk.chunk_directories import (
    DIRECTORY_NAMES,
    ChunkDirectoryTree,
    file_size,
)
from dynamo.kernel.storage.disk.chunk_files import parse_digest
from dynamo.kernel.storage.disk.chunk_notes import ChunkNotes
from dynamo.kernel.storage.disk.files import (
    BAD_SECTOR_ERRNOS,
    WriteFault,
    bytes_free,
    drop_cache,
    is_disk_full,
    read_device,
    suggest_remedy,
    write_file,
)
from dynamo.kernel.storage.disk.optional_copies import OptionalCopies
from dynamo.kernel.storage.disk.path_checks import DirectoryRestorer
from dynamo.kernel.storage.disk.quarantine import QUARANTINE, UNCLAIMED
from dynamo.kernel.storage.disk.staging import StagedChunk, StagingArea
from dynamo.kernel.storage.disk.sync_latency import SyncLatencyTracker
from dynamo.kernel.storage.disk.warm_chunks import RANGE_BYTES_MAX, WarmChunkReader, read_ahead
from dynamo.runtime.worker_threads import Executor

DIGEST_BYTES = 32

CACHED_END = 1 << 29
"""A `stop` beyond the end of any chunk, with which a whole read may use the page cache."""

IN_QUARANTINE = -1
"""Selects the quarantine in place of one of the chunk directories 0 to 255."""


def digest_of(data: bytes) -> bytes:
    return blake3(data).digest()


def verify_digest(digest: bytes, data: bytes) -> bytes:
    """Return `data` if it matches `digest`, and raise `Corrupt` otherwise."""
    if digest_of(data) != digest:
        raise Corrupt(f"Chunk {digest.hex()} is corrupt: its content does not match its digest.")
    return data


class ChunkSize(NamedTuple):
    """A chunk's size on disk, and its uncompressed size."""

    stored: int = 0
    content: int = 0


class Chunks(Protocol):
    """A chunk store. The commit thread may call `has`, `delete` and `set_aside`."""

    needs_audit: bool
    """True until the sweep has audited chunks that another store may have used last."""

    is_complete: Callable[[], bool]
    """Asked at shutdown whether all referenced chunks were found. The inventory sets this."""

    was_complete: bool
    """True if `is_complete` held at the last shutdown, and there is no sign of a change since."""

    before_compressing: Callable[[], Deferred[None]] | None
    """Enables compression if set. It is awaited before the first chunk is compressed."""

    notes: ChunkNotes | None
    """Set if the database is on another disk, so that the chunks may outlive it."""

    def write(
        self,
        digest: bytes,
        data: bytes,
        *,
        is_verified: bool = False,
        uses_reserve: bool = False,
        defers_sync: bool = False,
    ) -> Deferred[None]:
        """Store a chunk durably, replacing a corrupt copy. Concurrent writes share their syncs.

        Fails with `Corrupt` if `data` does not match `digest` (unchecked if `is_verified`), or with
        `StorageFull`. `uses_reserve` allows half of the reserved space, for work that frees at
        least as much. With `defers_sync`, a new chunk may only be staged: it can still be lost, and
        `has` does not report it before a `sync`.
        """

    def sync(self, digests: Iterable[bytes]) -> None:
        """Make those of the chunks durable that are staged. Blocks, and raises `StorageFault`."""

    def flush(self, digests: Iterable[bytes]) -> Deferred[None]:
        """Run `sync` in a chunk thread."""

    def find_unsynced(self, digests: Iterable[bytes]) -> set[bytes]:
        """Return those of the chunks that need a `sync` to become durable. Does not block."""

    def free_bytes(self, *, uses_reserve: bool = False) -> int | None:
        """Return how many bytes `write` can still store, or None if no limit is known. Blocks."""

    def measure(self, digest: bytes) -> ChunkSize:
        """Return the size of a chunk, or zeros if it is missing or unreadable. Blocks."""

    def read(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        """Return a chunk, or the range [start, stop) of it.

        A staged chunk is synced first, because peers drop their copy after a successful read. Whole
        reads bypass the page cache and verify the digest. Reads with a `stop` may be cached, and
        may verify only their blocks' checksums.

        Fails with `MissingChunks`, with `Corrupt` (the file is in quarantine), or with another
        `StorageFault` if the error may be transient.
        """

    def list_digests(self, first_byte: int) -> Deferred[list[bytes]]:
        """Return the digests that begin with `first_byte`, or those `IN_QUARANTINE`, in order."""

    def has(self, digest: bytes) -> bool:
        """Return True if the chunk exists and is durable. Its content is not verified."""

    def delete(self, digest: bytes) -> None:
        """Delete the chunk, if it exists, even in quarantine."""

    def set_aside(self, digest: bytes) -> None:
        """Move the chunk to `unclaimed/`, if it exists, even in quarantine."""

    def reclaim(self, digest: bytes) -> Deferred[bool]:
        """Move the chunk back from `unclaimed/` if it is there. Return True if it exists."""

    def has_any(self, digests: Sequence[bytes]) -> Deferred[bool]:
        """Return True if one of the chunks exists, even in `unclaimed/`."""

    def count(self, first_byte: int) -> Deferred[None]:
        """Recompute the share of the chunk directory `first_byte` (0 to 255) in `bytes_used`."""

    def count_empty(self, first_bytes: Sequence[int]) -> Deferred[int]:
        """`count` these directories in order while they are empty. Return how many were."""

    def next_count(self) -> int | None:
        """Return the chunk directory (0 to 255) to recount next, or None if sizes are unknown."""

    def bytes_used(self) -> int:
        """Return the total size of the chunk files. It is too low while `next_count` is None."""


class _NewChunk(NamedTuple):
    digest: bytes
    data: bytes
    checksums: list[int]
    """The block checksums for an uncompressed file."""


@attrs.frozen
class _LocalStagingOps:
    """The system calls with which `StagingArea` syncs and renames chunk files."""

    directories: ChunkDirectoryTree
    folders: DirectoryRestorer
    bulk_sync: BulkFileSyncer
    sync_times: SyncLatencyTracker

    def sync_data(self, chunks: Sequence[StagedChunk]) -> None:
        with _translating_write_errors():
            self.bulk_sync.sync([chunk.path for chunk in chunks if not chunk.is_synced])

    def rename(self, chunk: StagedChunk) -> None:
        add_file = partial(
            self.directories.directory_of(chunk.digest).add, chunk.digest, chunk.path, chunk.size
        )
        with _translating_write_errors():
            self.folders.retry_after_restore(add_file)

    def sync_names(self, digests: Sequence[bytes]) -> None:
        paths = {self.directories.directory_of(digest).path for digest in digests}
        with _translating_write_errors():
            self.bulk_sync.sync(paths, self.sync_times)
            self.folders.wait_until_durable()
            self.folders.check()

    def unlink(self, chunk: StagedChunk) -> None:
        with suppress(OSError):  # The next startup empties `tmp/`.
            os.unlink(chunk.path)


class FileChunks:
    """The chunk store in `directory`, with blocking calls in the thread pool `run`.

    Opening it deletes leftover temporary files. Writes leave `reserve_bytes` free, so that records
    can still be deleted. With `warm`, small cached ranges are read without a thread switch.
    With `optional_copies`, a write waits for the space of a compaction that gives way.
    """

    def __init__(
        self,
        directory: str | os.PathLike[str],
        run: Executor,
        *,
        reserve_bytes: int = 0,
        warm: WarmChunkReader | None = None,
        optional_copies: OptionalCopies | None = None,
    ) -> None:
        self._directory = os.path.abspath(os.fspath(directory))
        self._run = run
        self._warm_chunks = warm
        self._optional_copies = optional_copies
        self._reserve_bytes = reserve_bytes
        self._temp_dir = os.path.join(self._directory, "tmp")
        self._directories = ChunkDirectoryTree(self._directory)
        self._quarantine = self._directories.quarantine
        self._unclaimed_dir = os.path.join(self._directory, UNCLAIMED)
        self.sync_times = SyncLatencyTracker()
        self.needs_audit = False
        self.is_complete: Callable[[], bool] = lambda: False
        self.was_complete = self._directories.take_complete_marker()
        self.before_compressing: Callable[[], Deferred[None]] | None = None
        self.notes: ChunkNotes | None = None
        self._is_compressing = False
        self._temp_numbers = count()
        self._write_locks = [threading.Lock() for _ in DIRECTORY_NAMES]
        """Serializes writers of the same chunk, so that an intact file is never replaced."""
        try:
            self.folders = DirectoryRestorer(self._directory, ("tmp", QUARANTINE, *DIRECTORY_NAMES))
            self.bulk_sync = BulkFileSyncer(self._directory)
        except OSError as error:
            raise StorageFault(
                f"{error.filename or self._directory} cannot be used ({error.strerror}). "
                f"{suggest_remedy(error.errno).capitalize()}."
            ) from error
        with suppress(OSError):
            for temp_name in os.listdir(self._temp_dir):
                os.unlink(os.path.join(self._temp_dir, temp_name))
        self._files = _LocalStagingOps(
            self._directories, self.folders, self.bulk_sync, self.sync_times
        )
        self._staging = StagingArea(self._files)
        # The previous process may have died between a rename and its sync.
        with suppress(OSError):
            paths = (directory.path for directory in self._directories.by_first_byte)
            self.bulk_sync.sync([path for path in paths if has_entries(path, if_unknown=False)])

    def request_audit(self) -> None:
        """Request an audit at startup, and restore the chunks in `unclaimed/` for it."""
        self.needs_audit = True
        self.was_complete = False
        self._directories.next_count = None
        with suppress(OSError):
            for name in os.listdir(self._unclaimed_dir):
                if (digest := parse_digest(name)) is not None and not self.has(digest):
                    os.rename(os.path.join(self._unclaimed_dir, name), self._path(digest))

    def write(
        self,
        digest: bytes,
        data: bytes,
        *,
        is_verified: bool = False,
        uses_reserve: bool = False,
        defers_sync: bool = False,
    ) -> Deferred[None]:
        async def store() -> None:
            if not self._is_compressing:
                await self._begin_compressing(digest, data)
            # The data is still in the CPU cache here. A thread would need the GIL for each block.
            new_chunk = _NewChunk(digest, data, chunk_files.compute_block_checksums(digest, data))
            stage = partial(self._write, new_chunk, is_verified, uses_reserve, defers_sync)
            if self._optional_copies is None:
                chunk = await self._run(stage)
            else:
                chunk = await self._optional_copies.run_write(self._run, stage)
            if chunk:
                # The flush queues behind the waiting writes, so that it covers them too.
                await self._run(partial(self._flush, chunk))

        return Deferred.fromCoroutine(store())

    def _flush(self, chunk: StagedChunk) -> None:
        self.sync([chunk.digest])
        if chunk.fault is not None:  # The flush of another thread has failed.
            raise chunk.fault
        self._delete_quarantined_copy(chunk.digest)

    def sync(self, digests: Iterable[bytes]) -> None:
        self._staging.sync(digests)

    def flush(self, digests: Iterable[bytes]) -> Deferred[None]:
        return self._run(partial(self.sync, digests))

    def find_unsynced(self, digests: Iterable[bytes]) -> set[bytes]:
        return self._staging.find_unsynced(digests)

    def maintain(self) -> None:
        """Save the byte counts, and flush the chunks of stalled uploads. Call this periodically."""
        self._directories.save_usage()
        self._staging.sync_overdue()

    def close(self) -> None:
        """Flush, and save the byte counts. Call this after all other threads have ended."""
        with suppress(StorageFault):  # No record references a staged chunk.
            self._staging.sync_all()
        self._directories.save_usage()
        if self.is_complete():
            self._directories.write_complete_marker()
        self.bulk_sync.close()

    async def _begin_compressing(self, digest: bytes, data: bytes) -> None:
        """Enable compression if it is allowed, and this chunk is compressible."""
        if self.before_compressing is None:
            return
        if await self._run(partial(chunk_files.compress, digest, data)) is not None:
            await self.before_compressing()
            self._is_compressing = True

    def read(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        read = partial(self._read, digest, start, stop)
        if self._warm_chunks is None or stop is None or stop - start > RANGE_BYTES_MAX:
            return self._run(read)
        if self._warm_chunks.has(digest, start):
            if data := self._warm_chunks.read(self._path(digest), digest, start, stop):
                return succeed(data)
            read = partial(self._read_ahead, digest, start, stop)
        return self._run(read).addCallback(_mark_warm, self._warm_chunks, digest, start)

    def list_digests(self, first_byte: int) -> Deferred[list[bytes]]:
        directory = (
            self._quarantine
            if first_byte == IN_QUARANTINE
            else self._directories.by_first_byte[first_byte]
        )
        return self._run(directory.list_digests)

    def has(self, digest: bytes) -> bool:
        # The order matters. A name counts as unsynced before the file appears.
        is_present = os.access(self._path(digest), os.F_OK)  # Cheaper than `os.path.exists`.
        return is_present and not self._staging.has_unsynced_name(digest)

    def delete(self, digest: bytes) -> None:
        self._staging.discard(digest)
        self._remove(digest, None)

    def set_aside(self, digest: bytes) -> None:
        self._remove(digest, self._unclaimed_dir)

    def reclaim(self, digest: bytes) -> Deferred[bool]:
        return self._run(partial(self._reclaim, digest))

    def _reclaim(self, digest: bytes) -> bool:
        path = os.path.join(self._unclaimed_dir, digest.hex())
        with (directory := self._directories.directory_of(digest)).lock:
            if self.has(digest):
                return True
            if (size := file_size(path)) is None:
                return False
            with _translating_write_errors():
                directory.add(digest, path, size)
        self._files.sync_names([digest])
        return True

    def has_any(self, digests: Sequence[bytes]) -> Deferred[bool]:
        def exists_anywhere(digest: bytes) -> bool:
            paths = self._path(digest), os.path.join(self._unclaimed_dir, digest.hex())
            return any(exists(path, if_unknown=True) for path in paths)

        return self._run(lambda: any(map(exists_anywhere, digests)))

    def _remove(self, digest: bytes, destination: str | None) -> None:
        try:
            with (directory := self._directories.directory_of(digest)).lock:
                self._quarantine.remove(digest, destination)
                directory.remove(digest, destination)
        except OSError as error:
            raise WriteFault(f"A chunk cannot be removed: {error.strerror}") from error

    def count(self, first_byte: int) -> Deferred[None]:
        return self._run(partial(self._directories.recount_bytes, first_byte))

    def count_empty(self, first_bytes: Sequence[int]) -> Deferred[int]:
        return self._run(partial(self._directories.recount_empty, first_bytes))

    def next_count(self) -> int | None:
        return self._directories.next_count

    def bytes_used(self) -> int:
        return self._directories.bytes_used() + self._staging.bytes_staged

    def free_bytes(self, *, uses_reserve: bool = False) -> int | None:
        reserve_bytes = self._reserve_bytes // 2 if uses_reserve else self._reserve_bytes
        try:
            return max(bytes_free(self._directory) - reserve_bytes, 0)
        except OSError:
            return None  # The next write reports the fault.

    def measure(self, digest: bytes) -> ChunkSize:
        with suppress(OSError), open(self._path(digest), "rb", buffering=0) as file:
            fd = file.fileno()
            return ChunkSize(os.fstat(fd).st_size, chunk_files.uncompressed_size(fd, digest))
        return ChunkSize()

    def _write(
        self,
        new_chunk: _NewChunk,
        is_verified: bool,
        uses_reserve: bool,
        defers_sync: bool,
        may_wait: bool = False,
    ) -> StagedChunk | None:
        """Stage a chunk unless it is stored. Return it if the writer must wait for its flush."""
        digest, data, _ = new_chunk
        if not is_verified:
            verify_digest(digest, data)
        staging = self._staging
        path = self._path(digest)
        with self._write_locks[digest[0]], _translating_write_errors():
            self.folders.check()
            chunk = staging.get(digest)
            replaced_bytes = file_size(path)
            if replaced_bytes is None:
                replaced_bytes = file_size(self._quarantine.path_of(digest))
            elif _is_intact(path, digest):
                self.sync([digest])
                return None
            chunk = chunk or self._stage(new_chunk, uses_reserve, replaced_bytes or 0, may_wait)
        if not defers_sync or replaced_bytes is not None or chunk.is_synced or staging.is_failing:
            return chunk
        if staging.is_full:
            self._flush(chunk)
        return None

    def _stage(
        self, new_chunk: _NewChunk, uses_reserve: bool, replaced_bytes: int, may_wait: bool
    ) -> StagedChunk:
        """Write a temporary file. The `replaced_bytes` of a bad copy count as free space."""
        digest, data, checksums = new_chunk
        compressed_data = chunk_files.compress(digest, data) if self._is_compressing else None
        file_content = compressed_data or data
        previous_fault = self._staging.last_fault
        path = f"{self._temp_dir}/{digest.hex()}.{next(self._temp_numbers)}"
        # If each file needs its own sync, the writers do those in parallel.
        chunk = StagedChunk(
            digest, path, len(file_content), is_synced=not self.bulk_sync.has_syncfs
        )

        def write() -> None:
            free_bytes = self.free_bytes(uses_reserve=uses_reserve) if self._reserve_bytes else None
            if free_bytes is not None and may_wait and self._optional_copies is not None:
                self._optional_copies.check_space(self._directory, free_bytes - chunk.size)
            if free_bytes is not None and free_bytes + replaced_bytes < chunk.size:
                raise StorageFull
            write_file(path, file_content, sync=chunk.is_synced)

        try:
            self.folders.retry_after_restore(write)
        except BaseException:
            self._files.unlink(chunk)
            raise
        if compressed_data is None:
            chunk_files.store_block_checksums(path, checksums)
        return self._staging.add(chunk, previous_fault)

    def _read(self, digest: bytes, start: int, stop: int | None) -> bytes:
        self.sync([digest])
        path = self._path(digest)
        try:
            with suppress(Corrupt, FileNotFoundError):
                data = _read_file(path, digest, start, stop)
                if stop is None:
                    self._delete_quarantined_copy(digest)
                return data
            return self._recheck_suspect_chunk(digest)[start:stop]
        except FileNotFoundError:
            self.folders.check()  # An unmounted disk must not report its chunks as missing.
            raise MissingChunks((digest,)) from None
        except OSError as error:
            if error.errno in BAD_SECTOR_ERRNOS:
                raise Corrupt(f"The disk cannot read {path}.") from error
            reason = error.strerror
            raise StorageFault(f"The chunk {digest.hex()} cannot be read: {reason}") from error

    def _read_ahead(self, digest: bytes, start: int, stop: int) -> bytes:
        read_ahead(self._path(digest), start)
        return self._read(digest, start, stop)

    def _recheck_suspect_chunk(self, digest: bytes) -> bytes:
        """Read a suspect chunk from the device, and move it into or out of quarantine."""
        directory = self._directories.directory_of(digest)
        with directory.lock:  # A writer may be repairing the chunk.
            try:
                return _read_file(directory.path_of(digest), digest)
            except Corrupt:
                with suppress(OSError):  # Otherwise it stays until a good copy replaces it.
                    directory.remove(digest, self._quarantine.path)
                raise
            except FileNotFoundError:
                path = self._quarantine.path_of(digest)
            data = _read_file(path, digest)
            directory.add(digest, path, os.stat(path).st_size)
        self._files.sync_names([digest])
        return data

    def _delete_quarantined_copy(self, digest: bytes) -> None:
        """Delete the quarantined copy of a chunk that was just written or verified."""
        with suppress(OSError), self._directories.directory_of(digest).lock:
            if self.has(digest):
                self._quarantine.remove(digest)

    def check(self, size: int = 1) -> None:
        """Recreate missing directories. Raise `StorageFault` if `size` bytes cannot be written."""
        with _translating_write_errors():
            try:
                self.folders.restore()
                probe = os.path.join(self._temp_dir, "probe")
                with open(probe, "wb", buffering=0) as file:
                    os.unlink(probe)
                    if file.write(bytes(size)) < size:  # A short write means a full disk.
                        raise StorageFull
            except FileNotFoundError:
                self.folders.restore()  # A cleanup job is removing directories concurrently.

    def _path(self, digest: bytes) -> str:
        return self._directories.directory_of(digest).path_of(digest)


def _mark_warm(data: bytes, warm_chunks: WarmChunkReader, digest: bytes, start: int) -> bytes:
    warm_chunks.mark_opened(digest, start)
    return data


def _read_file(path: str, digest: bytes, start: int = 0, stop: int | None = None) -> bytes:
    """Read and verify a chunk file. Raises `Corrupt` and `OSError`.

    Missing or wrong block checksums are rewritten, which lets the scrub backfill older files.
    """
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if stop is None:
            drop_cache(path)  # Range reads must not keep finding misread pages.
            file_content = read_device(path)
        elif range_data := chunk_files.read_range(fd, digest, start, stop):
            return range_data
        else:
            file_content = os.read(fd, os.fstat(fd).st_size)
        data = verify_digest(digest, chunk_files.decode_content(digest, file_content))
        is_suspect = stop not in (None, CACHED_END)
        if data is file_content and chunk_files.needs_checksums(fd, is_suspect=is_suspect):
            chunk_files.store_block_checksums(fd, chunk_files.compute_block_checksums(digest, data))
        return data[start:stop]
    finally:
        os.close(fd)


@contextmanager
def _translating_write_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if is_disk_full(error.errno):
            raise StorageFull from error
        raise WriteFault(f"A chunk cannot be written: {error.strerror}.") from error


def _is_intact(path: str, digest: bytes) -> bool:
    with suppress(Corrupt, OSError):
        _read_file(path, digest)
        return True
    return False
