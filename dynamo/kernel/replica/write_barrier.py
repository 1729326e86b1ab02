"""Keeps a new owner from copying a partition while older writes can still arrive in it.

A write under the layout before a change reaches only the present owners. A new owner begins to copy
when all members that it waits for use the new layout. But it does not wait for one that is blocked
or seems to be dead, and such a member may still write. So each source looks for itself: it shows
its trees only when it refuses such writes, and has stored those that it took before.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import attrs
from twisted.internet.task import deferLater

from dynamo.errors import StorageFault
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.storage.records.record_store import RecordStore

PATIENCE_S = 3.0
"""Seconds for which the request of a new owner waits. Members learn at different moments that
another one is blocked."""

LOOK_S = 0.05


@attrs.define(eq=False)
class EarlierWrites:
    """The writes that other members send under a layout without the pending ring."""

    view: ClusterView
    records: RecordStore
    clock: Any
    _ended: int = 0
    """The latest layout version before which no write can be stored here any more."""

    @property
    def may_come(self) -> bool:
        """True if a ring is pending, and this node may still store such a write."""
        layout = self.view.layout
        return layout.stage == "coming" and self._ended != layout.version

    async def wait_for_end(self) -> None:
        """Wait until `may_come` is False. Give up if a member keeps its layout for `PATIENCE_S`."""
        version, until = self.view.layout.version, self.clock.seconds() + PATIENCE_S
        while self.view.min_layout < version:
            if self.clock.seconds() >= until:
                return
            await deferLater(self.clock, LOOK_S)
        if not self.records.committer.is_idle:
            with suppress(StorageFault):  # Jobs end in order, also if the disk refuses them.
                await self.records.submit(lambda txn, effects: None, frees_space=True)
        self._ended = version
