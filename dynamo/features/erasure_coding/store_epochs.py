"""Distinguishes a member that merely restarted from one that may have lost fragments."""

from collections.abc import Callable

import attrs

from dynamo.kernel.redundancy.locator import ShardLocator
from dynamo.kernel.wire.redundancy_messages import InspectFiles

TIMEOUT_S = 1.0


@attrs.define(eq=False, repr=False)
class StoreEpochTracker:
    """Polls each member's store epoch, an id that changes when its store may have lost data."""

    locator: ShardLocator
    by_member: dict[str, str] = attrs.field(factory=dict)
    watchers: list[Callable[[], None]] = attrs.field(factory=list)
    """Callbacks that run when a member is first seen, or reports a different store epoch."""

    _members: list[tuple[str, int]] = attrs.field(factory=list)
    _unconfirmed: set[str] = attrs.field(factory=set)

    def list_running(self) -> list[tuple[str, int]]:
        """Return the name and incarnation of each healthy member."""
        view = self.locator.view
        return [(m.name, m.incarnation) for m in view.members() if view.is_healthy(m.name)]

    def are_current(self) -> bool:
        """Return True if all running members have responded since the last membership change."""
        return not self._unconfirmed and self._members == self.list_running()

    async def refresh(self) -> None:
        """Query the members that have not responded since the last membership change."""
        epochs = {}
        if (members := self.list_running()) != self._members:
            self._members = members
            self._unconfirmed = {name for name, _ in members}
        if names := sorted(self._unconfirmed):
            replies = await self.locator.query_members(
                dict.fromkeys(names, InspectFiles()), TIMEOUT_S
            )
            epochs = {name: reply.store_epoch for name, reply in replies.items()}
        if members == self._members:
            self._unconfirmed -= epochs.keys()
        if not epochs.items() <= self.by_member.items():
            self.by_member |= epochs
            for watcher in self.watchers:
                watcher()
