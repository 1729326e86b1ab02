"""Fencing of delayed peer requests.

A request that was stuck in the network or in a paused process could resurrect a key whose tombstone
has been purged (`dynamo.kernel.quorum.barriers`).
"""

import attrs

from dynamo.kernel.wire.commit_watermarks import MessageOrigin


@attrs.define
class RequestFenceTable:
    """The oldest request that is still accepted from each member.

    Requests are ordered by (incarnation, number). The incarnation is incremented and persisted at
    each startup. With a fence, a member declares that it has no older request in flight.
    """

    by_name: dict[str, MessageOrigin] = attrs.field(factory=dict)

    refused_count: int = 0

    def raise_fence(self, fence: MessageOrigin) -> None:
        """Reject all future requests of this member that are older than `fence`."""
        old_fence = self.by_name.get(fence.name)
        if old_fence is None or _sort_key(fence) > _sort_key(old_fence):
            self.by_name[fence.name] = fence

    def admit(self, origin: MessageOrigin | None) -> bool:
        """Return False if the sender abandoned this request before it raised its fence.

        A request without an origin does not come from a member and is allowed.
        """
        fence = None if origin is None else self.by_name.get(origin.name)
        if origin is None or fence is None or origin.incarnation > fence.incarnation:
            return True
        # Two starts have the same incarnation only if a disk was restored from a backup.
        is_same_boot = origin.incarnation == fence.incarnation and origin.boot == fence.boot
        if is_same_boot and origin.number >= fence.number:
            return True
        self.refused_count += 1
        return False


def _sort_key(origin: MessageOrigin) -> tuple[int, int]:
    return (origin.incarnation, origin.number)
