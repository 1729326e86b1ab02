"""The background task that measures the store, and compacts it when that is due."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from random import Random
from typing import Literal, NamedTuple, TypeVar

from twisted.internet.defer import CancelledError
from twisted.internet.task import deferLater

from dynamo.bounds import backoff
from dynamo.errors import DynamoError, StorageFault, StorageFull
from dynamo.features.compaction.copier import RowCopier
from dynamo.features.compaction.rules import GAIN_BYTES_MIN, CompactionPolicy, Usage
from dynamo.features.compaction.turns import CompactionTurns
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.log import make_logger
from dynamo.text.phrases import format_size

POLL_S = (2, 5)
"""The range of the polling interval. It varies, so that two members do not keep claiming the turn
at the same moment."""

RETRY_S = 30.0
RETRY_MAX_S = 3600.0

FINAL_ROWS_MAX = 500
CATCH_UP_STEPS_MAX = 20
"""The last step delays commits. Up to this many steps before it reduce it to `FINAL_ROWS_MAX`."""

Destination = Literal["home", "spare", "nowhere"]

T = TypeVar("T")

log = make_logger()


class CompactionError(NamedTuple):
    """An exception without its traceback, which would keep a snapshot of the store open."""

    kind: type[DynamoError]
    message: str


class StoreCompactor(Task):
    name = "compaction"
    idle_s = float(POLL_S[1])

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._engine = kernel.storage.engine
        self._clock = kernel.env.reactor
        self._in_reader = kernel.storage.disk.preloader.run
        self._turns = CompactionTurns(kernel.cluster.view, kernel.storage.disk.health, self._clock)
        self._rng = Random(kernel.cluster.identity.boot)
        self._copier: RowCopier | None = None
        self._finished_rows = 0
        self._failures = 0
        self._retry_at = -inf
        self.policy = CompactionPolicy()
        self.usage: Usage | None = None
        """The last measurement, or None while the store is too small to matter."""
        self.error: CompactionError | None = None
        """Why the last attempt has failed, while another is needed."""

    @property
    def is_copying(self) -> bool:
        return self._copier is not None

    async def step(self) -> bool:
        if self._engine.bytes_used() < GAIN_BYTES_MIN and not self._engine.spare_file:
            self.usage = None
            return False
        self.idle_s = self._rng.randint(*POLL_S)
        is_waiting = False
        try:
            usage = await self._measure()
            is_due = self.policy.observe(usage, self._clock.seconds(), is_hurried=self.is_hurried())
            if not (self.policy.gain_bytes or self._engine.spare_file):
                self.error, self._failures, self._retry_at = None, 0, -inf
            elif self.choose_destination(usage) != "nowhere" and (
                self._clock.seconds() >= self._retry_at
            ):
                is_waiting = not ((is_due or self._engine.spare_file) and await self._turns.claim())
                if not is_waiting:
                    await self._compact(usage)
        finally:
            self._turns.release(is_waiting=is_waiting)
        if not (is_waiting and self.is_hurried()):
            return False
        await deferLater(self._clock, self.idle_s)  # The runner would not pause a hurried task.
        return True

    def choose_destination(self, usage: Usage) -> Destination:
        needs_spare = not usage.fits_home or bool(self.error and self.error.kind is StorageFull)
        # A snapshot of the store's disk would lack a file in the spare directory.
        is_barred = self._engine.spare_file or self._kernel.background.snapshot_hold.is_active()
        if needs_spare and usage.fits_spare and not is_barred:
            return "spare"
        is_returning = self._engine.spare_file and usage.needed_bytes <= usage.free_bytes
        return "home" if usage.fits_home or is_returning else "nowhere"

    def progress(self) -> tuple[int, int]:
        if (copier := self._copier) is None:
            return self._finished_rows, 0
        remaining_rows = max(copier.total_rows - copier.copied_rows, 1)
        return self._finished_rows + copier.copied_rows, remaining_rows

    def hurry(self) -> None:
        self._retry_at = -inf

    async def _measure(self) -> Usage:
        self.usage = Usage(*await self._in_reader(self._engine.measure_usage), RESERVE_BYTES)
        return self.usage

    async def _compact(self, usage: Usage) -> None:
        try:
            if await self._replace_file(usage) and self._engine.spare_file:
                # Return at once, before uploads take the space that the old file has left.
                await self._replace_file(await self._measure())
        except DynamoError as error:
            self.error = CompactionError(type(error), str(error))
            self._retry_at = self._clock.seconds() + backoff(self._failures, RETRY_S, RETRY_MAX_S)
            self._failures += 1
        await self._measure()

    async def _replace_file(self, usage: Usage) -> bool:
        """Return False if the copy does not fit, or the operator has interrupted it."""
        if (destination := self.choose_destination(usage)) == "nowhere":
            return False
        started_at = self._clock.seconds()
        copier = self._copier = await self._between_commits(
            partial(RowCopier, self._engine, usage.copy_bytes, uses_spare=destination == "spare")
        )
        try:
            if is_complete := await self._copy_rows(copier, usage, destination):
                await self._between_commits(copier.finish)
        except CancelledError:
            raise  # The node stops, and a thread may still use the copy. The engine closes it.
        except Exception:
            await self._close(copier)
            raise
        await self._close(copier)
        if is_complete:
            self.error, self._failures = None, 0
            self.policy.record_compaction(self._clock.seconds())
            log.info(
                "Compacted the database from {before} to {after} in {seconds:.1f} s{where}.",
                before=format_size(usage.file_bytes),
                after=format_size(self._engine.bytes_used()),
                seconds=self._clock.seconds() - started_at,
                where=f", into {self._engine.spare_file}" if self._engine.spare_file else "",
            )
        return is_complete

    async def _copy_rows(self, copier: RowCopier, usage: Usage, destination: Destination) -> bool:
        while not copier.has_scanned:
            await self.throttle()
            if self.name in self._kernel.background.runner.paused:
                return False
            await self._between_commits(copier.collect_changes)
            await self._in_reader(copier.step)
        for _ in range(CATCH_UP_STEPS_MAX):
            if await self._between_commits(copier.collect_changes) <= FINAL_ROWS_MAX:
                break
            await self._in_reader(copier.step)
        return self.choose_destination(usage) == destination

    async def _between_commits(self, call: Callable[[], T]) -> T:
        """Run a call on the commit thread. Its errors must not count as faults of the disk."""

        def catch_fault() -> T | StorageFault:
            try:
                return call()
            except StorageFault as fault:
                return fault

        result = await self._kernel.storage.committer.between_commits(catch_fault)
        if isinstance(result, StorageFault):
            raise result
        return result

    async def _close(self, copier: RowCopier) -> None:
        self._copier = None
        self._finished_rows += copier.copied_rows
        await self._in_reader(copier.close)
