"""Sends a new admin token to the members, so that those with the file `secrets/admin` update it.

The cluster stores only a digest of the token. A member that misses the delivery therefore cannot
update its file, and deletes it instead (`dynamo.features.access.setup`).
"""

from twisted.internet.interfaces import IReactorTime

from dynamo.features.access.messages import TokenDelivery
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.replica.fan_out import query_members

DELIVERY_TIMEOUT_S = 3.0
"""Timeout for a member to update `secrets/admin`."""


async def deliver_token(view: ClusterView, clock: IReactorTime, token: str) -> None:
    """Send the token that the cluster has just accepted to all healthy members."""
    recipients = filter(view.is_healthy, sorted({view.name, *view.layout.names()}))
    await query_members(view, clock, recipients, TokenDelivery(token), DELIVERY_TIMEOUT_S)
