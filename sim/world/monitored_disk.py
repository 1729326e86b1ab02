"""A simulated drive that reports its free space and its errors, and can have read errors."""

import random
from typing import Any, cast

from twisted.internet.defer import Deferred, succeed

from dynamo.api.model import DiskSpace
from dynamo.errors import StorageFault, StorageFull
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.records import record_rows
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.storage.row_codec import FRAGMENT
from sim.world.disk import SimDisk, SimulatedDrive
from sim.world.disk_chunks import BlockingCall, SimChunkStore
from sim.world.disk_timing import DiskThreadScheduler, Scheduler
from sim.world.memory_engine import AMPLE_BYTES, SimEngine

READ_ERROR = "Input/output error"

_CHANGING_EVENTS = ("wiped", "rolled_back", "crash", "chunk_flipped", "record_flipped")


class MonitoredDrive(SimulatedDrive):
    """A drive that feeds `DiskHealthTracker` as `LocalDisk` does. It is full if no chunk fits."""

    def __init__(
        self, scheduler: Scheduler, rng: random.Random, name: str, chunk_bytes: int
    ) -> None:
        super().__init__(scheduler, rng)
        self.name = name
        self.device = name
        self.seconds = scheduler.seconds
        self._chunk_bytes = chunk_bytes
        self.unreadable: set[bytes] = set()
        """The chunks that are intact, but whose reads fail."""
        self.failed_reads: set[bytes] = set()
        """The unreadable chunks that the current process has tried to read."""
        self.damaged_rows: set[bytes] = set()
        """The rows that have been corrupt at some time since the current process started."""

    @property
    def bytes_used(self) -> int:
        return self._store.bytes_used() + self.chunk_files.bytes_used

    @property
    def bytes_free(self) -> int:
        free_bytes = self.free_space()
        return AMPLE_BYTES if free_bytes is None else free_bytes

    @property
    def is_full(self) -> bool:
        return self.bytes_free < self._chunk_bytes

    @property
    def revision(self) -> tuple[int, int, int]:
        """A value that changes whenever the stored data does."""
        faults = sum(self.counts[event] for event in _CHANGING_EVENTS)
        return self._store.commit_number, self.chunk_files.change_count, faults

    def measure_space(self) -> DiskSpace:
        """Return the space as a file system reports it, which includes the node's reserve."""
        free_bytes = RESERVE_BYTES + self.bytes_free
        return DiskSpace(free_bytes + self.bytes_used, free_bytes, self.device)

    def flip_record_bit(self, *arguments: Any, **options: Any) -> str | None:
        description = super().flip_record_bit(*arguments, **options)
        self.damaged_rows |= self.list_corrupt_rows()
        return description

    def list_corrupt_rows(self) -> set[bytes]:
        """Return the rows of records and fragments that await their repair."""
        view = self.view()
        fragments = view.scan(FRAGMENTS, b"")
        rows = {row for row, data in fragments if not FRAGMENT.decode_intact(row, data)}
        for table in record_rows.TABLES:
            for row, data in view.scan(table, b""):
                if record_rows.decode_stored(table, row, data).is_corrupt:
                    rows.add(row)
        return rows

    def end_read_errors(self) -> None:
        self.unreadable.clear()
        self.failed_reads.clear()

    def _make_disk(self, process: DiskThreadScheduler, engine: SimEngine) -> SimDisk:
        self.failed_reads.clear()
        self.damaged_rows = self.list_corrupt_rows()
        return _MonitoredDisk(self, process, engine)


class _MonitoredDisk(SimDisk):
    def __init__(
        self, drive: MonitoredDrive, process: DiskThreadScheduler, engine: SimEngine
    ) -> None:
        health = DiskHealthTracker(drive.seconds)
        health.measure_space = drive.measure_space
        health.space = drive.measure_space()
        super().__init__(process, engine, _MonitoredChunkStore(drive, process, health))
        self._drive = drive
        self.health = health
        self.run = health.watch("store", self.writer.run)

    def check(self) -> Deferred[None]:
        self.health.record_passed_check(self._drive.measure_space(), 0, self._drive.seconds())
        if self._drive.is_full:
            self.health.record_fault("check", StorageFull())
        return succeed(None)


class _MonitoredChunkStore(SimChunkStore):
    def __init__(
        self, drive: MonitoredDrive, process: DiskThreadScheduler, health: DiskHealthTracker
    ) -> None:
        super().__init__(drive.chunk_files, process, drive.free_space)
        self._drive = drive
        # Simulated calls are generators and not functions, but `watch` only passes them on.
        self._monitored_submit = health.watch("chunks", cast(Any, super()._submit))

    def _submit(self, call: BlockingCall) -> Deferred[Any]:
        return self._monitored_submit(cast(Any, call))

    def _read(self, digest: bytes, start: int, stop: int | None) -> BlockingCall:
        if digest in self._drive.unreadable and digest in self._files.live:
            self._drive.failed_reads.add(digest)
            raise StorageFault(f"A chunk file cannot be read ({READ_ERROR}).")
        return (yield from super()._read(digest, start, stop))

    def _write(
        self, digest: bytes, data: bytes, uses_reserve: bool, defers_sync: bool
    ) -> BlockingCall:
        if digest in self._drive.unreadable and digest in self._files.live:
            raise StorageFault(f"A chunk file cannot be replaced ({READ_ERROR}).")
        return (yield from super()._write(digest, data, uses_reserve, defers_sync))
