"""Finds what limits a rollback of this member."""

from dynamo.features.rollback.messages import ObstaclesRead, ObstaclesReply, RollbackObstacle
from dynamo.text.releases import OLDEST_RELEASE

_UPGRADED = RollbackObstacle(
    "store_format",
    OLDEST_RELEASE,
    f"A node has run a release that supports no rollback beyond {OLDEST_RELEASE}.",
)


async def list_obstacles(request: ObstaclesRead) -> ObstaclesReply:
    """Return this member's obstacles. Add new ones here.

    The list is never empty, because the requester takes the oldest release from it.
    """
    return ObstaclesReply([_UPGRADED])
