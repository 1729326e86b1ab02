"""Tracks a disk's recent errors and free space.

Operators see them in `GET /v1/problems`, `/readyz`, the log and `dynamo_disk_faults`.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Literal, NamedTuple

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from dynamo.api.model import DiskSpace
from dynamo.errors import Corrupt, MissingChunks, NotReady, Overloaded, StorageFault, StorageFull
from dynamo.kernel.storage.disk.files import MetadataDiskFull, WriteFault
from dynamo.kernel.storage.disk.quarantined_data import QuarantinedData
from dynamo.kernel.storage.disk.sync_latency import SyncLatencyTracker
from dynamo.runtime.worker_threads import Executor

FAULT_REPORTED_S = 30.0
"""Seconds for which a disk error is still reported after its last occurrence."""

HANG_TIMEOUT_S = 10.0
"""Seconds without progress after which a disk counts as hung, if a thread is blocked on it."""

UNRESPONSIVE_MESSAGE = "The disk of this node is unresponsive."

RESTORE_REPORTED_S = 3600.0
"""How long recreated directories are reported."""


class DiskStalled(StorageFault):
    """Local commits are late, and this write is guaranteed not to be among them."""

    def __init__(self) -> None:
        super().__init__("This node is slow to commit. It is overloaded, or waits for its disk.")


_NOT_DISK_FAULTS = (Corrupt, MissingChunks, DiskStalled)
"""`dynamo.kernel.repair.corruption_repair` handles damage, and a late commit is no disk error."""


class _RecordedFault(NamedTuple):
    at: float
    message: str
    is_write: bool
    error_number: int | None


class DiskHealthTracker:
    """The errors and free space of one disk. `seconds` is a monotonic clock.

    `check_blocked` returns True if a thread is blocked on the disk. By default, any delay is
    attributed to the disk.
    """

    def __init__(
        self, seconds: Callable[[], float], check_blocked: Callable[[], bool] = lambda: True
    ) -> None:
        self._seconds = seconds
        self.check_blocked = check_blocked
        self._last_faults: dict[str, _RecordedFault] = {}
        self._in_flight: Counter[str] = Counter()
        """Calls in flight, by component."""
        self._progress_at: dict[str, float] = {}
        """When each component last completed a call or became busy."""
        self._full_at: float | None = None
        self._is_metadata_full = False
        self.space: DiskSpace | None = None
        self.metadata_dir = ""
        """The directory that contains the store."""
        self.own_bytes: int | None = None
        """The size of this member's files when `space` was measured, or None if unknown."""
        self.was_full = False
        """True if the disk was already full when `space` was measured."""
        self.measure_space: Callable[[], DiskSpace | None] = lambda: self.space
        """Returns the present usage, whereas `space` is that of the last check."""
        self.free_page_bytes = 0
        """The space inside the store's file that new rows can reuse. `HeadroomGuard` deducts its
        rows until the next measurement."""
        self.backing_devices: frozenset[str] = frozenset()
        """The ids of the file systems and disks below the store and the chunks."""
        self.bytes_per_day: int | None = None
        """The growth rate of disk usage, set by `dynamo.ops.capacity.store`."""
        self.quarantined = QuarantinedData()
        self.limit_reason = ""
        """Why the store cannot grow despite free disk space, or ""."""
        self.compaction: Literal["", "waiting", "active"] = ""
        """The state of a compaction that will free space, set by `dynamo.features.compaction`."""
        self._restore_count = 0
        self._restored_at: float | None = None
        self.sync_times: dict[str, SyncLatencyTracker] = {}
        """Sync latencies by directory."""
        self.faults: Counter[str] = Counter()
        """Error counts by component: "store", "chunks" or "check"."""

    def watch(self, component: str, run: Executor) -> Executor:
        """Wrap an executor so that its progress and errors are recorded under `component`."""

        def run_watched[T](call: Callable[[], T], /) -> Deferred[T]:
            if not self._in_flight[component]:
                self._progress_at[component] = self._seconds()
            self._in_flight[component] += 1
            # Cancellation only affects `deferred`; the call stays queued.
            deferred: Deferred[Any] = Deferred()
            run(call).addBoth(self._record_outcome, component).chainDeferred(deferred)
            return deferred

        return run_watched

    def guard(self, component: str, run: Executor, threads: int) -> Executor:
        """Like `watch`, but reject new calls while all `threads` make no progress.

        Queued calls would otherwise hold their data in memory indefinitely.
        """
        run_watched = self.watch(component, run)

        def run_guarded[T](call: Callable[[], T], /) -> Deferred[T]:
            if self._in_flight[component] >= threads and self.is_stalled(component, HANG_TIMEOUT_S):
                if self.check_blocked():
                    return fail(NotReady(UNRESPONSIVE_MESSAGE))
                return fail(Overloaded("disk queue"))
            return run_watched(call)

        return run_guarded

    def is_stalled(self, component: str, timeout_s: float) -> bool:
        """Return True if a busy component has completed no call for `timeout_s`."""
        return (
            self._in_flight[component] > 0
            and self._seconds() - self._progress_at[component] >= timeout_s
        )

    def record_fault(self, component: str, fault: StorageFault) -> None:
        """Record a component's storage error."""
        self.faults[component] += 1
        if isinstance(fault, StorageFull):
            self._is_metadata_full = {
                "store": bool(self.space and self.space.metadata_size),
                "check": isinstance(fault, MetadataDiskFull),
            }.get(component, self.is_metadata_full)
            self._full_at = self._seconds()
        else:
            self._last_faults[component] = _RecordedFault(
                self._seconds(),
                str(fault),
                is_write=isinstance(fault, WriteFault),
                error_number=getattr(fault.__cause__, "errno", None),
            )

    def has_fault(self, component: str) -> bool:
        """Return True if a component has failed and has not passed a check since."""
        return component in self._last_faults

    def clear_faults_before(self, component: str, started_at: float) -> None:
        """Clear a component's errors that predate a successful check begun at `started_at`."""
        if component in self._last_faults and self._last_faults[component].at < started_at:
            del self._last_faults[component]

    def space_with_growth_rate(self) -> DiskSpace | None:
        """Return the disk usage together with its growth rate."""
        if self.space is None or self.bytes_per_day is None:
            return self.space
        return replace(self.space, bytes_per_day=self.bytes_per_day)

    def record_passed_check(self, space: DiskSpace, restore_count: int, started_at: float) -> None:
        """Record a successful disk check that began at `started_at`.

        `restore_count` counts how often missing directories have been recreated.
        """
        self.space = space
        self._last_faults.pop("check", None)
        if self._full_at is not None and self._full_at < started_at:
            self._full_at = None  # One file was too large, or space has been freed.
        if restore_count > self._restore_count:
            self._restore_count = restore_count
            self._restored_at = self._seconds()

    @property
    def recent_errors(self) -> tuple[str, ...]:
        """The messages of recent disk errors."""
        return tuple(dict.fromkeys(fault.message for fault in self._list_recent_faults()))

    @property
    def is_read_only(self) -> bool:
        """True if there are recent errors, and only writes have caused them."""
        return {fault.is_write for fault in self._list_recent_faults()} == {True}

    @property
    def error_numbers(self) -> frozenset[int]:
        """The `errno` values that have caused recent errors."""
        return frozenset(filter(None, (fault.error_number for fault in self._list_recent_faults())))

    def _list_recent_faults(self) -> list[_RecordedFault]:
        cutoff = self._seconds() - FAULT_REPORTED_S
        return [fault for fault in self._last_faults.values() if fault.at >= cutoff]

    @property
    def is_full(self) -> bool:
        """True if a write recently failed for lack of space, and no check has passed since."""
        return self._full_at is not None and self._seconds() - self._full_at <= FAULT_REPORTED_S

    @property
    def is_metadata_full(self) -> bool:
        """True if `is_full` holds for a disk that has only the store."""
        return self.is_full and self._is_metadata_full

    @property
    def rejects_writes(self) -> bool:
        """True if the disk is full, or has failed its last check, which includes a write."""
        return self.is_full or self.has_fault("check")

    @property
    def devices(self) -> tuple[str, ...]:
        """All ids by which another member can tell that it shares this disk."""
        return tuple(sorted(self.backing_devices.union([self.space.id] if self.space else ())))

    @property
    def recent_restores(self) -> int:
        """How often directories were recreated, or 0 if none was within the last hour."""
        restored_at = self._restored_at
        return (
            self._restore_count
            if restored_at is not None and self._seconds() - restored_at <= RESTORE_REPORTED_S
            else 0
        )

    def _record_outcome[T](self, result: T, component: str) -> T:
        self._in_flight[component] -= 1
        self._progress_at[component] = self._seconds()
        outcomes: Sequence[object] = result if isinstance(result, list) else ()
        if isinstance(result, Failure):
            outcomes = (result.value,)
        for outcome in outcomes:
            if isinstance(outcome, StorageFault) and not isinstance(outcome, _NOT_DISK_FAULTS):
                self.record_fault(component, outcome)
                break  # The jobs of one commit fail together, so they count as one fault.
        return result
