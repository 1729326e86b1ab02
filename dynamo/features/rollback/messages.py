"""Peer messages for collecting the obstacles to a rollback."""

import msgspec

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class RollbackObstacle(msgspec.Struct, frozen=True):
    """Something that limits a rollback."""

    code: str
    """A stable name that clients can rely on."""

    needs: str
    """The oldest release that supports it."""

    reason: str
    remedy: str = ""
    """How to remove the obstacle, or "" if it is permanent."""


class ObstaclesReply(PeerReply, frozen=True, tag=171):
    obstacles: list[RollbackObstacle]
    unchecked: str = ""
    """Why the list may be incomplete, worded to follow the member's name, or ""."""


class ObstaclesRead(PeerRequest[ObstaclesReply], frozen=True, tag=171):
    """Ask a member what limits its rollback."""

    lane = RELAYS


MESSAGES = (ObstaclesRead, ObstaclesReply)
