"""Lets one member compact at a time, so that the others keep their speed and their free space.

A member first announces a compaction in its `NodeInfo`, and then asks the others. Of two that do so
at once, at least one sees the other. No data depends on this, so a member that does not respond, or
whose compaction does not end, is ignored.
"""

import attrs
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.storage.disk.health import DiskHealthTracker

HELLO_TIMEOUT_S = 3.0

WAIT_MAX_S = 3600.0
"""The longest wait for the same members."""


@attrs.define(eq=False, repr=False)
class CompactionTurns:
    _view: Membership
    _health: DiskHealthTracker
    _clock: IReactorTime
    _awaited: frozenset[str] = frozenset()
    _awaited_since: float = 0.0

    async def claim(self) -> bool:
        """Return True if this member may compact until `release`."""
        self.announce()
        members = await self._list_compacting_members()
        now = self._clock.seconds()
        if not members & self._awaited:
            self._awaited_since = now
        self._awaited = members
        return not members or now >= self._awaited_since + WAIT_MAX_S

    def announce(self) -> None:
        """Keep the other members from beginning until `release`, without waiting for them."""
        self._health.compaction = "active"

    def release(self, *, is_waiting: bool) -> None:
        self._health.compaction = "waiting" if is_waiting else ""
        if not is_waiting:
            self._awaited = frozenset()

    async def _list_compacting_members(self) -> frozenset[str]:
        requests = [
            Deferred.fromCoroutine(peer.replica.hello(HELLO_TIMEOUT_S, requester=self._view.name))
            for peer in self._view.peers.by_name.values()
            if peer.is_running
        ]
        replies = await DeferredList(requests, consumeErrors=True)
        return frozenset(info.name for is_ok, info in replies if is_ok and info.is_compacting)
