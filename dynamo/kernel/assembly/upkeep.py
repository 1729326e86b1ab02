"""The two background tasks that look after this node's own disk."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.background.runner import Runner, Task
from dynamo.kernel.events import Tell, tell_nobody
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.metrics import Metrics
from dynamo.kernel.quorum.barriers import WorkInFlight
from dynamo.kernel.repair.chunk_audit import ChunkAudit
from dynamo.kernel.repair.corruption_repair import CorruptionRepair
from dynamo.kernel.repair.scrub import Scrubber
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.row_repair import RowRepair


class Upkeep:
    """The scrub, which finds damage on this node's disk, and the task that repairs it."""

    def __init__(
        self,
        view: ClusterView,
        records: RecordStore,
        buckets: BucketTable,
        clock: IReactorTime,
        *,
        n: int,
        w: int | Literal["quorum"],
        bytes_per_second: int,
        interval: float,
        in_flight: WorkInFlight,
        corrupt: Callable[[str], object],
        verified: Callable[[int], object],
        tell: Tell = tell_nobody,
    ) -> None:
        """`n` and `w` are the cluster's defaults. `interval` is the time in seconds from the start
        of one scrub to the next. `corrupt(kind)` and `verified(count)` update metrics."""
        recovery = RowRepair(records)
        self.corruption_repair = CorruptionRepair(
            view,
            recovery,
            records.chunks,
            buckets,
            clock,
            n,
            w,
            corrupt,
            lambda: self._wake(),
            in_flight,
            tell,
        )
        self.scrub = Scrubber(
            recovery, self.corruption_repair, clock, bytes_per_second, interval, verified=verified
        )
        self.scrub.load()
        self._audit = ChunkAudit(records, self.corruption_repair)
        # Damage may be found before the runner exists. Then the first step of the task repairs it.
        self._wake: Callable[[], object] = lambda: None

    def start(self, runner: Runner) -> None:
        """Add both tasks to the runner."""
        progress = self.corruption_repair.progress
        runner.add(
            Task(
                "mending",
                self.corruption_repair.step,
                idle_s=5.0,
                progress=progress,
                is_restoring=lambda: progress()[1] > 0,
            )
        )
        scrub = Task("scrub", self._verify, idle_s=1.0, busy_s=0.02)
        self.scrub.is_hurried = lambda: scrub.hurried
        runner.add(scrub)
        self._wake = lambda: runner.wake("mending")

    async def _verify(self) -> bool:
        """Do a step of the audit of the chunks if one is due, otherwise a step of the scrub."""
        if not self._audit.is_due:
            return await self.scrub.step()
        await self._audit.step()
        return True


def build_upkeep(
    config: Settings,
    view: ClusterView,
    records: RecordStore,
    buckets: BucketTable,
    clock: IReactorTime,
    metrics: Metrics,
    in_flight: WorkInFlight,
    tell: Tell,
) -> Upkeep:
    """Return both tasks, set up as the configuration says."""
    return Upkeep(
        view,
        records,
        buckets,
        clock,
        n=config.replication.n,
        w=config.replication.w,
        bytes_per_second=config.repair.scrub_bytes_per_second,
        interval=config.repair.scrub_interval,
        in_flight=in_flight,
        corrupt=metrics.corruption_found,
        verified=metrics.items_verified,
        tell=tell,
    )
