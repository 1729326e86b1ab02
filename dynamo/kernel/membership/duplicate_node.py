"""Detects a second process that runs as this node on a cloned data directory.

Gossip cannot distinguish the two. A node that hears of itself at another address probes it, and if
a clone responds, the one with the outdated copy stops serving, or else the younger process. After a
mere change of address, nothing responds at the old one.
"""

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import Peer
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import make_logger

TIMEOUT_S = 1.0

TIED_S = 0.5
"""If two clones' uptimes differ by less than this, their random process ids break the tie."""

log = make_logger()


def must_yield_to_clone(local_info: NodeInfo, clone_info: NodeInfo) -> bool:
    """Return True if the local process has to stop in favour of its clone."""
    for is_superseded in (_has_missed_purges, _is_rolled_back_copy):
        if is_superseded(local_info, clone_info) != is_superseded(clone_info, local_info):
            return is_superseded(local_info, clone_info)
    uptime_lead_s = local_info.uptime - clone_info.uptime
    return uptime_lead_s < 0 if abs(uptime_lead_s) > TIED_S else local_info.boot > clone_info.boot


def _has_missed_purges(node: NodeInfo, rival: NodeInfo) -> bool:
    if node.standing is None or rival.standing is None:
        return False
    return node.standing.is_behind(rival.standing)


def _is_rolled_back_copy(node: NodeInfo, rival: NodeInfo) -> bool:
    """Return True if `node` was rolled back, and `rival` started from the state that it lost."""
    if node.lost is None:
        return False
    boot, commit = rival.opened
    return boot == node.lost[0] and commit >= node.lost[1]


def _is_foreign(node: NodeInfo, rival: NodeInfo) -> bool:
    lineages = {info.standing.lineage for info in (node, rival) if info.standing is not None}
    return len(lineages - {0}) > 1


async def check_for_clone(identity: NodeIdentity, peer: Peer, address: str) -> bool:
    """Probe `address` for a clone of this node. Return True if this process must stop serving."""
    try:
        peer_info = await peer.hello(TIMEOUT_S)
    except DynamoError, ValueError:
        return False  # No other process of this cluster answers there.
    local_info = identity.info()
    is_same_node = (peer_info.name, peer_info.cluster_name) == (
        local_info.name,
        local_info.cluster_name,
    )
    if not is_same_node or peer_info.boot == local_info.boot or _is_foreign(local_info, peer_info):
        return False
    must_stop = must_yield_to_clone(local_info, peer_info)
    log.error(
        "Another process runs as {name} at {address}, on a copy of this data directory. "
        "{which} process stops serving. Give it a node.name of its own, and set its "
        "node.data_dir to a new directory. Keep the old directory.",
        name=local_info.name,
        address=address,
        which="This" if must_stop else "That",
    )
    return must_stop
