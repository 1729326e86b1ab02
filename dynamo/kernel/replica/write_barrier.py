"""Delays a partition transfer until no write under the previous layout can arrive.

Such writes only reach the current owners. A new owner does not wait for members that are blocked or
appear dead, although they may still write. Each source therefore withholds its Merkle roots until
it rejects the old layout, and has committed the writes that it already accepted.
"""

from contextlib import suppress

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import StorageFault
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.storage.records.record_store import RecordStore

TIMEOUT_S = 3.0
"""How long a new owner's request may wait, since members detect a blocked peer at different
times."""

POLL_S = 0.05


@attrs.define(eq=False, repr=False)
class LayoutWriteBarrier:
    """A barrier for writes that were coordinated without knowledge of the pending ring."""

    view: ClusterView
    records: RecordStore
    clock: IReactorTime
    _completed_version: int = 0
    """The newest layout version for which the barrier has completed."""

    @property
    def is_pending(self) -> bool:
        """True if a ring is pending, and a write under an older layout may still be committed."""
        layout = self.view.layout
        return layout.stage == "coming" and self._completed_version != layout.version

    async def wait_for_end(self) -> None:
        """Wait until `is_pending` is False, or for at most `TIMEOUT_S` if a member lags behind."""
        version = self.view.layout.version
        deadline = self.clock.seconds() + TIMEOUT_S
        while self.view.min_layout < version:
            if self.clock.seconds() >= deadline:
                return
            await deferLater(self.clock, POLL_S)
        await self.records.flush_queue.wait()
        for lock in list(self.records.reference_jobs.key_locks.values()):
            await lock.run(lambda: None)
        if not self.records.committer.is_idle:
            with suppress(StorageFault):  # Jobs complete in order, even if they fail.
                await self.records.submit(lambda txn, effects: None, frees_space=True)
        self._completed_version = version
