"""Builds a node's monitoring: problems, events, metrics and their routes."""

from collections.abc import Iterator
from functools import partial

from dynamo import __version__
from dynamo.config import Config
from dynamo.features.multicore.host_problems import HostProblemCollector
from dynamo.features.snapshots.service import SnapshotHoldService
from dynamo.features.space_usage.service import SpaceUsageMeter
from dynamo.http.certificates import ReloadingCertificate, SelfIssuedCertificate
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of
from dynamo.node.features import FeatureServices
from dynamo.ops.background_api import BackgroundApi
from dynamo.ops.capacity.store import UsageHistoryStore
from dynamo.ops.capacity.watch import CapacityMonitor
from dynamo.ops.change_progress import change_progress
from dynamo.ops.cluster.operator_api import OperatorApi
from dynamo.ops.cluster.ring_api import RingApi
from dynamo.ops.cluster.ring_overview_api import RingOverviewApi
from dynamo.ops.cluster.routing_api import RoutingApi
from dynamo.ops.events.cluster_notices import ClusterNoticeCollector
from dynamo.ops.events.cluster_watch import ClusterStatePublisher
from dynamo.ops.events.event_streams import EventStreamServer
from dynamo.ops.events.events_api import EventsApi
from dynamo.ops.gauges import kernel_gauges
from dynamo.ops.health.api import HealthApi
from dynamo.ops.health.messages import HealthRead
from dynamo.ops.health.readiness import ReadinessCheck
from dynamo.ops.health.service import HealthCollector
from dynamo.ops.problems.api import ProblemsApi
from dynamo.ops.problems.examiner import HealthSnapshotter
from dynamo.ops.problems.identity_problems import IdentityProblemSource
from dynamo.ops.problems.self_check import SelfCheck
from dynamo.ops.redundancy.api import RedundancyApi
from dynamo.ops.redundancy.known_losses import KnownLosses
from dynamo.ops.redundancy.watch import RedundancyMonitor


class NodeMonitoring:
    """A node's self-check, event streams and metrics. `certificate` is the client-facing one."""

    def __init__(
        self,
        kernel: Kernel,
        config: Config,
        features: FeatureServices,
        certificate: ReloadingCertificate | SelfIssuedCertificate | None,
    ) -> None:
        self._kernel = kernel
        self._config = config
        self._requires_keys = features.access.requires_keys
        env = kernel.env
        storage = kernel.storage
        cluster = kernel.cluster
        store = UsageHistoryStore(storage.disk, storage.committer, env.wall_clock)
        store.load()
        self._space = features.space
        totals = kernel.coordinator.totals
        checks = env.metrics.checks
        capacity = CapacityMonitor(
            store, totals, storage.buckets, storage.node_state, checks, self._space.codes
        )
        space_meter = SpaceUsageMeter(kernel, features.processes)
        examiner = HealthSnapshotter(
            kernel, config, store, space_meter, certificate, requires_keys=self._requires_keys
        )
        redundancy = RedundancyMonitor(kernel.redundancy, env.reactor, checks)
        self._losses = KnownLosses(kernel.coordinator.buckets)
        self.self_check = SelfCheck(
            kernel,
            examiner,
            capacity,
            redundancy,
            features.processes,
            [IdentityProblemSource(cluster.view), self._losses, *features.problem_sources],
            startup_sources=features.startup_sources,
        )
        self._problems = HostProblemCollector(features.processes, self.self_check, self._losses)
        self.readiness = ReadinessCheck(self.self_check)
        self.health = HealthCollector(self.readiness, self._problems)
        self._health_api = HealthApi(self.health, env.wall_clock)
        kernel.replica.local.handlers[HealthRead] = self.health.handle_read
        self._notices = ClusterNoticeCollector(kernel.cluster.view, env.reactor)
        self.streams = self._build_streams()
        env.metrics.add_gauges(partial(kernel_gauges, kernel))
        # The self-check is last, so that it reports the failures of the same scrape.
        for monitor in (capacity, redundancy, examiner.speed, self.self_check):
            env.metrics.add_gauges(monitor.readings)

    def _build_streams(self) -> EventStreamServer:
        env = self._kernel.env
        cluster = self._kernel.cluster
        view = cluster.view
        name = self._config.cluster.name
        notices = self._notices
        cluster_watch = ClusterStatePublisher(
            notices.events, view, self._problems, self._health_api, notices.receive, env.reactor
        )
        hello = {"node": host_of(view.name), "version": __version__, "cluster": name}
        boot_id = cluster.identity.boot
        return EventStreamServer(notices.events, cluster_watch.poll, env.reactor, boot_id, hello)

    def routes(self) -> Iterator[ApiRoutes]:
        """Yield the web applications for operators."""
        kernel = self._kernel
        config = self._config
        self_check = self.self_check
        env = kernel.env
        view = kernel.cluster.view
        ring_changes = kernel.cluster.ring_changes
        notices = self._notices
        read_progress = partial(change_progress, kernel)
        holds = SnapshotHoldService(kernel)
        yield OperatorApi(
            kernel, config, self.readiness, holds, requires_keys=self._requires_keys
        ).app
        replica_count = config.replication.n
        yield RingApi(
            view,
            ring_changes,
            kernel.redundancy,
            read_progress,
            env.in_thread,
            replica_count,
            kernel.storage.records.count_bytes_by_copies,
            self._space.codes,
            self._space,
        ).app
        yield RedundancyApi(self_check.redundancy).app
        yield self._losses.app
        yield ProblemsApi(self._problems).app
        yield self._health_api.app
        yield BackgroundApi(kernel.background.runner, self_check.processes).app
        yield EventsApi(notices.events, self.streams, notices.fetch_all, self_check.processes).app
        yield RingOverviewApi(view, env.reactor).app
        yield RoutingApi(view, kernel.coordinator).app
