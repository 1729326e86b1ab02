"""The parts of a node that its coordinator, background tasks and APIs are built from."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs

from dynamo.config import Config
from dynamo.features.conditions.acceptor import Acceptor
from dynamo.features.feed.rules.listening import is_listened
from dynamo.kernel.assembly.upkeep import Upkeep
from dynamo.kernel.background.admission import AdmissionControl
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.events import Tell
from dynamo.kernel.interfaces import RingChangeControl
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.metrics import Metrics
from dynamo.kernel.peers.local import LocalReplica
from dynamo.kernel.peers.read_dependencies import ReadDependencies
from dynamo.kernel.peers.tombstone_responder import TombstoneResponder
from dynamo.kernel.peers.tree_responder import TreeResponder
from dynamo.kernel.quorum.barriers import WorkInFlight
from dynamo.kernel.ring.recovery import RecoveryProgress
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.dot_reservations import DotReserver
from dynamo.kernel.storage.state.node_state import NodeState


@attrs.frozen(kw_only=True)
class NodeParts:
    """The storage, the members and the responders of one node."""

    config: Config

    defaults: Defaults
    """The quorum parameters for requests and buckets that have none of their own."""

    reactor: Any

    wall_clock: Callable[[], float]
    """Return seconds since the epoch."""

    agreed_clock: Callable[[], float]
    """Return the same, also if this machine's clock is wrong. Stamps and decisions on access go by
    this clock."""

    random_bytes: Callable[[int], bytes]
    """Returns random bytes for secrets. They come from the operating system."""

    metrics: Metrics
    admission: AdmissionControl
    """Limits background work while clients wait."""

    records: RecordStore
    buckets: BucketTable
    node_state: NodeState
    merkle_index: MerkleIndex
    view: Membership

    in_flight: WorkInFlight
    """The operations in progress that may still carry an old record."""

    refilling: RecoveryProgress
    """The part of a lost disk that the node has recovered from the other owners."""

    read_dependencies: ReadDependencies
    tree_responder: TreeResponder
    tombstone_responder: TombstoneResponder
    reserver: DotReserver
    acceptor: Acceptor
    upkeep: Upkeep
    local: LocalReplica
    ring_changes: RingChangeControl
    tell: Tell
    """Tells people that something happened."""

    def actor(self) -> str:
        """Return the name by which this node signs versions now."""
        return self.node_state.actor

    def wall_ms(self) -> int:
        """Return the agreed time in milliseconds since the epoch."""
        return int(self.agreed_clock() * 1000)

    @property
    def keep_ms(self) -> int:
        """The time for which the reader of a feed may stay away."""
        return round(self.config.events.keep_seconds * 1000)

    def is_listened(self, bucket_id: bytes) -> bool:
        """Return True if a reader may still ask for the changes of a bucket."""
        bucket = self.buckets.by_id.get(bucket_id)
        return bucket is not None and is_listened(bucket.properties, self.wall_ms())
