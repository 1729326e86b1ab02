"""What a node does about a running member with which it shares no protocol version.

Both keep gossiping, or each would evict the other. But they exchange no data, so only one side may
serve clients. It is the other side if that has a majority of the hosts, and otherwise this one.
"""

from typing import Protocol

from dynamo.kernel.hosts import host_of, is_first
from dynamo.kernel.membership.gossip_host import GossipView, NodeGossipHost
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.wire.protocol import UPGRADE_ADVICE
from dynamo.log import make_logger
from dynamo.text.phrases import format_names

log = make_logger()


class RefusalView(GossipView, Protocol):
    """The parts of `Membership` that a refusal affects."""

    gossip_host: NodeGossipHost


def handle_refusal(peer: PeerState, view: RefusalView) -> None:
    """Report a member that has just been refused, and make one of the two sides stop serving."""
    name = peer.member.name
    if view.is_stopping:
        return
    if is_first(name) and is_first(view.name):
        log.error(
            "{name} {problem}, so the two exchange no data. {advice}",
            name=name,
            problem=peer.problem,
            advice=UPGRADE_ADVICE,
        )
    hosts = _list_hosts(view)
    refused_hosts = hosts & {host_of(each.member.name) for each in view.peers.refused()}
    if len(refused_hosts) < majority(len(hosts)):
        # A reminded member serves again only once it has synchronized with a majority.
        view.send_reminder(name)
        return
    # The others would wait for hints from this node, in every read, for as long as it gossips.
    view.readiness.stop_reason = (
        f"{view.name} serves no requests, and counts as stopped, because it cannot work with most "
        f"of the cluster: {format_names(refused_hosts)}. {host_of(name)} {peer.problem}. "
        f"{UPGRADE_ADVICE} Then restart {host_of(view.name)}."
    )
    log.critical("{why}", why=view.readiness.stop_reason)
    view.handshakes.stop()
    view.gossip_host.announce_stop()


def _list_hosts(view: RefusalView) -> set[str]:
    """Return the hosts of the ring. A node without one takes the hosts that gossip of a ring."""
    members = (peer.member for peer in view.peers.by_name.values())
    return set(view.layout.hosts) or {host_of(member.name) for member in members if member.layout}
