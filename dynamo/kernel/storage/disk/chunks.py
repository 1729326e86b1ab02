"""Chunks: immutable pieces of file contents, each named by the blake3 digest of its bytes.

- Bytes that do not match their name are neither stored nor served.
- When `write` has succeeded, the chunk survives a power cut. This also holds if another writer
  stored it a moment ago.
- A reader never sees part of a chunk. If the disk is full, nothing remains of a chunk that did not
  fit.
- Two writers of one chunk cannot conflict, because the name determines the bytes.
- If a read finds a chunk corrupt, it moves the chunk to `quarantine/` for inspection. The chunk
  then counts as missing and is fetched from another node. Writing a corrupt chunk again repairs it
  too. A file that the disk cannot read stays in its place until then, because the fault may pass.

A chunk is the file `xx/DIGEST`, where `xx` are the first two hex digits of its digest. It is made
in `tmp/` by write, fsync, rename, and fsync of the directory. Pillai et al., "All file systems are
not created equal" (2014), say why each step is needed. `delete` does not sync. If a deleted chunk
comes back after a crash, `dynamo.kernel.repair.chunk_sweep.ChunkSweep` removes it.

`dynamo.kernel.storage.disk.chunk_files` says what is in the file.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import NamedTuple, Protocol

from blake3 import blake3
from twisted.internet.defer import Deferred, succeed

from dynamo.errors import Corrupt, MissingChunks, StorageFault, StorageFull
from dynamo.kernel.storage.disk import chunk_files
from dynamo.kernel.storage.disk.files import (
    BAD_SECTOR,
    bytes_free,
    is_full,
    remedy,
    write_durably,
)
from dynamo.kernel.storage.disk.path_checks import Folders
from dynamo.kernel.storage.disk.quarantine import UNCLAIMED
from dynamo.kernel.storage.disk.sync_latency import SyncTimes
from dynamo.kernel.storage.disk.warm_chunks import RANGE_BYTES_MAX, WarmChunks, read_ahead
from dynamo.runtime.atomic_file import sync_directory
from dynamo.runtime.worker_threads import Run

DIGEST_BYTES = 32


def digest_of(data: bytes) -> bytes:
    """Return the name of the chunk with these bytes."""
    return blake3(data).digest()


def verify(digest: bytes, data: bytes) -> bytes:
    """Return the bytes if `digest` is their name. Raises `Corrupt` if it is not."""
    if digest_of(data) != digest:
        raise Corrupt(f"Chunk {digest.hex()} is corrupt: its bytes have another digest.")
    return data


class ChunkSize(NamedTuple):
    """The bytes of a chunk on the disk, and before compression."""

    stored: int = 0
    content: int = 0


class Chunks(Protocol):
    """The interface of a chunk store.

    `has`, `delete` and `set_aside` block only shortly, and may be called from the committer's
    thread.
    """

    is_doubted: bool
    """True while the store may not know all chunks that files need, or may name missing ones
    (`dynamo.kernel.repair.chunk_audit`). No chunk counts as left over meanwhile."""

    before_compressing: Callable[[], Deferred[None]] | None
    """If this is set, new chunks may be compressed. It is awaited before the first one is."""

    def write(
        self, digest: bytes, data: bytes, *, is_verified: bool = False, uses_reserve: bool = False
    ) -> Deferred[None]:
        """Store a chunk durably, if it is not there yet.

        The Deferred fails with `Corrupt` if `data` does not match `digest`, and with `StorageFull`
        if there is no room. `is_verified` says that the caller has computed one from the other.
        `uses_reserve` allows half of the reserved space, for work that frees at least as much.
        """

    def free_bytes(self, *, uses_reserve: bool = False) -> int | None:
        """Return how many bytes `write` can still store, or None if no limit is known. Blocks."""

    def measure(self, digest: bytes) -> ChunkSize:
        """Return the size of a chunk, or zeros if it is missing or unreadable. Blocks."""

    def read(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        """Return the bytes of a chunk, or those from `start` up to `stop`.

        All of a chunk is verified by its name. With a `stop`, the checksums of the blocks in the
        range may do instead, which is quicker. Damage outside that range may go unnoticed.

        The Deferred fails with `MissingChunks` if the chunk is not there. It fails with `Corrupt`
        if the chunk is corrupt, and the chunk is then removed. Another `StorageFault` means that
        the disk could not read it now.
        """

    def names(self, first: int) -> Deferred[list[bytes]]:
        """Return the digests of the chunks whose first byte is `first`, in order."""

    def has(self, digest: bytes) -> bool:
        """Return True if the chunk is there and would survive a power cut. It may still be
        corrupt."""

    def delete(self, digest: bytes) -> None:
        """Delete the chunk, if it exists."""

    def set_aside(self, digest: bytes) -> None:
        """Take the chunk out of use, if it exists, and keep its bytes."""

    def count(self, first: int) -> Deferred[list[bytes]]:
        """Return `names(first)`, and let `bytes_used` include these chunks from now on.

        Call this once for each first byte after the start, for there may be millions of files.
        """

    def bytes_used(self) -> int:
        """Return the bytes of all chunks that `count` has counted, and of their later changes."""


class _ChunkDirectory:
    """A directory of chunks that knows which of its names are durable.

    Writers that come at the same time share one fsync.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self.naming = threading.Lock()
        self._syncing = threading.Lock()
        self.named = 1
        """The number of renames into this directory. It starts at 1 with nothing synced, because an
        earlier process may have died before its fsync."""
        self.new: dict[bytes, int] = {}
        """The chunks whose names may not be durable yet, each with its value of `named`."""
        self._synced = 0
        """The value of `named` that the last fsync covers."""
        self.uncounted: set[bytes] | None = None
        """The chunks whose sizes are not counted yet, or None if that are all."""

    def is_counted(self, digest: bytes) -> bool:
        """Return True if a change of this chunk changes the count. The caller holds `naming`."""
        return self.uncounted is not None and digest not in self.uncounted

    def rename(self, temp: str, path: str, digest: bytes) -> None:
        """Move a finished chunk to its place. The caller holds `naming`."""
        self.new[digest] = self.named + 1  # Must be set before `has` can find the file.
        try:
            os.rename(temp, path)
        except BaseException:
            del self.new[digest]
            raise
        self.named += 1

    def sync(self) -> None:
        """Return when every name that was given before this call is durable."""
        wanted = self.named
        with self._syncing:
            if self._synced >= wanted:
                return
            covered = self.named
            sync_directory(self.path)
            self._synced = covered
            with self.naming:
                self.new = {name: count for name, count in self.new.items() if count > covered}


class FileChunks:
    """A chunk store in `directory`. `run` runs blocking calls in a small pool of threads.

    Unfinished files of an earlier process are deleted at once.

    Writes leave `reserve_bytes` of the file system free. The ordered store needs this room to
    delete records on a disk that is full of chunks. With `warm`, a small range may be read at once.
    """

    def __init__(
        self,
        directory: str | os.PathLike[str],
        run: Run,
        *,
        reserve_bytes: int = 0,
        warm: WarmChunks | None = None,
    ) -> None:
        self._directory = os.path.abspath(os.fspath(directory))
        self._run = run
        self._warm = warm
        self._reserve_bytes = reserve_bytes
        self._temp = os.path.join(self._directory, "tmp")
        self._quarantine = os.path.join(self._directory, "quarantine")
        self._shelves = [
            _ChunkDirectory(os.path.join(self._directory, f"{number:02x}")) for number in range(256)
        ]
        self._unclaimed = os.path.join(self._directory, UNCLAIMED)
        self.syncs = SyncTimes()
        self.is_doubted = False
        self.before_compressing: Callable[[], Deferred[None]] | None = None
        self._compresses = False
        self._numbers = count()
        self._used = 0
        self._adding = threading.Lock()
        names = ("tmp", "quarantine", *(f"{number:02x}" for number in range(256)))
        try:
            self.folders = Folders(self._directory, names)
        except OSError as error:
            raise StorageFault(
                f"{error.filename or self._directory} cannot be used ({error.strerror}). "
                f"{remedy(error.errno).capitalize()}."
            ) from error
        with suppress(OSError):
            for unfinished in os.listdir(self._temp):
                os.unlink(os.path.join(self._temp, unfinished))
        # `has` vouches for the chunks of an earlier process, which may have died before its fsync.
        for shelf in self._shelves:
            with suppress(OSError), os.scandir(shelf.path) as files:
                if next(files, None) is not None:
                    shelf.sync()

    def doubt(self) -> None:
        """Set `is_doubted` at a start, and bring back the chunks that were set aside."""
        self.is_doubted = True
        with suppress(OSError):
            for name in os.listdir(self._unclaimed):
                if (digest := _named_by(name)) is not None and not self.has(digest):
                    os.rename(os.path.join(self._unclaimed, name), self._path(digest))

    def write(
        self, digest: bytes, data: bytes, *, is_verified: bool = False, uses_reserve: bool = False
    ) -> Deferred[None]:
        write = partial(self._write, digest, data, is_verified, uses_reserve)
        if self.before_compressing is None or self._compresses:
            return self._run(write)
        begun = Deferred.fromCoroutine(self._begin_compressing(digest, data))
        return begun.addCallback(lambda _: self._run(write))

    async def _begin_compressing(self, digest: bytes, data: bytes) -> None:
        """Compress chunks from now on, if this one is worth it."""
        assert self.before_compressing is not None
        if await self._run(partial(chunk_files.compress, digest, data)) is not None:
            await self.before_compressing()
            self._compresses = True

    def read(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        read = partial(self._read, digest, start, stop)
        if self._warm is None or stop is None or stop - start > RANGE_BYTES_MAX:
            return self._run(read)
        if self._warm.has(digest):
            if found := self._warm.read(self._path(digest), digest, start, stop):
                return succeed(found)
            read = partial(self._read_ahead, digest, start, stop)
        return self._run(read).addCallback(_noted, self._warm, digest)

    def names(self, first: int) -> Deferred[list[bytes]]:
        return self._run(partial(self._names, first))

    def has(self, digest: bytes) -> bool:
        # The order matters. A new chunk is in `new` before its file exists.
        found = os.access(self._path(digest), os.F_OK)  # Cheaper than `os.path.exists`.
        return found and digest not in self._shelves[digest[0]].new

    def delete(self, digest: bytes) -> None:
        self._remove(digest, None)

    def set_aside(self, digest: bytes) -> None:
        self._remove(digest, self._unclaimed)

    def _remove(self, digest: bytes, folder: str | None) -> None:
        """Move a chunk to a folder, or delete it without one."""
        path = self._path(digest)
        with self._shelves[digest[0]].naming:
            size = _size(path)
            if size is None:
                return
            try:
                if folder is None:
                    os.unlink(path)
                else:
                    _move(path, folder)
            except OSError as error:
                raise StorageFault(f"A chunk cannot be removed: {error.strerror}") from error
            self._add(digest, -size)

    def count(self, first: int) -> Deferred[list[bytes]]:
        return self._run(partial(self._count, first))

    def bytes_used(self) -> int:
        return self._used

    def free_bytes(self, *, uses_reserve: bool = False) -> int | None:
        try:
            return max(bytes_free(self._directory) - self._kept_free(uses_reserve), 0)
        except OSError:
            return None  # The next write reports the fault.

    def measure(self, digest: bytes) -> ChunkSize:
        with suppress(OSError), open(self._path(digest), "rb", buffering=0) as file:
            handle = file.fileno()
            return ChunkSize(os.fstat(handle).st_size, chunk_files.content_bytes(handle, digest))
        return ChunkSize()

    def _write(self, digest: bytes, data: bytes, is_verified: bool, uses_reserve: bool) -> None:
        if not is_verified:
            verify(digest, data)
        try:
            self.folders.check()
            try:
                self._store(digest, data, uses_reserve)
            except FileNotFoundError:
                self.folders.restore()
                self._store(digest, data, uses_reserve)
            self.folders.wait_until_durable()
        except OSError as error:
            raise _write_fault(error) from error

    def _store(self, digest: bytes, data: bytes, uses_reserve: bool) -> None:
        shelf = self._shelves[digest[0]]
        if not _holds(self._path(digest), digest, data):
            self._place(shelf, digest, data, uses_reserve)
        self.syncs.measure(shelf.sync)

    def _place(
        self, shelf: _ChunkDirectory, digest: bytes, data: bytes, uses_reserve: bool
    ) -> None:
        """Write the chunk's file, complete or not at all."""
        path = self._path(digest)
        temp = os.path.join(self._temp, f"{os.path.basename(path)}.{next(self._numbers)}")
        compressed = chunk_files.compress(digest, data) if self._compresses else None
        stored = compressed or data
        self._check_room(len(stored), self._kept_free(uses_reserve))
        try:
            write_durably(temp, stored)
            if compressed is None:
                chunk_files.note_checksums(temp, digest, data)
            with shelf.naming:
                replaced = _size(path) or 0
                shelf.rename(temp, path, digest)
                self._add(digest, len(stored) - replaced)
        except BaseException:
            if os.path.exists(temp):
                os.unlink(temp)
            raise

    def _read(self, digest: bytes, start: int, stop: int | None) -> bytes:
        path = self._path(digest)
        try:
            try:
                return _read_file(path, digest, start, stop)
            except Corrupt:
                # A writer may have repaired the chunk since. With the lock held, none can.
                with self._shelves[digest[0]].naming:
                    return self._verify_or_set_aside(digest, path)[start:stop]
        except FileNotFoundError:
            self.folders.check()  # A disk that is not mounted cannot tell what it has.
            raise MissingChunks((digest,)) from None
        except OSError as error:
            if error.errno in BAD_SECTOR:
                raise Corrupt(f"The disk cannot read {path}.") from error
            why = error.strerror
            raise StorageFault(f"The chunk {digest.hex()} cannot be read: {why}") from error

    def _read_ahead(self, digest: bytes, start: int, stop: int) -> bytes:
        read_ahead(self._path(digest))
        return self._read(digest, start, stop)

    def _verify_or_set_aside(self, digest: bytes, path: str) -> bytes:
        try:
            return _read_file(path, digest)
        except Corrupt:
            size = _size(path) or 0
            with suppress(OSError):  # Otherwise it stays until a good copy replaces it.
                _move(path, self._quarantine)
                self._add(digest, -size)
            raise

    def _names(self, first: int) -> list[bytes]:
        try:
            found = [_named_by(name) for name in os.listdir(self._shelves[first].path)]
        except (FileNotFoundError, NotADirectoryError):
            return []
        except OSError as error:
            raise StorageFault(f"The chunks cannot be listed: {error.strerror}") from error
        return sorted(digest for digest in found if digest is not None)

    def _kept_free(self, uses_reserve: bool) -> int:
        return self._reserve_bytes // 2 if uses_reserve else self._reserve_bytes

    def _check_room(self, size: int, kept_free: int) -> None:
        if kept_free and bytes_free(self._directory) - size < kept_free:
            raise StorageFull

    def check(self, size: int = 1) -> None:
        """Make missing folders again. Raise `StorageFault` if no chunk of this size could be stored
        now."""
        try:
            self.folders.restore()
            probe = os.path.join(self._temp, "probe")
            with open(probe, "wb", buffering=0) as file:
                os.unlink(probe)
                if file.write(bytes(size)) < size:  # A full disk cuts a write short.
                    raise StorageFull
        except FileNotFoundError:
            self.folders.restore()  # A clean-up job removes folders at this very moment.
        except OSError as error:
            raise _write_fault(error) from error

    def _path(self, digest: bytes) -> str:
        return f"{self._shelves[digest[0]].path}/{digest.hex()}"

    def _count(self, first: int) -> list[bytes]:
        shelf = self._shelves[first]
        with shelf.naming:
            names = self._names(first)
            shelf.uncounted = set(names)
        for digest in names:
            with shelf.naming:
                shelf.uncounted.discard(digest)
                self._add(digest, _size(self._path(digest)) or 0)
        return names

    def _add(self, digest: bytes, change: int) -> None:
        """Change the bytes used, because a chunk has changed. The caller holds `naming`."""
        if self._shelves[digest[0]].is_counted(digest):
            with self._adding:
                self._used += change


def _noted(data: bytes, warm: WarmChunks, digest: bytes) -> bytes:
    warm.note(digest)
    return data


def _read_file(path: str, digest: bytes, start: int = 0, stop: int | None = None) -> bytes:
    """Return verified bytes of a chunk's file. Raises `Corrupt` and `OSError`.

    If its checksums are missing or wrong, it gets new ones. So the scrub gives them to the files of
    earlier releases.
    """
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if stop is not None and (found := chunk_files.read_range(handle, digest, start, stop)):
            return found
        stored = _read_all(handle)
        data = verify(digest, chunk_files.content_of(digest, stored))
        if data is stored and chunk_files.lacks_checksums(handle, are_doubted=stop is not None):
            chunk_files.note_checksums(handle, digest, data)
        return data[start:stop]
    finally:
        os.close(handle)


def _read_all(handle: int) -> bytes:
    """Read a file in few calls, because each has to wait for Python's lock afterwards."""
    size = os.fstat(handle).st_size
    stored = os.read(handle, size)
    while len(stored) < size and (more := os.read(handle, size - len(stored))):
        stored += more
    return stored


def _move(path: str, folder: str) -> None:
    os.makedirs(folder, exist_ok=True)
    os.rename(path, os.path.join(folder, os.path.basename(path)))


def _write_fault(error: OSError) -> StorageFault:
    if is_full(error.errno):
        return StorageFull()
    return StorageFault(f"A chunk cannot be written: {error.strerror}.")


def _holds(path: str, digest: bytes, data: bytes) -> bool:
    """Return True if the file stands for exactly these bytes. If not, it is written again."""
    try:
        with open(path, "rb", buffering=0) as file:
            return chunk_files.content_of(digest, file.readall()) == data
    except OSError:
        return False


def _size(path: str) -> int | None:
    try:
        return os.stat(path).st_size
    except OSError:
        return None


def _named_by(name: str) -> bytes | None:
    """Return the digest in a file name, or None if the file is not a chunk."""
    if len(name) != 2 * DIGEST_BYTES or name.lower() != name:
        return None
    try:
        return bytes.fromhex(name)
    except ValueError:
        return None
