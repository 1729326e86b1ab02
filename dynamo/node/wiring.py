"""Builds the coordinator of a node, and the APIs through which clients and operators use it."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from dynamo import __version__
from dynamo.config import Config, ConfigError
from dynamo.features.access.access_api import AccessApi
from dynamo.features.access.audit_log import AuditLog
from dynamo.features.access.credentials import Credentials
from dynamo.features.access.gate import Gate, find_file
from dynamo.features.access.keys import AccessKeys
from dynamo.features.access.keys_api import KeysApi
from dynamo.features.bucket_settings.api import SettingsApi
from dynamo.features.console.api import ConsoleApi
from dynamo.features.deliveries.api import DeliveriesApi
from dynamo.features.deliveries.service import DeliveryService
from dynamo.features.encryption.service import Encryption
from dynamo.features.feed.api import ChangesApi
from dynamo.features.feed.messages import FeedWake
from dynamo.features.feed.reading import FeedReader
from dynamo.features.feed.responder import FeedResponder
from dynamo.features.feed.waiting import Waiters
from dynamo.features.first_release.responder import FirstReleaseRequests
from dynamo.features.mirrors.mirrors_api import MirrorsApi
from dynamo.features.mirrors.remotes_api import RemotesApi
from dynamo.features.mirrors.service import Mirrors
from dynamo.features.restore.api import RestoreApi
from dynamo.features.secrets.sealing_keys import SealingKeys
from dynamo.features.versioning.api import VersionsApi
from dynamo.http.browser_guard import Guard, guard_clients, guard_s3
from dynamo.http.routes import ApiRoutes
from dynamo.http.site import Audit
from dynamo.kernel.assembly.parts import NodeParts
from dynamo.kernel.coordinator.bodies.uploads import FILE_BYTES_MAX, BodyTransfer
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotals
from dynamo.kernel.coordinator.context_tokens import tokens_of_cluster
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.listing import Lister
from dynamo.kernel.coordinator.preference_cache import PreferenceCache
from dynamo.kernel.coordinator.read_repair import ReadRepair
from dynamo.kernel.coordinator.reads import ReadCoordinator
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import RingChangeControl
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.metrics import Metrics
from dynamo.kernel.model.bucket_limits import BucketLimits
from dynamo.kernel.model.hybrid_clock import HybridClock
from dynamo.kernel.peers.chunk_keeper import ChunkKeeper
from dynamo.kernel.peers.local import LocalReplica
from dynamo.kernel.wire.peer_messages import Reserve
from dynamo.log import LogFile
from dynamo.node.greeting import warnings
from dynamo.ops.background_api import BackgroundApi
from dynamo.ops.cluster.host_status import host_statuses
from dynamo.ops.cluster.operator_api import OperatorApi
from dynamo.ops.cluster.ring_api import RingApi
from dynamo.ops.cluster.ring_overview_api import RingOverviewApi
from dynamo.ops.events.cluster_watch import ClusterWatch
from dynamo.ops.events.event_streams import EventStreams
from dynamo.ops.events.events_api import EventsApi
from dynamo.ops.events.journal import Journal
from dynamo.ops.metrics.gauges import status
from dynamo.ops.problems.api import ProblemsApi
from dynamo.ops.problems.self_check import SelfCheck
from dynamo.rest.forms_api import FormsApi
from dynamo.rest.objects_api import ObjectsApi
from dynamo.rest.openapi_api import OpenApi
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.worker_threads import Run


def build_coordinator(
    parts: NodeParts, rng: random.Random, hybrid: HybridClock, budget: MemoryBudget
) -> Coordinator:
    """Return the coordinator. Register with the local replica the requests that peers may send.

    `budget` limits the memory for the bodies of clients.
    """
    view, clock = parts.view, parts.reactor
    preferences = PreferenceCache(view)
    counted = parts.metrics.operation_ended
    shared: dict[str, Any] = {"view": view, "preferences": preferences, "clock": clock}
    asking = {**shared, "counted": counted}
    timing: dict[str, Any] = {"hybrid": hybrid, "wall_ms": parts.wall_ms}
    reader = ReadCoordinator(
        records=parts.records, members_awaited=parts.read_dependencies.members_awaited, **asking
    )
    writer = WriteCoordinator(
        replication=ReplicationContext(view, parts.records, clock, counted, parts.in_flight),
        preferences=preferences,
        reader=reader,
        reserver=parts.reserver,
        owners_with_missed_writes=parts.read_dependencies.owners_with_missed_writes,
        doubtful_buckets=parts.buckets.doubtful,
        is_listened=parts.is_listened,
        **timing,
    )
    buckets = BucketCoordinator(
        view=view,
        buckets=parts.buckets,
        clock=clock,
        defaults=parts.defaults,
        limits=_bucket_limits(parts.config),
        rng=rng,
        tell=parts.tell,
        **timing,
    )
    _answer(parts.local, writer, buckets)
    return Coordinator(
        name=view.name,
        view=view,
        preferences=preferences,
        defaults=parts.defaults,
        buckets=buckets,
        totals=BucketTotals(view, clock, parts.defaults),
        writer=writer,
        reader=reader,
        repairer=ReadRepair(in_flight=parts.in_flight, **asking),
        bodies=_bodies(parts.config, view, clock, rng, budget),
        lister=Lister(view=view, clock=clock, read=reader.read_stripped),
        tokens=tokens_of_cluster(parts.config.cluster.listed_secrets, view),
        encryption=_encryption(parts, buckets),
    )


def build_changes(parts: NodeParts, coordinator: Coordinator) -> FeedReader:
    """Return the reader of feeds, and let the readers on all members ask this one."""
    awaited, hybrid = parts.read_dependencies.members_awaited, coordinator.writer.hybrid
    responder = FeedResponder(parts.view, parts.records, awaited, hybrid, parts.wall_ms)
    waiters = Waiters(parts.reactor)
    parts.local.handlers.update(responder.handlers() | {FeedWake: waiters.wake})
    return FeedReader(coordinator, parts.keep_ms, waiters)


def _bucket_limits(config: Config) -> BucketLimits:
    limits = config.limits
    return BucketLimits(
        buckets=limits.buckets,
        buckets_per_key=limits.buckets_per_key,
        settings_bytes=limits.settings_bytes,
        key_share=limits.key_share,
    )


def _encryption(parts: NodeParts, buckets: BucketCoordinator) -> Encryption:
    secrets = parts.config.cluster.listed_secrets
    return Encryption(SealingKeys(buckets, secrets, parts.random_bytes), parts.random_bytes)


def _bodies(
    config: Config, view: Membership, reactor: Any, rng: random.Random, budget: MemoryBudget
) -> BodyTransfer:
    limits = config.limits
    return BodyTransfer(
        view=view,
        clock=reactor,
        rng=rng,
        max_bytes=min(limits.max_object_bytes, FILE_BYTES_MAX),
        timeout=limits.request_timeout,
        budget=budget,
    )


def _answer(local: LocalReplica, writer: WriteCoordinator, buckets: BucketCoordinator) -> None:
    """Let peers reserve dots, change buckets and keep chunks on this node."""
    local.handlers[Reserve] = lambda op: Deferred.fromCoroutine(writer.reserve(op))
    local.handlers.update(buckets.handlers())
    local.handlers.update(FirstReleaseRequests(writer, buckets).handlers())
    keeper = ChunkKeeper(writer.replication.records, writer.clock)
    local.handlers.update(keeper.handlers())


def guard_api(config: Config) -> Guard:
    """Return the guard of the API port, which refuses requests from web pages of other sites."""
    apis, s3 = _client_ports(config)
    return guard_clients(config.host_names, s3 - apis)


def guard_buckets(config: Config) -> Guard:
    """Return the guard of the S3 port, which refuses requests for other hosts."""
    apis, s3 = _client_ports(config)
    return guard_s3(config.host_names, apis - s3)


def _client_ports(config: Config) -> tuple[set[str], set[str]]:
    """Return the ports of the node's own API and those of S3, with a colon as in a Host header."""
    listen, advertise = config.listen, config.advertise
    apis = {f":{port.port}" for port in (listen.api, listen.admin, advertise.api) if port}
    return apis, {f":{port.port}" for port in (listen.s3, advertise.s3) if port}


def build_gate(
    parts: NodeParts, coordinator: Coordinator, keys: AccessKeys, *, requires_tls: bool
) -> Gate:
    """Return the access control of the clients' ports."""
    cluster = parts.config.cluster
    credentials = Credentials(
        keys,
        parts.agreed_clock,
        cluster.admin_token,
        cluster.metrics_token,
        requires_tls=requires_tls,
    )
    share = parts.config.limits.key_share
    return Gate(credentials, parts.buckets, parts.view, share, partial(find_file, coordinator))


def build_audit(config: Config, wall_clock: Callable[[], float]) -> Audit | None:
    """Return what records requests in the audit log, or None if the node has none.

    Raise `ConfigError` if the file cannot be written.
    """
    path = config.log.audit
    if path is None:
        return None
    try:
        file = LogFile(str(path))
    except OSError as error:
        problem = (
            f"{path} cannot be written ({error.strerror}); give a file in a folder that exists"
        )
        raise ConfigError("log.audit", f"{problem} and that this user can write to") from None
    return AuditLog(file.write, config.log.audit_scope, wall_clock).record


def build_keys(parts: NodeParts, coordinator: Coordinator) -> AccessKeys:
    """Return the part that makes and checks access keys."""
    secrets = parts.config.cluster.listed_secrets
    return AccessKeys(coordinator.buckets, secrets, parts.random_bytes)


def build_s3(
    parts: NodeParts,
    coordinator: Coordinator,
    deliveries: DeliveryService,
    gate: Gate | None,
    rng: random.Random,
    in_thread: Run,
) -> ApiRoutes:
    """Return the web application of the S3 port. `in_thread` runs computations in another
    thread."""
    # Only a node with this port needs these modules, which take long to load.
    from dynamo.features.s3.s3_api import S3Api
    from dynamo.features.s3.store import S3Store

    def new_id() -> str:
        return rng.randbytes(16).hex()

    names = frozenset(name.lower() for name in (*parts.config.host_names, "localhost"))
    store = S3Store(
        coordinator,
        new_id,
        parts.buckets.access.keys,
        parts.agreed_clock,
        in_thread=in_thread,
        deliveries=deliveries,
    )
    return S3Api(store, gate, names, new_id).app


def build_apis(
    *,
    coordinator: Coordinator,
    keys: AccessKeys,
    agreed_clock: Callable[[], float],
    metrics: Metrics,
    in_thread: Run,
    changing: RingChangeControl,
    self_check: SelfCheck,
    journal: Journal,
    streams: EventStreams,
    changes: FeedReader,
) -> tuple[ApiRoutes, ...]:
    """Return the web applications of the API port.

    `agreed_clock` is that of `NodeParts`. `in_thread` runs long computations in another thread.
    `changing` starts changes of the ring.
    """
    config, view, background = self_check.identity.config, self_check.view, self_check.background
    operating = OperatorApi(
        cluster_name=config.cluster.name,
        view=view,
        coordinator=coordinator,
        metrics=metrics,
        why_not_ready=self_check.why_host_not_ready,
        processes=self_check.processes,
        repair=background.anti_entropy.iter_reports,
        changing=changing,
        underway=self_check.underway,
        access="keys" if self_check.asks_for_keys else "open",
        warnings=tuple(warnings(config, asks_for_keys=self_check.asks_for_keys)),
        clock=self_check.clock,
        room=self_check.room,
    )
    keys_api = KeysApi(keys, coordinator, agreed_clock)
    s3 = None if config.advertise.s3 is None else str(config.advertise.s3)
    apps = (
        FormsApi(coordinator, partial(status, view)).app,
        ObjectsApi(coordinator).app,
        VersionsApi(coordinator).app,
        ChangesApi(changes).app,
        *_delivery_apis(coordinator, self_check),
        RestoreApi(coordinator, agreed_clock, config.lifecycle.day_seconds).app,
        SettingsApi(coordinator).app,
        operating.app,
        keys_api.app,
        AccessApi(keys_api.describe, s3, config.cluster.name, partial(_addresses, view)).app,
        ConsoleApi(host_of(view.name), config.cluster.name).app,
        RingApi(
            view, changing, self_check.underway, in_thread, config.replication.n, view.copy_counts
        ).app,
        *_state_apis(self_check, journal, streams),
    )
    return (*apps, OpenApi(apps, in_thread, is_open=not self_check.asks_for_keys).app)


def _delivery_apis(coordinator: Coordinator, self_check: SelfCheck) -> tuple[ApiRoutes, ...]:
    """Return the web applications for webhooks and mirrors."""
    mirrors = self_check.deliveries.kinds["copy"]
    assert isinstance(mirrors, Mirrors)
    deliveries = DeliveriesApi(coordinator, self_check.deliveries)
    return deliveries.app, MirrorsApi(mirrors).app, RemotesApi(mirrors).app


def _state_apis(
    self_check: SelfCheck, journal: Journal, streams: EventStreams
) -> Iterator[ApiRoutes]:
    """Yield the web applications for problems, background tasks, events and the ring."""
    view, problems, processes = self_check.view, self_check.of_host, self_check.processes
    yield ProblemsApi(problems.latest, self_check.partitions, problems.refresh).app
    yield BackgroundApi(self_check.background.runner, processes).app
    yield EventsApi(journal.events, streams, partial(_hear_all, view, journal), processes).app
    yield RingOverviewApi(view, self_check.clock).app


def _addresses(view: Membership) -> Iterator[str]:
    """Yield the addresses for clients of the nodes that are up, this node first."""
    nodes = sorted(host_statuses(view.members()), key=lambda node: node.name != host_of(view.name))
    return (node.api for node in nodes if node.liveness == "alive")


async def _hear_all(view: Membership, journal: Journal) -> None:
    """Ask all members what happened on them."""
    await view.refresh()
    journal.hear(view.peers.infos())


def build_streams(journal: Journal, self_check: SelfCheck) -> EventStreams:
    """Return the streams of events to clients."""
    identity, view, clock = self_check.identity, self_check.view, self_check.clock
    events, hear, problems = journal.events, journal.hear, self_check.of_host.latest
    watch = ClusterWatch(events, view, problems, self_check.partitions, hear, clock)
    cluster = identity.config.cluster.name
    greeting = {"node": host_of(view.name), "version": __version__, "cluster": cluster}
    return EventStreams(events, watch.look, clock, identity.boot, greeting)
