"""Finds what limits a rollback of this member."""

from dynamo.api.maintenance import RollbackObstacle
from dynamo.config import Config
from dynamo.features.rollback.messages import ObstaclesRead, ObstaclesReply
from dynamo.text.releases import OLDEST_RELEASE

_UPGRADED = RollbackObstacle(
    "store_format",
    OLDEST_RELEASE,
    f"A node has run a release that supports no rollback beyond {OLDEST_RELEASE}.",
)


_LOCAL_ACCESS = RollbackObstacle(
    "local_access",
    "2.0.0",
    "A node has `access: local`, which 1.0.0 refuses.",
    "Delete that line when you roll the node back.",
)
_DEFAULT_ACCESS = RollbackObstacle(
    "default_access",
    "2.0.0",
    "A node on loopback does not set `access`, so 1.0.0 would require no keys.",
    "Set `access: keys`, and restart it.",
)


_METADATA_DIR = RollbackObstacle(
    "metadata_dir",
    "2.0.0",
    "A node sets `node.metadata_dir`, which 1.0.0 does not know.",
    "Remove that setting, and restart the node, which moves its databases back.",
)


async def list_obstacles(config: Config, request: ObstaclesRead) -> ObstaclesReply:
    """Return this member's obstacles. Add new ones here.

    The list is never empty, because the requester takes the oldest release from it.
    """
    obstacles = [_UPGRADED]
    if config.access == "local":
        obstacles.append(_LOCAL_ACCESS)
    elif config.access is None and not config.is_exposed:
        obstacles.append(_DEFAULT_ACCESS)
    if config.node.metadata_dir is not None:
        obstacles.append(_METADATA_DIR)
    return ObstaclesReply(obstacles)
