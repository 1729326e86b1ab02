"""One copy of the store and its swap, at the pace and on the terms of its route."""

from collections.abc import Callable
from functools import partial

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from dynamo.errors import StorageFault
from dynamo.features.compaction.copier import RowCopier
from dynamo.features.compaction.retries import FellBehind, GaveWay
from dynamo.features.compaction.rules import Route, must_give_way
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES

FINAL_ROWS_MAX = 500
CATCH_UP_STEPS_MAX = 20
"""The last step delays commits. Up to this many steps before it reduce it to `FINAL_ROWS_MAX`."""

BEHIND_ROWS_MAX = 2000
"""If more rows than this remain after those steps, the copy gives way to the writes."""

SPACE_CHECK_S = 0.05
"""How often an optional copy checks during a pause whether uploads need its space."""


@attrs.define(eq=False, repr=False)
class CopyRun:
    _kernel: Kernel
    _task: Task
    route: Route
    copier: RowCopier | None = None
    is_swapping: bool = False

    async def replace_file(self, size: int) -> bool:
        """Return False if the operator has interrupted the copy. Raises `DynamoError`."""
        storage = self._kernel.storage
        await self._check_space(size)  # Uploads may have arrived since the route was chosen.
        copier = self.copier = await self._between_commits(
            partial(
                RowCopier,
                storage.engine,
                size,
                uses_spare=self.route is Route.TO_SPARE,
                is_optional=self.route is Route.OPTIONAL,
            )
        )
        try:
            # Nothing is awaited between the last check for a hold and `is_swapping`. A hold thus
            # either prevents a move to the spare directory, or learns of it.
            self.is_swapping = await self._copy_rows(copier) and not self._is_interrupted()
            if self.is_swapping:
                await self._between_commits(copier.finish)
        except CancelledError:
            raise  # The node stops, and a thread may still use the copy. The engine closes it.
        except Exception:
            await storage.disk.preloader.run(copier.close)
            raise
        await storage.disk.preloader.run(copier.close)
        return self.is_swapping

    async def _copy_rows(self, copier: RowCopier) -> bool:
        in_reader = self._kernel.storage.disk.preloader.run
        while not copier.has_scanned:
            await self._pace()
            if self._is_interrupted():
                return False
            await self._between_commits(copier.collect_changes)
            await in_reader(copier.step)
        for _ in range(CATCH_UP_STEPS_MAX):
            if await self._between_commits(copier.collect_changes) <= FINAL_ROWS_MAX:
                return True
            await self._check_space()
            await in_reader(copier.step)
        if await self._between_commits(copier.collect_changes) > BEHIND_ROWS_MAX:
            raise FellBehind
        return True

    def _is_interrupted(self) -> bool:
        background = self._kernel.background
        if self.route is Route.FROM_SPARE:
            return False
        is_barred = self.route is Route.TO_SPARE and background.snapshot_hold.is_active()
        return is_barred or self._task.name in background.runner.paused

    async def _pace(self) -> None:
        """Pause as throttling requires, except on the way back from the spare directory."""
        if self.route is Route.FROM_SPARE:
            return
        pause = Deferred.fromCoroutine(self._task.throttle())
        try:
            await self._check_space()
            while self.route is Route.OPTIONAL and not pause.called:
                await deferLater(self._kernel.env.reactor, SPACE_CHECK_S)
                await self._check_space()
        except BaseException:
            pause.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
            raise
        await pause

    async def _check_space(self, new_bytes: int = 0) -> None:
        if self.route is Route.OPTIONAL:
            storage = self._kernel.storage
            free_bytes = await storage.disk.preloader.run(storage.engine.measure_free_bytes)
            if must_give_way(free_bytes - new_bytes, RESERVE_BYTES):
                raise GaveWay

    async def _between_commits[T](self, call: Callable[[], T]) -> T:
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
