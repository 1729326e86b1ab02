"""Tracks whether all nodes are running and consider each other up, as some guarantees require."""

from collections.abc import Sequence

import attrs

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.peer_health import PeerHealth
from sim.world.history import BucketChange
from sim.world.world import World


@attrs.define(eq=False)
class LivenessViewTracker:
    """The nodes' views of each other's liveness."""

    world: World
    all_up_since: float | None = None
    """Start of the current period in which all nodes consider each other up, or None."""
    recovered_since: float | None = None
    """Start of the current period in which all nodes are up and none is in disk recovery, or
    None."""

    def poll(self) -> None:
        """Poll the nodes' views. Call periodically."""
        now = self.world.schedule.now
        self.all_up_since = (self.all_up_since or now) if self.is_all_up() else None
        self.recovered_since = (self.recovered_since or now) if self.is_recovered() else None

    def is_all_up(self, coordinator: str = "") -> bool:
        """Return True if all nodes are running and consider each other up, even in disk recovery.

        The view of `coordinator` is checked too, since it may have left the ring.
        """
        names = self.world.present_nodes()
        observers = [*names, coordinator] if coordinator else names
        nodes = [self.world.hosts[name].node for name in observers]
        return all(
            node and node.view.joined and all(map(node.view.is_healthy, names)) for node in nodes
        )

    def is_recovered(self, down_nodes: Sequence[str] = ()) -> bool:
        """Return True if all nodes consider each other up and have finished disk recovery.

        `down_nodes` are excluded, and must be considered down.
        """
        names = self.world.present_nodes()
        return all(
            node is not None
            and node.view.joined
            and not node.node_state.is_refilling
            and all(node.view.is_healthy(name) == (name not in down_nodes) for name in names)
            for node in (self.world.hosts[name].node for name in names if name not in down_nodes)
        )

    def describe_stale_views(self) -> list[str]:
        """Describe each case in which a node considers a stopped member to be up."""
        running_nodes = self.world.running()
        return [
            f"{name} believes that {member.name} is up"
            for name in running_nodes
            for member in self.world.node(name).view.members()
            if member.liveness in ("alive", "suspect") and member.name not in running_nodes
        ]

    def is_seen_down(self, name: str, peer: str) -> bool:
        """Return True if the node `name` believes that the other one is down.

        One that gossips, and that only TCP fails to reach, has no return at which it would ask for
        its hints.
        """
        node = self.world.hosts[name].node
        if node is None or node.view.peers.health(peer) is PeerHealth.UNREACHABLE:
            return False
        return not is_seen_up(node.view, peer)

    def is_member_since(self, name: str, since: float) -> bool:
        """Return True if the node belongs to the cluster and was first started before `since`."""
        joined_at = self.world.member_since.get(name)
        return joined_at is not None and joined_at <= since and name not in self.world.absent

    def is_outdated(self, name: str, change: BucketChange) -> bool:
        """Return True if a node missed a bucket change, and would serve without catching up."""
        node = self.world.hosts[name].node
        if node is None or node.view.peers.awaiting_handshake or node.view.gossip.is_mute:
            return False
        return node.buckets.get(change.bucket).exists == change.is_delete


def is_seen_up(view: ClusterView, name: str) -> bool:
    """Return True if a node believes that a member is up or suspect."""
    return view.is_healthy(name) or view.is_suspected(name)
