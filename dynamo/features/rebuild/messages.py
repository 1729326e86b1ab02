"""The peer requests by which the hosts vote on an eviction, and explain a delayed return."""

from dynamo.kernel.wire.message import VOTES, PeerReply, PeerRequest


class EvictionPollReply(PeerReply, frozen=True, tag=230):
    due: tuple[str, ...]


class EvictionPoll(PeerRequest[EvictionPollReply], frozen=True, tag=230):
    """Ask a host which nodes and disks have been down for its `repair.rebuild_after`."""

    lane = VOTES

    sender: str
    reason: str
    """Why the sender's last attempt did not evict them, or ""."""


class ReadmissionReply(PeerReply, frozen=True, tag=255):
    reason: str


class ReadmissionRead(PeerRequest[ReadmissionReply], frozen=True, tag=255):
    """Ask a host why its evicted members do not rejoin."""

    lane = VOTES


MESSAGES = (EvictionPoll, EvictionPollReply, ReadmissionRead, ReadmissionReply)
