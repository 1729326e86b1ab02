"""Peer messages for collecting the obstacles to a rollback."""

from __future__ import annotations

import msgspec

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import ROLLBACK_CHECKS


class RollbackObstacle(msgspec.Struct, frozen=True):
    """Something that older releases refuse or mishandle."""

    code: str
    """A stable name that clients can rely on."""

    needs: str
    """The first release that supports it."""

    reason: str
    remedy: str = ""
    """How to remove the obstacle, or "" if it is permanent."""


class ObstaclesReply(PeerReply, frozen=True, tag=171):
    obstacles: list[RollbackObstacle]
    unchecked: str = ""
    """Why the list may be incomplete, worded to follow the member's name, or ""."""


class ObstaclesRead(PeerRequest[ObstaclesReply], frozen=True, tag=171):
    """Ask a member what prevents older releases from replacing it."""

    lane = RELAYS
    since = ROLLBACK_CHECKS


MESSAGES = (ObstaclesRead, ObstaclesReply)
