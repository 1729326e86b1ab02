"""Group sync: makes many new chunk files durable with two syncs.

A new chunk is *staged*: written to a temporary file, without a sync. A flush takes all staged
chunks through three steps:

1. Sync their data, so that a file under its final name is never torn.
2. Rename them to their final names.
3. Sync those names. Only then may a record reference the chunks.

A restart discards staged chunks, and so does a failed sync, which cannot be retried safely
(Rebello et al., "Can applications recover from fsync failures?", 2020). Their record is then
rejected with `MissingChunks`, and its sender transfers them again.

The simulator runs this module on its own file system model.
"""

import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

import attrs

from dynamo.errors import StorageFault

GROUP_CHUNKS = 64
"""The number of staged chunks that triggers a flush. It bounds the wait of their record."""


@attrs.define(eq=False, repr=False)
class StagedChunk:
    """A completely written temporary file."""

    digest: bytes
    path: str
    size: int
    is_synced: bool = False
    fault: StorageFault | None = None
    """The error that caused the file to be discarded."""


class StagingFileOps(Protocol):
    """The file operations of a flush. All block, and all but `unlink` raise `StorageFault`."""

    def sync_data(self, chunks: Sequence[StagedChunk]) -> None: ...
    def rename(self, chunk: StagedChunk) -> None: ...
    def sync_names(self, digests: Sequence[bytes]) -> None: ...
    def unlink(self, chunk: StagedChunk) -> None: ...


class StagingArea:
    """The chunks of one store that are not durable yet. Thread-safe."""

    def __init__(self, files: StagingFileOps, group_chunks: int = GROUP_CHUNKS) -> None:
        self._files = files
        self._group_chunks = group_chunks
        self._staged: dict[bytes, StagedChunk] = {}
        self._renamed: dict[bytes, None] = {}
        self._overdue: set[bytes] = set()
        self._state_lock = threading.Lock()
        self._flush_lock = threading.Lock()
        self.last_fault: StorageFault | None = None
        self.is_failing = False
        """True from a failed flush until a successful one. Writers then wait for their flush, so
        that they receive its error."""

    @property
    def is_full(self) -> bool:
        """True if a writer should flush. During a flush, one further group may accumulate."""
        return len(self._staged) >= self._group_chunks * (2 if self._flush_lock.locked() else 1)

    @property
    def bytes_staged(self) -> int:
        return sum(chunk.size for chunk in self._staged.copy().values())

    def get(self, digest: bytes) -> StagedChunk | None:
        return self._staged.get(digest)

    def find_unsynced(self, digests: Iterable[bytes]) -> set[bytes]:
        """Return those of the chunks that need a flush to become durable."""
        return (
            self._pending_digests().intersection(digests)
            if self._staged or self._renamed
            else set()
        )

    def has_unsynced_name(self, digest: bytes) -> bool:
        return digest in self._renamed

    def add(self, chunk: StagedChunk, previous_fault: StorageFault | None) -> StagedChunk:
        """Stage a file, and return it or the identical one that is staged already.

        `previous_fault` is the value of `last_fault` before the file was written. A sync that
        failed since may have consumed this file's write error, so its fault is raised here too.
        """
        with self._state_lock:
            if self.last_fault is not None and self.last_fault is not previous_fault:
                self._files.unlink(chunk)
                raise self.last_fault
            staged_chunk = self._staged.setdefault(chunk.digest, chunk)
        if staged_chunk is not chunk:
            self._files.unlink(chunk)
        return staged_chunk

    def discard(self, digest: bytes) -> None:
        """Delete a chunk's staged file, if there is one."""
        with self._state_lock:
            if chunk := self._staged.pop(digest, None):
                self._files.unlink(chunk)

    def sync(self, digests: Iterable[bytes]) -> None:
        """Flush if any of these chunks is pending. Raises `StorageFault`."""
        if pending_digests := self.find_unsynced(digests):
            with self._flush_lock:
                if self.find_unsynced(pending_digests):
                    self._flush()

    def sync_all(self) -> None:
        self.sync(self._pending_digests())

    def sync_overdue(self) -> None:
        """Flush if a chunk has stayed staged for a whole interval between two calls."""
        self.sync([*self._overdue, *self._renamed.copy()])
        self._overdue = self._pending_digests()

    def flush_steps(self) -> Sequence[Callable[[], None]]:
        """Return the steps of a flush, in order. Two steps must never run concurrently."""
        return self._sync_data, self._rename, self._sync_names

    def _pending_digests(self) -> set[bytes]:
        return {*self._staged.copy(), *self._renamed.copy()}

    def _flush(self) -> None:
        try:
            for step in self.flush_steps():
                step()
        except StorageFault as fault:
            with self._state_lock:
                self.last_fault = fault
                self.is_failing = True
                for chunk in self._staged.values():
                    chunk.fault = fault
                    self._files.unlink(chunk)
                self._staged.clear()
            raise
        self.is_failing = False

    def _sync_data(self) -> None:
        group = list(self._staged.copy().values())
        self._files.sync_data(group)
        for chunk in group:
            chunk.is_synced = True

    def _rename(self) -> None:
        for digest in self._staged.copy():
            with self._state_lock:
                chunk = self._staged.get(digest)
                if chunk is not None and chunk.is_synced:
                    # Readers take no lock. In this order, the chunk is pending throughout.
                    self._renamed[digest] = None
                    self._files.rename(chunk)
                    del self._staged[digest]

    def _sync_names(self) -> None:
        self._files.sync_names(list(self._renamed))
        self._renamed.clear()
