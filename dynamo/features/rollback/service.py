"""Finds what limits a rollback of this member."""

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.rollback.messages import ObstaclesRead, ObstaclesReply, RollbackObstacle
from dynamo.text.phrases import format_names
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


def list_notes(keys: AccessTable) -> list[str]:
    """Return what stops working after a rollback, without preventing it."""
    observers = sorted(key.name or key_id for key_id, key in keys.keys.items() if key.observe)
    if not observers:
        return []
    return [
        f"{OLDEST_RELEASE} has no observers, so these keys keep only their other permissions: "
        f"{format_names(observers)}. Use the admin token or the metrics token there. If you rotate "
        "or change such a key there, repeat `dynamo key allow KEY --observe` after the upgrade."
    ]
