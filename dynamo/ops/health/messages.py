"""Peer messages for gathering the health of all nodes."""

from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane
from dynamo.ops.problems.rules.snapshot import TimedProblem


class HealthReply(PeerReply, frozen=True, tag=172):
    problems: list[TimedProblem]
    """The worst first."""

    not_ready_reason: str
    """Why no process of the host can serve all requests, or ""."""


class HealthRead(PeerRequest[HealthReply], frozen=True, tag=172):
    """Ask a member for the problems of all processes of its host."""

    lane = RequestLane(4)
    reaches_outdated = True


MESSAGES = (HealthRead, HealthReply)
