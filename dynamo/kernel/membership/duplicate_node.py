"""Detects a second process that runs as this node on a cloned data directory.

Gossip cannot distinguish the two. A node that hears of itself at another address probes it, and if
a clone responds, the younger process stops serving. After a mere change of address, nothing
responds at the old one.
"""

from __future__ import annotations

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import Peer
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import make_logger

TIMEOUT_S = 1.0

TIED_S = 0.5
"""If two clones' uptimes differ by less than this, their random process ids break the tie."""

log = make_logger()


def must_yield(mine: NodeInfo, other: NodeInfo) -> bool:
    """Return True if the process described by `mine` has to stop in favour of the other one."""
    ahead = mine.uptime - other.uptime
    return ahead < 0 if abs(ahead) > TIED_S else mine.boot > other.boot


async def has_to_yield(identity: NodeIdentity, peer: Peer, address: str) -> bool:
    """Probe `address` for a clone of this node. Return True if this process must stop serving."""
    try:
        other = await peer.hello(TIMEOUT_S)
    except (DynamoError, ValueError):
        return False  # No other process of this cluster answers there.
    mine = identity.info()
    same = (other.name, other.cluster_name) == (mine.name, mine.cluster_name)
    if not same or other.boot == mine.boot:
        return False
    stops = must_yield(mine, other)
    log.error(
        "Another process runs as {name} at {address}, on a copy of this data directory. "
        "{which} process stops serving. Give it a node.name of its own, and set its "
        "node.data_dir to a new directory. Keep the old directory.",
        name=mine.name,
        address=address,
        which="This" if stops else "That",
    )
    return stops
