"""Refuses the requests of a member that are older than a given one.

Such a request may have waited in the network, or in a socket of a paused process. It could bring
back a key whose tombstone is purged (`dynamo.kernel.quorum.barriers`).
"""

from __future__ import annotations

import attrs

from dynamo.kernel.wire.commit_watermarks import MessageOrigin


@attrs.define
class RequestFences:
    """The oldest request that is still accepted from each member.

    Members number their requests by (incarnation, number). An incarnation rises with each start of
    a process, and it is on disk before it is used. A fence says that the member has no request in
    progress below a certain number.
    """

    by_name: dict[str, MessageOrigin] = attrs.field(factory=dict)
    """The fence of each member."""

    refused: int = 0
    """Number of requests that were refused."""

    def raise_fence(self, fence: MessageOrigin) -> None:
        """Refuse all requests of the fence's member that are older than `fence`."""
        known = self.by_name.get(fence.name)
        if known is None or _order(fence) > _order(known):
            self.by_name[fence.name] = fence

    def allows(self, sent: MessageOrigin | None) -> bool:
        """Return False if the sender abandoned this request before it raised its fence.

        A request without an origin does not come from a member and is allowed.
        """
        fence = None if sent is None else self.by_name.get(sent.name)
        if sent is None or fence is None or sent.incarnation > fence.incarnation:
            return True
        # Two starts have the same incarnation only if a disk was restored from a backup.
        same = sent.incarnation == fence.incarnation and sent.boot == fence.boot
        if same and sent.number >= fence.number:
            return True
        self.refused += 1
        return False


def _order(origin: MessageOrigin) -> tuple[int, int]:
    return (origin.incarnation, origin.number)
