"""Builds the local replica, which answers the requests of peers and of this node's coordinator."""

from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.storage import StorageParts
from dynamo.kernel.background.admission import AdmissionControl
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.replica.chunk_leases import ChunkLeaseHandler
from dynamo.kernel.replica.headroom import HeadroomGuard
from dynamo.kernel.replica.incoming_backlog import IncomingBacklog
from dynamo.kernel.replica.local import LocalReplica
from dynamo.kernel.replica.new_owners import RereplicationTracker
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.replica.tombstone_responder import TombstonePurgeResponder
from dynamo.kernel.replica.tree_responder import MerkleTreeResponder
from dynamo.kernel.replica.write_barrier import LayoutWriteBarrier
from dynamo.kernel.ring.recovery import MerkleComparisonHistory
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.state.dot_reservations import DotReserver


class ReplicaParts:
    """The local replica, and the parts that it shares with the coordinator and the tasks."""

    def __init__(
        self, settings: Settings, env: Environment, storage: StorageParts, cluster: ClusterParts
    ) -> None:
        records = storage.records
        buckets = storage.buckets
        view = cluster.view
        leases = ChunkLeaseHandler(records, env.reactor, storage.disk.health)
        self.admission = AdmissionControl(settings.limits.background_latency, leases)
        """Throttles background work when client latency rises."""
        exchanges = MerkleComparisonHistory()
        new_owners = RereplicationTracker(view, buckets, storage.merkle_index, exchanges)
        self.read_dependencies = ReadDependencies(
            view, storage.merkle_index, storage.node_state, cluster.refilling, new_owners
        )
        self.headroom = HeadroomGuard(
            records, storage.disk.health, self.read_dependencies, env.reactor
        )
        backlog = IncomingBacklog(view.peers, env.reactor)
        self.tree_responder = MerkleTreeResponder(
            records,
            storage.merkle_index,
            buckets,
            env.wall_clock,
            read_dependencies=self.read_dependencies,
            share=lambda: self.admission.share_for_peers(env.reactor.seconds()),
            exchanges=exchanges,
            earlier_writes=LayoutWriteBarrier(view, records, env.reactor),
            backlog=backlog,
            headroom=self.headroom,
        )
        self.reserver = DotReserver(records, lambda: storage.node_state.actor)
        self.local = LocalReplica(
            settings.node.name,
            records,
            buckets,
            read_dependencies=self.read_dependencies,
            tree_responder=self.tree_responder,
            reserver=self.reserver,
            hybrid=storage.hybrid,
            clock=env.reactor,
        )
        self.tombstone_responder = TombstonePurgeResponder(
            records,
            view,
            storage.node_state,
            storage.standing,
            StampClock(storage.hybrid, cluster.agreed_clock.wall_ms),
            backlog,
        )
        self._register_handlers(cluster, leases)

    def _register_handlers(self, cluster: ClusterParts, leases: ChunkLeaseHandler) -> None:
        view = cluster.view
        for responder in (self.tombstone_responder, view.layouts, self.tree_responder, leases):
            self.local.handlers.update(responder.handlers())
        self.local.handlers.update(view.merger.handlers())
        self.local.handlers.update(view.meetings.handlers())
