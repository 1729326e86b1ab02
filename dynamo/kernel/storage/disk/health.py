"""The recent faults of a node's disk, and its free space.

`GET /v1/problems`, `/readyz`, the log and the metric `dynamo_disk_faults` report them to the
operator. A client only learns that its request failed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, MissingChunks, NotReady, StorageFault, StorageFull
from dynamo.kernel.storage.disk.quarantined_data import SetAside
from dynamo.kernel.storage.disk.sync_latency import SyncTimes
from dynamo.kernel.wire.node_info import DiskSpace
from dynamo.runtime.worker_threads import Run

_DAMAGE = (Corrupt, MissingChunks)
"""Corrupt data is counted and repaired by `dynamo.kernel.repair.corruption_repair`, not
here."""

T = TypeVar("T")

REMEMBERED_S = 30.0
"""Seconds for which a fault counts after it was last seen. It may have stopped all writes."""

HANGS_S = 10.0
"""If the disk does not answer for so many seconds, it counts as hanging."""

SILENT = "The disk of this node does not answer."

RESTORED_S = 3600.0
"""Seconds for which folders that had disappeared are reported."""


class DiskHealth:
    """The faults and the free space of one disk.

    `seconds` is a monotonic clock.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._last: dict[str, tuple[float, str]] = {}
        self._open: Counter[str] = Counter()
        """The calls that have not ended, by part of the disk."""
        self._moved_at: dict[str, float] = {}
        """The time at which each part has last ended a call, or has ceased to be idle."""
        self._full_at: float | None = None
        self.refused_at = float("-inf")
        """The last time that a write was refused for lack of space."""
        self.space: DiskSpace | None = None
        """The size of the disk and its free space, None if unknown."""
        self.bytes_per_day: int | None = None
        """The pace at which the disk fills, if somebody measures it
        (`dynamo.ops.capacity.store`)."""
        self.set_aside = SetAside()
        self.limit = ""
        """A sentence if the store cannot grow although the disk has room."""
        self._restored = 0
        self._restored_at: float | None = None
        self.syncs: dict[str, SyncTimes] = {}
        """The times of the syncs in each folder."""
        self.faults: Counter[str] = Counter()
        """The number of faults by part of the disk: store, chunks, check."""

    def watch(self, part: str, run: Run) -> Run:
        """Return a `Run` like `run` that also notes the faults of its calls."""

        def watched(call: Callable[[], T], /) -> Deferred[T]:
            if not self._open[part]:
                self._moved_at[part] = self._seconds()
            self._open[part] += 1
            # If the caller gives up, only `done` is cancelled. The call is still in the queue.
            done: Deferred[Any] = Deferred()
            run(call).addBoth(self._note_faults, part).chainDeferred(done)
            return done

        return watched

    def guard(self, part: str, run: Run, threads: int) -> Run:
        """Return what `watch` does. While all `threads` hang, further calls fail with `NotReady`.

        They would keep their data in memory for as long as the disk hangs.
        """
        watched = self.watch(part, run)

        def guarded(call: Callable[[], T], /) -> Deferred[T]:
            if self._open[part] >= threads and self.is_silent(part, HANGS_S):
                return fail(NotReady(SILENT))
            return watched(call)

        return guarded

    def is_silent(self, part: str, seconds: float) -> bool:
        """Return True if a part has calls, and has ended none for so many seconds."""
        return self._open[part] > 0 and self._seconds() - self._moved_at[part] >= seconds

    def note(self, part: str, fault: StorageFault) -> None:
        """Note that a part of the disk could not do its work."""
        self.faults[part] += 1
        if isinstance(fault, StorageFull):
            self._full_at = self.refused_at = self._seconds()
        else:
            self._last[part] = (self._seconds(), str(fault))

    def has_fault(self, part: str) -> bool:
        """Return True if a part has failed, and was not seen to work since."""
        return part in self._last

    def note_working(self, part: str, since: float) -> None:
        """Note that a part has passed a test that began at the time `since`."""
        if part in self._last and self._last[part][0] < since:
            del self._last[part]

    def space_with_pace(self) -> DiskSpace | None:
        """Return `space` with the pace at which the disk fills."""
        if self.space is None or self.bytes_per_day is None:
            return self.space
        return replace(self.space, bytes_per_day=self.bytes_per_day)

    def note_room(self, space: DiskSpace, restored: int, since: float) -> None:
        """Note that the disk can be written, and how much space it has.

        `restored` says how often missing folders were made again so far. `since` is the time at
        which the check began.
        """
        self.space = space
        self._last.pop("check", None)
        if self._full_at is not None and self._full_at < since:
            self._full_at = None  # A single file was too large, or somebody has made room.
        if restored > self._restored:
            self._restored, self._restored_at = restored, self._seconds()

    @property
    def failing(self) -> tuple[str, ...]:
        """The recent faults, as sentences."""
        since = self._seconds() - REMEMBERED_S
        return tuple(dict.fromkeys(why for at, why in self._last.values() if at >= since))

    @property
    def full(self) -> bool:
        """True if a write was refused for lack of room lately, and no check has found any since."""
        return self._full_at is not None and self._seconds() - self._full_at <= REMEMBERED_S

    @property
    def restored(self) -> int:
        """The number of times that folders had disappeared, or 0 if that was over an hour ago."""
        at = self._restored_at
        return self._restored if at is not None and self._seconds() - at <= RESTORED_S else 0

    def _note_faults(self, result: T, part: str) -> T:
        self._open[part] -= 1
        self._moved_at[part] = self._seconds()
        outcomes: Sequence[object] = result if isinstance(result, list) else ()
        if isinstance(result, Failure):
            outcomes = (result.value,)
        for outcome in outcomes:
            if isinstance(outcome, StorageFault) and not isinstance(outcome, _DAMAGE):
                self.note(part, outcome)
                break  # The jobs of one commit fail together, so they count as one fault.
        return result
