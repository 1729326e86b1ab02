"""A production node with its internals exposed, for the oracle and for tests."""

from __future__ import annotations

from collections.abc import Callable

from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.node import Node


class OpenNode(Node):
    """A `Node` with shortcut attributes for its components, available after `build`."""

    def build(self, make_cluster: Callable[..., ClusterParts] = ClusterParts) -> None:
        super().build(make_cluster)
        kernel, features = self.kernel, self.features
        storage, cluster, replica = kernel.storage, kernel.cluster, kernel.replica
        self.coordinator, self.background = kernel.coordinator, kernel.background
        self.engine, self.chunks, self.committer = storage.engine, storage.chunks, storage.committer
        self.records, self.buckets, self.hybrid = storage.records, storage.buckets, storage.hybrid
        self.node_state, self.layout_store = storage.node_state, storage.layout_store
        self.merkle_index, self.defaults = storage.merkle_index, kernel.coordinator.buckets.defaults
        self.view, self.identity, self.protocol = cluster.view, cluster.identity, cluster.protocol
        self.local, self.changing = replica.local, cluster.ring_changes
        self.tombstone_responder, self.metrics = replica.tombstone_responder, kernel.env.metrics
        self.changes, self.deliveries = features.changes, features.deliveries
        self.erasure_coding = features.erasure_coding
        self.access_setup = features.access.setup
