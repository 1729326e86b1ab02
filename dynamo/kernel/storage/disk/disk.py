"""A node's disk: the key-value engine, the chunk store and their I/O threads.

Real nodes use `LocalDisk`; the simulator injects its own `Disk`.
"""

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Protocol

from msgspec.structs import replace
from twisted.internet.defer import Deferred, gatherResults
from twisted.python.failure import Failure

from dynamo.api.model import DiskSpace
from dynamo.common.paths import is_dir
from dynamo.errors import StorageFault, StorageFull
from dynamo.kernel.ring.capacity import HEADROOM_MAX
from dynamo.kernel.storage.disk.bulk_sync import HARD_DISK_PATHS_MIN
from dynamo.kernel.storage.disk.chunk_notes import FileChunkNotes
from dynamo.kernel.storage.disk.chunks import Chunks, FileChunks
from dynamo.kernel.storage.disk.devices import identify_devices
from dynamo.kernel.storage.disk.engine import Engine, Transaction
from dynamo.kernel.storage.disk.files import (
    MetadataDiskFull,
    disk_space,
    make_private_directory,
    read_file_size_limit,
)
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.disk.label import ChunkDirectoryLabel, write_label
from dynamo.kernel.storage.disk.lmdb import LmdbEngine, ProcessLimitReached
from dynamo.kernel.storage.disk.lmdb_locations import COPY_FOLDER
from dynamo.kernel.storage.disk.optional_copies import OptionalCopies
from dynamo.kernel.storage.disk.preloader import Preloader
from dynamo.kernel.storage.disk.quarantine import find_quarantined_data
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.disk.warm_chunks import WarmChunkReader
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from dynamo.runtime.blocked_threads import BlockedThreadDetector, IoWaits
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.runtime.repeater import Repeater
from dynamo.runtime.worker_threads import Executor, WorkerThreads
from dynamo.text.phrases import format_size

PROBE_BYTES = 1024 * 1024
"""A disk counts as full if a chunk of this size does not fit."""

RESERVE_BYTES = 64 * 1024 * 1024
"""Free space reserved for deletes, so that a full disk can be cleaned up."""

PREALLOCATED_BYTES = 16 * 1024 * 1024
"""Space preallocated for deletes, in case another program fills the disk."""

LABEL_INTERVAL_S = 0.05
"""The shortest time between two labels that follow commits. They are not synced."""

CHUNK_THREADS = 3
READ_THREADS = 8
"""Concurrent store reads on a slow disk, which lets its I/O scheduler reorder them."""


class Disk(Protocol):
    """An exclusively opened data directory."""

    @property
    def engine(self) -> Engine: ...

    @property
    def chunks(self) -> Chunks: ...

    @property
    def run(self) -> Executor:
        """The single-threaded executor for blocking engine calls."""

    @property
    def preloader(self) -> Preloader:
        """Moves engine reads to worker threads while the disk is slow."""

    @property
    def health(self) -> DiskHealthTracker:
        """Recent disk errors and free space."""

    def check(self) -> Deferred[None]:
        """Check that the disk is mounted and writable, and update `health`.

        The Deferred never fails, and does not fire while the disk hangs.
        """

    def stop_reading(self) -> Deferred[None]:
        """Stop the reader threads. This must complete before the engine is closed."""

    def stop(self) -> Deferred[None]:
        """Drain and stop the I/O threads. The engine must be closed first."""


OpenDisk = Callable[[], Disk]
"""Opens a node's disk when the node starts. Raises `StorageFault`."""


@frees_space
def _force_write(txn: Transaction) -> None:
    """Force a commit to write to disk, without changing any row."""
    txn.put("meta", b"probe", b"")
    txn.delete("meta", b"probe")


class LocalDisk:
    """The data directory `data_dir`, with LMDB in `store/` and chunk files in `chunks/`.

    `on_damage` is passed to `LmdbEngine`. `neighbor_dirs` are the data directories of the host's
    processes, which may share this disk.
    """

    def __init__(
        self,
        data_dir: str | os.PathLike[str],
        reactor: INodeReactor,
        on_damage: Callable[[str], object] = lambda reason: None,
        neighbor_dirs: Sequence[Path] = (),
    ) -> None:
        self._data_dir = os.fspath(data_dir)
        make_private_directory(self._data_dir)
        self._writer = WorkerThreads(reactor)
        self._chunk_threads = WorkerThreads(reactor, "chunks", CHUNK_THREADS)
        self._readers = WorkerThreads(reactor, "reader", READ_THREADS)
        self.engine = LmdbEngine(
            os.path.join(data_dir, "store"),
            reserve_bytes=RESERVE_BYTES,
            preallocated_bytes=PREALLOCATED_BYTES,
            on_damage=on_damage,
        )
        self._seconds = reactor.seconds
        detector = BlockedThreadDetector(reactor.seconds, self._read_io_waits)
        self.health = DiskHealthTracker(reactor.seconds, detector.check_blocked)
        self._run_commit = self.health.watch("store", self._writer.run)
        self.run: Executor = self._run_commit
        self._label_writer = Repeater(reactor, self._refresh_label)
        self._label_lock = threading.Lock()
        self._labelled_at = -inf
        self.preloader = Preloader(self._readers.run)
        self.health.quarantined = find_quarantined_data(self._data_dir)
        self._current_label: Callable[[], tuple[ChunkDirectoryLabel, bytes]] | None = None
        self._restore_count = 0
        neighbor_copies = [path / "store" / COPY_FOLDER for path in neighbor_dirs]
        run_in_chunk_thread = self.health.guard("chunks", self._chunk_threads.run, CHUNK_THREADS)
        self.chunks = FileChunks(
            os.path.join(data_dir, "chunks"),
            run_in_chunk_thread,
            reserve_bytes=RESERVE_BYTES,
            warm=WarmChunkReader(reactor.seconds),
            optional_copies=OptionalCopies([self.engine.copy_dir, *neighbor_copies], reactor),
        )
        self._describe_devices(run_in_chunk_thread)

    def _describe_devices(self, run_in_chunk_thread: Executor) -> None:
        store_dir, chunks_dir = Path(self._data_dir, "store"), Path(self._data_dir, "chunks")
        self.engine.has_own_disk = store_dir.stat().st_dev != chunks_dir.stat().st_dev
        if self.engine.has_own_disk:  # The chunks are presumably on the slower disk.
            self.chunks.bulk_sync.paths_min = HARD_DISK_PATHS_MIN
        if self.engine.has_own_disk or store_dir.is_symlink():
            self.chunks.notes = FileChunkNotes(chunks_dir, run_in_chunk_thread)
            self.run = self._run_and_label
        self.health.metadata_dir = str(store_dir.resolve().parent)
        self.health.measure_space = self._measure_space
        self.health.space = self._measure_space()
        for name, sync_times in (
            ("store", self.engine.sync_times),
            ("chunks", self.chunks.sync_times),
        ):
            sync_times.seconds = self._seconds
            folder = os.path.join(self._data_dir, name)
            self.health.sync_times[folder] = sync_times
            self.health.backing_devices |= identify_devices(folder)

    def maintain_label(
        self, current_label: Callable[[], tuple[ChunkDirectoryLabel, bytes]]
    ) -> None:
        """Write the label from `current_label()` now, at each disk check, and at shutdown."""
        self._current_label = current_label
        self._write_label()

    def _run_and_label[T](self, call: Callable[[], T], /) -> Deferred[T]:
        """Let the label follow each commit, so that a crash does not hide an older store."""

        def wake_writer(result: T) -> T:
            self._label_writer.wake(max(self._labelled_at + LABEL_INTERVAL_S - self._seconds(), 0))
            return result

        return self._run_commit(call).addCallback(wake_writer)

    async def _refresh_label(self) -> None:
        self._labelled_at = self._seconds()
        await self._chunk_threads.run(partial(self._write_label, sync=False))

    def check(self) -> Deferred[None]:
        started_at = self._seconds()
        # Only the store check runs on the commit thread, so the rest cannot delay commits.
        check = self._writer.run(self._check_store)
        check.addBoth(lambda fault: self._chunk_threads.run(partial(self.check_chunks, fault)))
        return check.addCallbacks(self.check_passed, self._check_failed, (started_at,))

    def _read_io_waits(self) -> IoWaits:
        return {**self._writer.read_io_waits(), **self._chunk_threads.read_io_waits()}

    def _check_store(self) -> None:
        self.engine.check()
        self.engine.maintain()
        self.health.free_page_bytes = self._measure_free_pages()
        if self.health.has_fault("store") or self.engine.sync_times.is_suspected_slow:
            sole_outcome(self.engine.commit([_force_write]))

    def _check_file_size_limit(self) -> None:
        """Raise `ProcessLimitReached` if writes fail, and a chunk or the store is too large."""
        limit = read_file_size_limit()
        needed_bytes = self.engine.bytes_used() - self.health.free_page_bytes + PROBE_BYTES
        if self.health.is_full and limit < max(needed_bytes, CHUNK_BYTES_MAX):
            raise ProcessLimitReached(
                f"The file size limit of its process is only {format_size(limit)}."
            )

    def _measure_free_pages(self) -> int:
        """Return 0 while the disk has so much space that they make no difference."""
        is_ample = self.health.space is None or self.health.space.store_free > 2 * HEADROOM_MAX
        if is_ample and not self.health.is_full:
            return 0
        usage = self.engine.measure_usage()
        return usage.file_bytes - usage.used_bytes

    def _measure_space(self) -> DiskSpace:
        """Return the usage of the disk with the chunks, and of the store's if that is another."""
        store_dir, chunks_dir = (os.path.join(self._data_dir, name) for name in ("store", "chunks"))
        space = disk_space(chunks_dir if is_dir(chunks_dir, if_unknown=False) else self._data_dir)
        if not (self.engine.has_own_disk and is_dir(store_dir, if_unknown=False)):
            return space
        store_space = disk_space(store_dir)
        return replace(space, metadata_size=store_space.size, metadata_free=store_space.free)

    def _write_label(self, *, sync: bool = True) -> None:
        if self._current_label is not None:
            with self._label_lock, suppress(StorageFault, OSError):
                self.chunks.folders.check()
                write_label(Path(self._data_dir), *self._current_label(), sync=sync)

    def check_chunks(self, store_fault: Failure | None = None) -> tuple[DiskSpace, int]:
        if self.chunks.folders.restore_count > self._restore_count:
            self._restore_count = self.chunks.folders.restore_count
            self.chunks.needs_audit = True
        self._write_label()
        self.health.quarantined = find_quarantined_data(self._data_dir)
        if store_fault is not None:
            store_fault.raiseException()
        # Record the usage first, because the checks below raise on a full disk.
        self.health.was_full = self.health.is_full
        self.health.space = space = self._measure_space()
        if self.chunks.next_count() is not None:
            store_bytes = 0 if self.engine.has_own_disk else self.engine.bytes_used()
            self.health.own_bytes = store_bytes + self.chunks.bytes_used()
        self.chunks.maintain()
        self._check_file_size_limit()
        if space.metadata_size and space.metadata_free < RESERVE_BYTES + PROBE_BYTES:
            with suppress(StorageFull):
                self.chunks.check()
            raise MetadataDiskFull
        # Under a quota, only a trial write shows whether a chunk fits.
        self.chunks.check(PROBE_BYTES if self.health.is_full else 1)
        if space.free < RESERVE_BYTES + PROBE_BYTES:
            raise StorageFull
        return space, self.chunks.folders.restore_count

    def check_passed(self, check_result: tuple[DiskSpace, int], started_at: float) -> None:
        self.health.limit_reason = ""
        self.health.clear_faults_before("store", started_at)
        self.health.record_passed_check(*check_result, started_at)

    def _check_failed(self, failure: Failure) -> None:
        fault = failure.value
        self.health.limit_reason = str(fault) if isinstance(fault, ProcessLimitReached) else ""
        if not isinstance(fault, StorageFault):
            fault = StorageFault(f"The data directory {self._data_dir} cannot be used: {fault}")
            fault.__cause__ = failure.value
        self.health.record_fault("check", fault)

    def stop_reading(self) -> Deferred[None]:
        return self._readers.stop()

    def stop(self) -> Deferred[None]:
        self._label_writer.stop()
        stopped = gatherResults([self._chunk_threads.stop(), self._writer.stop()])
        stopped.addCallback(lambda _: self.chunks.close())
        return stopped.addCallback(lambda _: self._write_label())
