"""What a starting node assumes about the members in its persisted member list.

A stored failure may be long over, so every member is presumed up unless it announced a shutdown.
Gossip and the peer table both start from this classification.
"""

from __future__ import annotations

from collections.abc import Iterable

from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, validation_error


class RememberedMembers:
    """The valid persisted records of all members other than `me`, classified for startup."""

    def __init__(self, me: str, stored: Iterable[MemberRecord]) -> None:
        others = [each for each in stored if each.name != me and not validation_error(each)]
        self.presumed_up = [each for each in others if each.liveness is not Liveness.LEFT]
        """Members that serve as seeds, and that get a handshake before this node is ready."""
        self.presumed_down = [each for each in others if each.liveness is Liveness.LEFT]
        """Members that were stopped or have left the ring. Startup does not wait for them."""
        self.possibly_restarted = [each for each in self.presumed_down if not each.has_left]
        """Stopped members, which requests still try until gossip has had time to report them."""
