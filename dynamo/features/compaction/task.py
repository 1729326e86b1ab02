"""The background task that measures the store, and compacts it when that is due."""

from math import inf
from random import Random

import attrs
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError, StorageFull
from dynamo.features.compaction.retries import Setback, record_setback
from dynamo.features.compaction.rules import (
    GAIN_BYTES_MIN,
    CompactionPolicy,
    Route,
    Usage,
    choose_route,
)
from dynamo.features.compaction.runs import CopyRun
from dynamo.features.compaction.turns import CompactionTurns
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.log import make_logger
from dynamo.text.phrases import format_size

POLL_S = (2, 5)
"""The range of the polling interval. It varies, so that two members do not keep claiming the turn
at the same moment."""

AWAY_POLL_S = 1
"""The polling interval while the store is in the spare directory."""

log = make_logger()


class StoreCompactor(Task):
    name = "compaction"
    idle_s = float(POLL_S[1])
    needs_membership = False  # A store returns from the spare directory even before it joins.

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._engine = kernel.storage.engine
        self._clock = kernel.env.reactor
        self._in_reader = kernel.storage.disk.preloader.run
        self._turns = CompactionTurns(kernel.cluster.view, kernel.storage.disk.health, self._clock)
        self._rng = Random(kernel.cluster.identity.boot)
        self._run: CopyRun | None = None
        self._finished_rows = 0
        self.policy = CompactionPolicy()
        self.usage: Usage | None = None
        """The last measurement, or None while the store is too small to matter."""
        self.setback: Setback | None = None
        """It lasts until a compaction succeeds, or has nothing left to free."""
        self.old_copies: tuple[str, ...] = ()
        """The finished copies that this store has left in spare directories."""

    @property
    def is_copying(self) -> bool:
        return self._run is not None

    @property
    def is_paused(self) -> bool:
        return self.name in self._kernel.background.runner.paused

    @property
    def is_leaving(self) -> bool:
        """True once a hold can no longer prevent a move to the spare directory."""
        return self._run is not None and self._run.route is Route.TO_SPARE and self._run.is_swapping

    async def step(self) -> bool:
        if not self._engine.spare_file:
            # This comes first, because an unfinished copy may take the space of the next.
            await self._review_old_copies()
            if (
                self._engine.bytes_used() < GAIN_BYTES_MIN
                or not self._kernel.background.is_member()
            ):
                self.usage = self.setback = None
                return False
        is_waiting = False
        try:
            if not self._engine.spare_file:
                is_waiting = await self._compact_if_due()
            # The return follows in the same step, before uploads take the old file's space.
            if self._engine.spare_file:
                await self._return_from_spare()
        except DynamoError as error:
            self._record_setback(error)
        finally:
            self._turns.release(is_waiting=is_waiting)
        if self._engine.spare_file:
            self.idle_s = AWAY_POLL_S
        if not (is_waiting and self.is_hurried()):
            return False
        await deferLater(self._clock, self.idle_s)  # The runner would not pause a hurried task.
        return True

    def choose_route(self, usage: Usage) -> Route | None:
        return choose_route(
            usage,
            is_away=bool(self._engine.spare_file),
            is_held=self._kernel.background.snapshot_hold.is_active(),
            lacked_space=self.setback is not None and self.setback.lacked_space,
        )

    def progress(self) -> tuple[int, int]:
        if self._run is None or (copier := self._run.copier) is None:
            return self._finished_rows, 0
        remaining_rows = max(copier.total_rows - copier.copied_rows, 1)
        return self._finished_rows + copier.copied_rows, remaining_rows

    def hurry(self) -> None:
        if self.setback is not None:
            self.setback = attrs.evolve(self.setback, at=-inf)

    # Compacting.

    async def _compact_if_due(self) -> bool:
        """Return True if a compaction is wanted, but waits for deletes to end or for its turn."""
        self.idle_s = self._rng.randint(*POLL_S)
        usage = await self._measure()
        # After a setback, the compaction stays wanted, even if only a hurry had made it due.
        is_wanted = self.is_hurried() or self.setback is not None
        is_due = self.policy.observe(usage, self._clock.seconds(), is_hurried=is_wanted)
        if not self.policy.gain_bytes:
            self.setback = None
            return False
        if (route := self.choose_route(usage)) is None:
            if self.is_hurried():
                raise StorageFull(
                    f"Its copy needs {format_size(usage.needed_bytes)}, and the disk has "
                    f"{format_size(usage.available_bytes)} for it."
                )
            return False
        if not self._is_retry_due(usage):
            return False
        if not (is_due and await self._turns.claim()):
            return True
        await self._replace_file(usage, route)
        return False

    async def _measure(self) -> Usage:
        store_usage = await self._in_reader(self._engine.measure_usage)
        self.usage = Usage(**store_usage._asdict(), reserve_bytes=RESERVE_BYTES)
        return self.usage

    async def _replace_file(self, usage: Usage, route: Route) -> None:
        started_at = self._clock.seconds()
        run = self._run = CopyRun(self._kernel, self, route)
        try:
            if not await run.replace_file(usage.copy_bytes):
                return
        finally:
            self._finished_rows, _ = self.progress()
            self._run = None
        self.setback = None
        if route is Route.TO_SPARE:
            log.info(
                "The database has moved to {file}, and now returns. Keep that file until then.",
                file=self._engine.spare_file,
            )
            return
        self.policy.record_compaction(self._clock.seconds())
        log.info(
            "Compacted the database {change} {after} in {seconds:.1f} s.",
            change="on its own disk again, to"
            if route is Route.FROM_SPARE
            else f"from {format_size(usage.file_bytes)} to",
            after=format_size(self._engine.bytes_used()),
            seconds=self._clock.seconds() - started_at,
        )
        await self._measure()

    # Retries.

    def _is_retry_due(self, usage: Usage) -> bool:
        return self.setback is None or self.setback.is_retry_due(
            usage, self._clock.seconds(), is_away=bool(self._engine.spare_file)
        )

    def _record_setback(self, error: DynamoError) -> None:
        previous = self.setback
        spare_dir = "" if self.usage is None else self.usage.spare_dir
        setback = self.setback = record_setback(previous, error, self._clock.seconds(), spare_dir)
        if setback.gave_way:
            log.info("The compaction of the database was abandoned. {why}", why=setback.message)
        elif previous is None or previous.message != setback.message or self.is_hurried():
            log.warn("The compaction of the database has failed. {why}", why=setback.message)

    # The spare directory.

    async def _return_from_spare(self) -> None:
        """Copy the store back, without waiting for a turn."""
        usage = await self._measure()
        if (route := self.choose_route(usage)) is not None and self._is_retry_due(usage):
            self._turns.announce()
            await self._replace_file(usage, route)
            await self._review_old_copies()

    async def _review_old_copies(self) -> None:
        folders: tuple[str, ...] = ()
        if self._engine.has_spare_copies:
            folders = await self._in_reader(self._engine.remove_unfinished_copies)
        for folder in sorted(set(folders) - set(self.old_copies)):
            log.info(
                "{folder} has an old copy of the database, with files that may be deleted by now. "
                "Delete it, unless a snapshot or a clone of this node links to it.",
                folder=folder,
            )
        self.old_copies = folders
