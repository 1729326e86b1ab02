"""The simulated disk behind the interfaces of the real one, for the contract tests of storage.

Each call moves the clock until the disk has answered.
"""

import random
from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.kernel.storage.disk.changed_rows import RowBeforeImages
from dynamo.kernel.storage.disk.engine import Job, LeafPageRun, TouchedPages
from sim.world.disk import LATENCY_S, SimDisk, SimulatedDrive
from sim.world.disk_chunks import SimChunkFileSystem, SimChunkStore
from sim.world.disk_timing import DiskLatencyModel, DiskThreadScheduler
from sim.world.memory_tables import StoreView
from tests.support.disk import now


def drive_on(clock: Clock, seed: int = 0, **more: Any) -> SimulatedDrive:
    return SimulatedDrive(clock, random.Random(seed), **more)


def wait[T](clock: Clock, done: Deferred[T]) -> T:
    """Move the clock until a Deferred fires or nothing more is scheduled. Return its result."""
    while not done.called and clock.calls:
        step(clock)
    return now(done)


def step(clock: Clock) -> None:
    """Move the clock to the next scheduled call, and make it."""
    clock.advance(max(0.0, clock.calls[0].getTime() - clock.seconds()))


class WaitingEngine:
    """The engine of a simulated disk. `commit` returns when the disk's thread has done it."""

    def __init__(
        self, before: WaitingEngine | None = None, *, bytes_max: int | None = None
    ) -> None:
        if before is None:
            self.clock = Clock()
            self.drive = drive_on(self.clock, bytes_max=bytes_max)
        else:
            self.clock, self.drive = before.clock, before.drive
            wait(self.clock, before.disk.stop())
        self.disk: SimDisk = self.drive.open()

    def view(self) -> StoreView:
        return self.disk.engine.view()

    def view_in_place(self) -> StoreView:
        return self.view()

    def snapshot(self) -> StoreView:
        return self.disk.engine.snapshot()

    def track_changes(self, changes: RowBeforeImages | None) -> None:
        self.disk.engine.track_changes(changes)

    def load(self, table: str, key: bytes) -> None:
        self.disk.engine.load(table, key)

    def touch_index(self, table: str, start: bytes, count: int) -> TouchedPages:
        return self.disk.engine.touch_index(table, start, count)

    def prefetch_value(self, table: str, key: bytes) -> int:
        return self.disk.engine.prefetch_value(table, key)

    def poll_prefetch(self, number: int) -> bool:
        return self.disk.engine.poll_prefetch(number)

    def evict_value(self, table: str, key: bytes) -> None:
        self.disk.engine.evict_value(table, key)

    def has_loaded(self, table: str, key: bytes, size: int) -> bool:
        return self.disk.engine.has_loaded(table, key, size)

    def count_pages(self, table: str) -> int:
        return self.disk.engine.count_pages(table)

    def measure_pages(self, table: str, start: bytes, count: int) -> LeafPageRun:
        return self.disk.engine.measure_pages(table, start, count)

    def commit(self, jobs: Sequence[Job]) -> list[Any]:
        return wait(self.clock, self.disk.run(lambda: self.disk.engine.commit(jobs)))

    def commit_number(self) -> int:
        return self.disk.engine.commit_number()

    def bytes_used(self) -> int:
        return self.disk.engine.bytes_used()

    def close(self) -> None:
        self.disk.engine.close()


class WaitingChunks(SimChunkStore):
    """The chunks of a simulated disk. Each Deferred has fired when it is returned."""

    def __init__(self, shelves: SimChunkFileSystem, clock: Clock) -> None:
        pace = DiskLatencyModel(clock, random.Random(0), LATENCY_S)
        super().__init__(shelves, DiskThreadScheduler(pace, []), lambda uses_reserve: None)
        self.clock = clock

    def write(self, digest: bytes, data: bytes, **options: bool) -> Deferred[None]:
        return self._waited(super().write(digest, data, **options))

    def read(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        return self._waited(super().read(digest, start, stop))

    def count_empty(self, first_bytes: Sequence[int]) -> Deferred[int]:
        return self._waited(super().count_empty(first_bytes))

    def list_digests(self, first: int) -> Deferred[list[bytes]]:
        return self._waited(super().list_digests(first))

    def _waited[T](self, done: Deferred[T]) -> Deferred[T]:
        while not done.called and self.clock.calls:
            step(self.clock)
        return done
