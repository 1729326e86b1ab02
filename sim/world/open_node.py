"""A production node with its internals exposed, for the oracle and for tests."""

from collections.abc import Callable

from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.node import Node


class InspectableNode(Node):
    """A `Node` with shortcut attributes for its components, available after `build`."""

    def build(self, make_cluster: Callable[..., ClusterParts] = ClusterParts) -> None:
        super().build(make_cluster)
        kernel = self.kernel
        features = self.features
        storage = kernel.storage
        cluster = kernel.cluster
        replica = kernel.replica
        self.coordinator = kernel.coordinator
        self.background = kernel.background
        self.engine = storage.engine
        self.chunks = storage.chunks
        self.committer = storage.committer
        self.records = storage.records
        self.buckets = storage.buckets
        self.hybrid = storage.hybrid
        self.node_state = storage.node_state
        self.layout_store = storage.layout_store
        self.merkle_index = storage.merkle_index
        self.defaults = kernel.coordinator.buckets.defaults
        self.view = cluster.view
        self.identity = cluster.identity
        self.protocol = cluster.protocol
        self.local = replica.local
        self.changing = cluster.ring_changes
        self.tombstone_responder = replica.tombstone_responder
        self.metrics = kernel.env.metrics
        self.changes = features.changes
        self.deliveries = features.deliveries
        self.erasure_coding = features.erasure_coding
        self.access_setup = features.access.setup
