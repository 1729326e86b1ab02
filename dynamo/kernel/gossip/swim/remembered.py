"""What a starting node assumes about the members in its persisted member list.

A stored failure may be long over, so every member is presumed up unless it announced a shutdown.
Gossip and the peer table both start from this classification.
"""

from collections.abc import Iterable

from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, validation_error


class RememberedMembers:
    """The valid persisted records of all members other than `me`, classified for startup."""

    def __init__(self, me: str, records: Iterable[MemberRecord]) -> None:
        peers = [member for member in records if member.name != me and not validation_error(member)]
        self.presumed_up = [member for member in peers if member.liveness is not Liveness.LEFT]
        """Members that serve as seeds, and that get a handshake before this node is ready."""
        self.presumed_down = [member for member in peers if member.liveness is Liveness.LEFT]
        """Members that were stopped or have left the ring. Startup does not wait for them."""
        self.possibly_restarted = [member for member in self.presumed_down if not member.has_left]
        """Stopped members, which requests still try until gossip has had time to report them."""
