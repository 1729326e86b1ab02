"""A simulated disk with fault injection.

A `SimulatedDrive` holds the data and outlives its node. Opening it yields a `SimDisk`, which uses
scheduled calls instead of threads. `memory_tables` and `disk_chunks` define what survives a kill or
a power cut. All randomness comes from the drive's `rng`, so runs are reproducible.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Set
from types import MappingProxyType
from typing import Any

import attrs
from twisted.internet.defer import Deferred, succeed

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.runtime.worker_threads import Executor
from sim.world.disk_chunks import SimChunkFileSystem, SimChunkStore
from sim.world.disk_timing import (
    DiskLatencyModel,
    DiskThreadScheduler,
    Scheduler,
    SimCommitThread,
    SimPreloader,
)
from sim.world.memory_engine import AMPLE_BYTES, SimEngine
from sim.world.memory_tables import (
    Changes,
    DriveReadHandle,
    MemoryStore,
    MemoryTable,
    StoreView,
)

LATENCY_S = (0.0002, 0.002)
"""The normal range of I/O latency, in seconds."""
RECORD_TABLES = ("records", "held")
"""The tables whose records `flip_record_bit` may corrupt."""


@attrs.frozen
class DriveSnapshot:
    """A copy of a whole data directory. It can be restored more than once."""

    tables: Mapping[str, MemoryTable]
    chunks: Mapping[bytes, bytes]

    commit_number: int
    """The sequence number of the last commit in the snapshot."""


class SimDisk:
    """An opened drive, as the `Disk` of a node."""

    def __init__(
        self, process: DiskThreadScheduler, engine: SimEngine, chunks: SimChunkStore
    ) -> None:
        self.process = process
        self.engine = engine
        self.chunks = chunks
        self.writer = SimCommitThread(process, engine)
        self.run: Executor = self.writer.run
        self.preloader = SimPreloader(process)
        self.health = DiskHealthTracker(lambda: 0.0)
        self._is_stopped = False

    @property
    def closed(self) -> bool:
        """Return True if the node has stopped using the drive, or is dead."""
        return self.process.dead or (self.engine.closed and self._is_stopped)

    def check(self) -> Deferred[None]:
        """Do nothing: simulated faults surface when the disk is used."""
        return succeed(None)

    def stop_reading(self) -> Deferred[None]:
        return succeed(None)

    def stop(self) -> Deferred[None]:
        writer_stopped = self.writer.stop()

        def mark_stopped(_: None) -> None:
            self._is_stopped = True

        return self.chunks.stop().addCallback(lambda _: writer_stopped).addCallback(mark_stopped)


class SimulatedDrive:
    """The disk of one machine, with its data and injected faults.

    `latency_s` is the range of I/O latency.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        rng: random.Random,
        *,
        latency_s: tuple[float, float] = LATENCY_S,
        bytes_max: int | None = None,
        has_cold_cache: bool = False,
    ) -> None:
        self._rng = rng
        self.latency = DiskLatencyModel(scheduler, rng, latency_s, has_cold_cache)
        self._store = MemoryStore()
        self.chunk_files = SimChunkFileSystem(scheduler.seconds)
        self._oracle_reader = DriveReadHandle()
        self._disk: SimDisk | None = None
        self.full = False
        """If True, every operation that needs space fails with `StorageFull`."""
        self.has_reserve = True
        """If False, a full drive also rejects commits that free space."""
        self.is_ssd_mounted = True
        """If False, commits fail."""
        self.bytes_max = bytes_max
        """Size of the drive in bytes, or None if it is unlimited."""
        self.counts: Counter[str] = Counter()
        """Event counts for tests:

        - "crash" and "kill"
        - "commit_kept", "chunk_kept" and "delete_kept": unsynced changes that survived
        - "commit_lost", "chunk_lost" and "delete_lost": unsynced changes that were lost
        - "torn": incomplete files that remained
        - "refused": operations rejected by a full disk
        - "chunk_flipped", "record_flipped", "wiped" and "rolled_back": injected faults
        """
        self.dead_references: list[Any] = []
        """Keeps the Deferreds of dead processes alive, because garbage collection would run the
        `finally` blocks of their coroutines."""

    def open(self) -> SimDisk:
        """Open the drive for a new process. Raises `StorageFault` if it is still in use."""
        if self.is_open:
            raise StorageFault("The data directory is in use by another process.")
        process = DiskThreadScheduler(self.latency, self.dead_references)
        engine = SimEngine(self._store, self.free_space, lambda: self.has_reserve)
        engine.check_mounted = self._check_ssd_mounted
        self.chunk_files.restore_unclaimed()
        self._disk = self._make_disk(process, engine)
        return self._disk

    def _check_ssd_mounted(self) -> None:
        if not self.is_ssd_mounted:
            raise StorageFault("The store was moved or deleted while this node runs.")

    def _make_disk(self, process: DiskThreadScheduler, engine: SimEngine) -> SimDisk:
        return SimDisk(process, engine, SimChunkStore(self.chunk_files, process, self.free_space))

    @property
    def is_open(self) -> bool:
        """Return True until the node that opened the drive has stopped completely or died."""
        return self._disk is not None and not self._disk.closed

    def free_space(self, uses_reserve: bool = False) -> int | None:
        """Return the free bytes: None if unlimited, and -1 if `full` is set.

        The reserve for erasure coding adds a quarter of `bytes_max`.
        """
        if self.full:
            self.counts["refused"] += 1
            return -1
        if self.bytes_max is None:
            return None
        size = self.bytes_max + (self.bytes_max // 4 if uses_reserve else 0)
        return max(0, size - self._store.bytes_used() - self.chunk_files.bytes_used)

    def crash(self) -> None:
        """Cut the power: a random subset of unsynced changes survives, and no Deferred fires."""
        self.counts["crash"] += 1
        self._resolve_inflight_commit(lambda: self._rng.random() < 0.5)
        self.chunk_files.crash(self._rng, self.counts)
        self._end_process()

    def kill(self) -> None:
        """Kill the process: all written data survives, synced or not, and no Deferred fires."""
        self.counts["kill"] += 1
        self._resolve_inflight_commit(lambda: True)
        self.counts["torn"] += sum(data is None for data in self.chunk_files.temp_files.values())
        self._end_process()

    @property
    def slowdown(self) -> float:
        """The latency multiplier for new operations."""
        return self.latency.slowdown

    @slowdown.setter
    def slowdown(self, factor: float) -> None:
        self.latency.slowdown = factor

    @property
    def stalled(self) -> bool:
        """True while the disk hangs. Afterwards, overdue operations complete in order."""
        return self.latency.stalled

    @stalled.setter
    def stalled(self, stalled: bool) -> None:
        self.latency.stalled = stalled
        if not stalled and self._disk is not None:
            self._disk.process.resume()

    def flip_chunk_bit(
        self, rng: random.Random, is_eligible: Callable[[bytes], bool] = lambda digest: True
    ) -> str | None:
        """Flip a bit in a random chunk whose digest satisfies the given predicate.

        Return a description of the bit, or None if no chunk is eligible.
        """
        digests = sorted(
            digest for digest, data in self.chunk_files.live.items() if data and is_eligible(digest)
        )
        if not digests:
            return None
        digest = rng.choice(digests)
        bit, data = _flip_bit(rng, self.chunk_files.live[digest])
        self.chunk_files.corrupt(digest, data)
        self.counts["chunk_flipped"] += 1
        return f"bit {bit} of chunk {digest.hex()}"

    def misread_chunks(self, digests: Iterable[bytes] = ()) -> None:
        """Return wrong bits for exactly these chunks from now on. Their files stay intact."""
        self.chunk_files.misread = set(digests)

    def flip_record_bit(
        self,
        rng: random.Random,
        is_eligible: Callable[[str, bytes, bytes], bool] = lambda table, row, value: True,
        is_preferred: Callable[[bytes], bool] = lambda row: True,
        table_names: Iterable[str] = RECORD_TABLES,
    ) -> str | None:
        """Flip a bit in a random eligible record, choosing a preferred row if there is one.

        Return a description, or None if no record is eligible. Open snapshots are corrupted too.
        """
        tables = self._store.tables
        candidates = [
            (name, key)
            for name in table_names
            for key in tables[name].keys
            if tables[name].values[key] and is_eligible(name, key, tables[name].values[key])
        ]
        candidates = [
            candidate for candidate in candidates if is_preferred(candidate[1])
        ] or candidates
        if not candidates:
            return None
        name, key = rng.choice(candidates)
        bit, tables[name].values[key] = _flip_bit(rng, tables[name].values[key])
        self.counts["record_flipped"] += 1
        return f"bit {bit} of the value at {key.hex()} in {name}"

    def leave_free_pages(self) -> None:
        """Make the store's file much larger than its rows, as a mass delete does."""
        self._store.unused_bytes = AMPLE_BYTES

    def wipe(self) -> None:
        """Delete the data directory. The drive must be closed."""
        self._restore(DriveSnapshot(MemoryStore().tables, {}, 0))
        self.chunk_files.unclaimed.clear()
        self.chunk_files.needs_audit = False
        self.counts["wiped"] += 1

    def snapshot(self) -> DriveSnapshot:
        """Copy the data directory, including unsynced changes. The drive must be closed."""
        self._check_closed()
        return self.snapshot_live()

    def snapshot_live(self) -> DriveSnapshot:
        """Copy the data directory atomically, even while a node uses it."""
        return DriveSnapshot(
            self._store.copy(), dict(self.chunk_files.live), self._store.commit_number
        )

    def roll_back(self, snapshot: DriveSnapshot) -> None:
        """Durably restore the data directory from a snapshot. The drive must be closed."""
        self._restore(snapshot)
        self.counts["rolled_back"] += 1

    def replace_ssd(self, snapshot: DriveSnapshot | None) -> None:
        """Restore only the database from a snapshot, or empty it. The drive must be closed."""
        snapshot = snapshot or DriveSnapshot(MemoryStore().tables, {}, 0)
        self.roll_back(attrs.evolve(snapshot, chunks=self.chunk_files.live))
        self.chunk_files.needs_audit = True

    def _restore(self, snapshot: DriveSnapshot) -> None:
        self._check_closed()
        self._store.tables = {name: table.copy() for name, table in snapshot.tables.items()}
        self._store.commit_number = snapshot.commit_number
        self.chunk_files.replace(snapshot.chunks)
        self.chunk_files.clear_temps()

    # Accessors for the oracle. They have no side effects, and consume no time or randomness.

    def stored_at(self, digest: bytes) -> float | None:
        """Return when a chunk was stored, or None if it is not here."""
        files = self.chunk_files
        return files.stored_at.get(digest) if digest in files.live else None

    def watch(self, on_commit: Callable[[Changes], None]) -> None:
        """Call `on_commit` with the changes of each durable commit, even during a crash."""
        self._store.on_commit = on_commit

    @property
    def chunks_durable(self) -> Mapping[bytes, bytes]:
        """The content of all synced chunks, by digest."""
        return MappingProxyType(self.chunk_files.durable)

    @property
    def chunks_flipped(self) -> Set[bytes]:
        """Digests of the chunks corrupted since their last write, even if deleted afterwards."""
        return self.chunk_files.flipped

    @property
    def chunks_quarantined(self) -> Set[bytes]:
        return self.chunk_files.quarantined

    @property
    def chunks_written(self) -> Mapping[bytes, bytes]:
        """The chunk files that exist now, including those whose names are not synced."""
        return MappingProxyType(self.chunk_files.live)

    def view(self) -> StoreView:
        """Return a snapshot of the durable tables."""
        return self._store.view(self._oracle_reader)

    def _resolve_inflight_commit(self, survives: Callable[[], bool]) -> None:
        """Decide whether the commit in flight survives the death of its process.

        It is lost during its first half, the data sync. During the second half, the meta page
        write, it survives a kill, and survives a power cut with a probability of 50%.
        """
        if self._disk is None or self._disk.closed or self._disk.engine.pending_commit is None:
            return
        engine = self._disk.engine
        if self._disk.writer.sync_progress() >= 0.5 and survives():
            self.counts["commit_kept"] += 1
            engine.publish_commit()
        else:
            self.counts["commit_lost"] += 1
            engine.pending_commit = None

    def _end_process(self) -> None:
        if self._disk is not None and not self._disk.closed:
            self._disk.engine.close()
            self._disk.process.dead = True
            self.dead_references.append(self._disk)
        self._disk = None

    def _check_closed(self) -> None:
        if self.is_open:
            raise RuntimeError("A node still uses this drive. Stop or kill the node first.")


def _flip_bit(rng: random.Random, data: bytes) -> tuple[int, bytes]:
    """Flip a random bit. Return its number and the changed data."""
    bit = rng.randrange(8 * len(data))
    flipped = bytearray(data)
    flipped[bit // 8] ^= 1 << bit % 8
    return bit, bytes(flipped)
