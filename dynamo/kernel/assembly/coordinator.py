"""Builds the coordinator, which carries out the reads and writes of clients."""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.replica import ReplicaParts
from dynamo.kernel.assembly.seams import Seams
from dynamo.kernel.assembly.storage import StorageParts
from dynamo.kernel.coordinator.bodies.uploads import FILE_BYTES_MAX, BodyTransfer
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.model.bucket_limits import BucketLimits
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.replica.local import LocalReplica
from dynamo.kernel.settings import Settings
from dynamo.kernel.wire.context_token import ContextTokens, signing_keys
from dynamo.kernel.wire.peer_messages import Reserve
from dynamo.runtime.memory_budget import MemoryBudget


def build_coordinator(
    settings: Settings,
    env: Environment,
    seams: Seams,
    storage: StorageParts,
    cluster: ClusterParts,
    replica: ReplicaParts,
    budget: MemoryBudget,
) -> Coordinator:
    """Return the coordinator. Register with the local replica the requests that peers may send.

    `budget` limits the memory for the bodies of clients.
    """
    view, clock, records, rng = cluster.view, env.reactor, storage.records, env.dice()
    defaults, secrets = defaults_of(settings), settings.cluster.listed_secrets
    stamps = StampClock(storage.hybrid, cluster.wall_ms)
    replication = ReplicationContext(
        view, records, replica.read_dependencies, clock, stamps, env.metrics, records.in_flight
    )
    writer = WriteCoordinator(
        replication=replication,
        reserver=replica.reserver,
        doubtful_buckets=storage.buckets.doubtful,
        is_listened=partial(_is_listened, seams, storage, cluster),
        older=cluster.older,
    )
    buckets = BucketCoordinator(
        view=view,
        table=storage.buckets,
        clock=clock,
        defaults=defaults,
        limits=_bucket_limits(settings),
        rng=rng,
        tell=env.journal.tell,
        older=cluster.older,
        stamps=stamps,
    )
    _answer(replica.local, writer, buckets)
    replicas = Replicas(buckets, writer, rng)
    bodies = _bodies(settings, view, clock, rng, budget)
    tokens = _tokens(secrets, cluster)
    return Coordinator(replicas, bodies, tokens, seams.coordinator(replicas))


def _tokens(secrets: Sequence[str | None], cluster: ClusterParts) -> ContextTokens:
    """Return the signer of tokens. It uses the cluster's secret, or else the key of the layout."""
    if cluster.older is not None:
        return cluster.older.context_tokens(secrets)
    keys, view = signing_keys(secrets), cluster.view
    return ContextTokens(lambda: [key or view.layout.shared_key for key in keys])


def defaults_of(settings: Settings) -> Defaults:
    """Return the quorum parameters for requests and buckets that have none of their own."""
    rep, timeout = settings.replication, settings.limits.request_timeout
    return Defaults(n=rep.n, r=rep.r, w=rep.w, quorum=rep.quorum, timeout=timeout)


def _is_listened(
    seams: Seams, storage: StorageParts, cluster: ClusterParts, bucket_id: bytes
) -> bool:
    bucket = storage.buckets.by_id.get(bucket_id)
    return bucket is not None and seams.is_listened(bucket.properties, cluster.wall_ms())


def _bucket_limits(settings: Settings) -> BucketLimits:
    limits = settings.limits
    return BucketLimits(
        buckets=limits.buckets,
        buckets_per_key=limits.buckets_per_key,
        settings_bytes=limits.settings_bytes,
        key_share=limits.key_share,
    )


def _bodies(
    settings: Settings, view: Membership, reactor: Any, rng: random.Random, budget: MemoryBudget
) -> BodyTransfer:
    limits = settings.limits
    return BodyTransfer(
        view=view,
        clock=reactor,
        rng=rng,
        max_bytes=min(limits.max_object_bytes, FILE_BYTES_MAX),
        timeout=limits.request_timeout,
        budget=budget,
    )


def _answer(local: LocalReplica, writer: WriteCoordinator, buckets: BucketCoordinator) -> None:
    """Let peers reserve dots and change buckets on this node."""
    local.handlers[Reserve] = lambda op: Deferred.fromCoroutine(writer.reserve(op))
    local.handlers.update(buckets.handlers())
