"""The check for a second process that runs under this node's name on a copy of its data directory.

Gossip cannot tell the two apart, because both have the same identity. Each takes the other's
messages for its own. So a node that hears of itself at another address asks the process there. If
that process has this node's name, the one that started earlier goes on and the other stops
serving. If both started at nearly the same time, either may stop. After a plain move to another
address, nobody answers at the old one.
"""

from __future__ import annotations

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import Peer
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import make_logger

TIMEOUT_S = 1.0
"""Limit for the question, in seconds."""

TIED_S = 0.5
"""If two processes started within this many seconds, the random ids of their starts decide."""

log = make_logger()


def must_yield(mine: NodeInfo, other: NodeInfo) -> bool:
    """Return True if the process described by `mine` has to stop in favour of the other one."""
    ahead = mine.uptime - other.uptime
    return ahead < 0 if abs(ahead) > TIED_S else mine.boot > other.boot


async def has_to_yield(identity: NodeIdentity, there: Peer, address: str) -> bool:
    """Ask the process `there`, because others say that this node is at its `address`. Return True
    if this process has to stop in favour of that one."""
    try:
        other = await there.hello(TIMEOUT_S)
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
        "node.data_dir to a new folder. Keep the old folder.",
        name=mine.name,
        address=address,
        which="This" if stops else "That",
    )
    return stops
