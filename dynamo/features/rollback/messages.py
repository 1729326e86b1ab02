"""Peer messages for collecting the obstacles to a rollback."""

from dynamo.api.maintenance import RollbackObstacle
from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class ObstaclesReply(PeerReply, frozen=True, tag=171):
    obstacles: list[RollbackObstacle]
    unchecked: str = ""
    """Why the list may be incomplete, worded to follow the member's name, or ""."""


class ObstaclesRead(PeerRequest[ObstaclesReply], frozen=True, tag=171):
    """Ask a member what limits its rollback."""

    lane = RELAYS


MESSAGES = (ObstaclesRead, ObstaclesReply)
