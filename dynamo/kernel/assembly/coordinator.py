"""Builds the coordinator, which executes client reads and writes."""

from functools import partial
from random import Random

from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.extension_points import ExtensionPoints
from dynamo.kernel.assembly.replica import ReplicaParts
from dynamo.kernel.assembly.storage import StorageParts
from dynamo.kernel.coordinator.bodies.uploads import BODY_BYTES_MAX, BodyReplicator
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.dot_issuer import DotIssuer
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.model.bucket_limits import BucketLimits
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.settings import Settings
from dynamo.kernel.wire.peer_messages import Reserve
from dynamo.runtime.memory_budget import MemoryBudget


def build_coordinator(
    settings: Settings,
    env: Environment,
    extensions: ExtensionPoints,
    storage: StorageParts,
    cluster: ClusterParts,
    replica: ReplicaParts,
    budget: MemoryBudget,
) -> Coordinator:
    """Build the coordinator and register its peer request handlers.

    `budget` is the memory budget for client bodies.
    """
    view = cluster.view
    clock = env.reactor
    records = storage.records
    rng = env.fork_rng()
    limits = settings.limits
    timeout = settings.limits.request_timeout
    stamps = StampClock(storage.hybrid, cluster.agreed_clock.wall_ms)
    replication = ReplicationContext(
        view, records, replica.read_dependencies, clock, stamps, env.metrics, records.in_flight
    )
    writer = WriteCoordinator(
        replication=replication,
        reserver=replica.reserver,
        maybe_deleted_buckets=storage.buckets.in_doubt_ids,
        has_feed_consumers=partial(_has_feed_consumers, extensions, storage, cluster),
        migrating=storage.buckets.migrating,
    )
    buckets = _build_bucket_coordinator(settings, env, storage, cluster, rng, stamps)
    issuer = DotIssuer(replication, replica.reserver)
    replica.local.handlers[Reserve] = issuer.reserve
    replica.local.handlers.update(buckets.handlers())
    replicas = Replicas(buckets, writer, rng)
    size_limit = min(limits.max_object_bytes, BODY_BYTES_MAX)
    bodies = BodyReplicator(view, clock, rng, size_limit, timeout, budget, env.in_thread, env.spool)
    tokens = extensions.context_tokens(settings.cluster.listed_secrets, view)
    return Coordinator(replicas, bodies, tokens, extensions.coordinator(replicas))


def _build_bucket_coordinator(
    settings: Settings,
    env: Environment,
    storage: StorageParts,
    cluster: ClusterParts,
    rng: Random,
    stamps: StampClock,
) -> BucketCoordinator:
    quorums = settings.replication
    limits = settings.limits
    timeout = limits.request_timeout
    return BucketCoordinator(
        view=cluster.view,
        table=storage.buckets,
        clock=env.reactor,
        defaults=Defaults(
            n=quorums.n, r=quorums.r, w=quorums.w, quorum=quorums.quorum, timeout=timeout
        ),
        limits=BucketLimits(
            buckets=limits.buckets,
            buckets_per_key=limits.buckets_per_key,
            settings_bytes=limits.settings_bytes,
            key_share=limits.key_share,
        ),
        rng=rng,
        grace_s=limits.deleted_bucket_grace,
        notify=env.journal.publish,
        stamps=stamps,
    )


def _has_feed_consumers(
    extensions: ExtensionPoints, storage: StorageParts, cluster: ClusterParts, bucket_id: bytes
) -> bool:
    bucket = storage.buckets.by_id.get(bucket_id)
    return bucket is not None and extensions.has_feed_consumers(
        bucket.properties, cluster.agreed_clock.wall_ms()
    )
