"""Wires all features into the kernel.

`build_extensions` returns the extension points that the kernel needs during construction.
`FeatureServices` then adds services, peer message handlers, background tasks and routes. Peer
messages are listed in `messages.py`, and S3 operations in `s3_port.py`.
"""

from collections.abc import Iterator
from functools import partial

from dynamo.config import Config
from dynamo.config.first_start import Preparation
from dynamo.features.access.permissions import require_tag_access
from dynamo.features.access.service import AccessControl
from dynamo.features.access.setup import log_new_cluster
from dynamo.features.apply.api import ApplyApi
from dynamo.features.aside.api import AsideApi
from dynamo.features.aside.service import AsideService
from dynamo.features.audit.api import AuditApi
from dynamo.features.audit.messages import AuditSearch
from dynamo.features.backup.api import BackupApi
from dynamo.features.backup.catalog import CatalogService
from dynamo.features.backup.monitoring import LastBackupApi, last_backup_gauges
from dynamo.features.bootstrap.secrets import BootstrapSecrets, describe_access
from dynamo.features.bootstrap.service import Bootstrapper
from dynamo.features.bucket_settings.api import SettingsApi
from dynamo.features.bucket_settings.quotas import BucketFull, QuotaChecker
from dynamo.features.bucket_settings.review import SettingsReviewer
from dynamo.features.compaction.problems import CompactionProblems
from dynamo.features.compaction.task import StoreCompactor
from dynamo.features.conditional_writes.acceptor import Acceptor
from dynamo.features.conditional_writes.stale_proposals import StaleProposalResolver
from dynamo.features.conditional_writes.take_over import ProposalTakeOver
from dynamo.features.conditional_writes.writer import ConditionalWriter
from dynamo.features.console.api import ConsoleApi
from dynamo.features.deliveries.api import DeliveriesApi, delivery_readings
from dynamo.features.deliveries.http_client.client import HttpClientFactory
from dynamo.features.deliveries.http_client.own_ports import OwnPorts
from dynamo.features.deliveries.service import DeliveryService
from dynamo.features.disks.api import DisksApi
from dynamo.features.disks.salvage import DiskSalvager
from dynamo.features.disks.service import DiskService
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.features.encryption.service import Encryption
from dynamo.features.erasure_coding.api import ErasureCodingApi
from dynamo.features.erasure_coding.orphans_api import OrphansApi
from dynamo.features.erasure_coding.service import ErasureCodingService, build_read_path
from dynamo.features.feed.api import ChangesApi
from dynamo.features.feed.messages import FeedWake
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.rules.subscriptions import has_feed_consumers
from dynamo.features.feed.service import FeedComponents
from dynamo.features.file_operations.copies_api import CopiesApi
from dynamo.features.file_operations.uploads_api import UploadsApi
from dynamo.features.file_operations.versions_api import VersionDeletionApi
from dynamo.features.identity.service import IdentityService
from dynamo.features.lifecycle.task import LifecycleTask
from dynamo.features.merge_conflicts.api import MergeConflictsApi
from dynamo.features.merge_conflicts.consent import MergeConsentService
from dynamo.features.merge_conflicts.service import MergeConflictService
from dynamo.features.metadata_dir.service import MetadataDirWatcher
from dynamo.features.migration.api import MigrationApi
from dynamo.features.migration.buckets import BucketMigrations
from dynamo.features.migration.problems import MigrationProblems
from dynamo.features.mirrors.api import MirrorsApi
from dynamo.features.mirrors.remotes_api import RemotesApi
from dynamo.features.mirrors.service import Mirrors
from dynamo.features.mirrors.tombstones import MirrorTombstonePolicy
from dynamo.features.multicore.processes import LocalProcesses
from dynamo.features.object_lock.api import FileLocksApi
from dynamo.features.object_lock.buckets import BucketLocked, LockedBucketGuard
from dynamo.features.old_formats.context_tokens import CompatibleContextTokens
from dynamo.features.rebuild.api import RebuildApi
from dynamo.features.rebuild.service import AutomaticRebuild
from dynamo.features.restore.api import RestoreApi
from dynamo.features.rollback.api import RollbackApi
from dynamo.features.rollback.messages import ObstaclesRead
from dynamo.features.rollback.service import list_obstacles
from dynamo.features.scrub.api import ScrubApi
from dynamo.features.scrub.messages import ScrubSlice
from dynamo.features.scrub.service import ScrubSliceHandler
from dynamo.features.secret_rotation.api import SecretApi
from dynamo.features.secret_rotation.check import SecretCheck
from dynamo.features.secret_rotation.member import MemberSecrets
from dynamo.features.secret_rotation.service import SecretRotator
from dynamo.features.shared_settings.api import SharedSettingsApi
from dynamo.features.shared_settings.service import SettingsDriftChecker
from dynamo.features.snapshots.api import SnapshotHoldApi
from dynamo.features.snapshots.service import SnapshotHoldService
from dynamo.features.tags.api import FileTagsApi
from dynamo.features.trace.api import TraceApi
from dynamo.features.trace.messages import TraceRead
from dynamo.features.usage.api import UsageApi
from dynamo.features.usage.messages import UsageHistoryRead, UsageRead
from dynamo.features.usage.meter import UsageMeter
from dynamo.features.versioning.api import VersionsApi
from dynamo.features.versioning.counter import VersionCounter
from dynamo.features.versioning.service import VersionedFiles
from dynamo.features.webhooks.registry import WebhookRegistry
from dynamo.features.webhooks.rules_api import WebhookRulesApi
from dynamo.features.webhooks.service import WebhookFeedConsumer
from dynamo.features.webhooks.webhooks_api import WebhooksApi
from dynamo.features.zips.api import ZipsApi
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.extension_points import ExtensionPoints
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.coordinator.extension_points import CoordinatorExtensions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.hosts import host_of
from dynamo.node.messages import PEER_MESSAGES
from dynamo.node.observers import RequestObservers
from dynamo.node.store_memory import StoreMemoryWriter
from dynamo.ops.capacity.plans import SpacePlanner
from dynamo.ops.problems.self_check import ProblemSource
from dynamo.rest.openapi.document import BUCKET_DELETES, FILE_WRITES, ExtraErrors

EXTRA_ERRORS: ExtraErrors = {BucketFull: FILE_WRITES, BucketLocked: BUCKET_DELETES}
"""The errors that features raise in the routes of the REST API, for `/openapi.json`."""


def build_extensions(config: Config, env: Environment) -> ExtensionPoints:
    """Implement the kernel's extension points with the features. May raise `ConfigError`."""
    return ExtensionPoints(
        audit=RequestObservers(config, env),
        messages=PEER_MESSAGES,
        context_tokens=CompatibleContextTokens,
        has_feed_consumers=has_feed_consumers,
        coordinator=partial(_build_coordinator_extensions, config, env),
    )


def _build_coordinator_extensions(
    config: Config, env: Environment, replicas: Replicas
) -> CoordinatorExtensions:
    sealing_keys = SealingKeyring(replicas.buckets, config.cluster.listed_secrets, env.random_bytes)
    return CoordinatorExtensions(
        versioned=VersionedFiles(replicas),
        conditional=ConditionalWriter(replicas),
        quotas=QuotaChecker(replicas),
        locks=LockedBucketGuard(),
        settings=SettingsReviewer(replicas.buckets),
        cipher=Encryption(sealing_keys, env.random_bytes),
        coded=build_read_path(replicas, env),
    )


class FeatureServices:
    """The services of all features on one kernel."""

    def __init__(self, kernel: Kernel, preparation: Preparation) -> None:
        self._kernel = kernel
        self._preparation = preparation
        config = preparation.config
        coordinator = kernel.coordinator
        assert isinstance(coordinator.extensions.cipher, Encryption)
        self.encryption = coordinator.extensions.cipher
        self.uploads = UploadsApi(coordinator, self.encryption)
        kernel.storage.records.counter = VersionCounter(kernel.storage.records)
        assert isinstance(kernel.extensions.audit, RequestObservers)
        self.audit = kernel.extensions.audit.audit
        self._tracer = kernel.extensions.audit.tracer
        view = kernel.cluster.view
        self.audit.coverage.follow(view, kernel.storage.node_state)
        day_s = config.lifecycle.day_seconds
        kernel.background.add(LifecycleTask(coordinator, kernel.storage.records, day_s, self.audit))
        self.feed = _add_change_feed(kernel, config)
        self.changes = self.feed.reader
        self.acceptor = _add_conditional_writes(kernel)
        sealing_keys = self.encryption.sealing
        self.webhooks = WebhookRegistry(config.events.webhooks, coordinator.buckets, sealing_keys)
        http_clients = HttpClientFactory(kernel.env.reactor, OwnPorts(config, view), config.proxies)
        self.mirrors, self.deliveries = _add_mirrors_and_webhooks(
            kernel, config, self.changes, self.encryption, self.webhooks, http_clients
        )
        kernel.env.metrics.add_gauges(partial(last_backup_gauges, coordinator))
        self.erasure_coding = ErasureCodingService(kernel)
        self.space = _add_space_planner(kernel, self.erasure_coding)
        self.processes = LocalProcesses(view, kernel.cluster.identity, kernel.env.reactor)
        self._add_disk_features()
        self.access = AccessControl(kernel, preparation, sealing_keys)
        self.identity = IdentityService(self.access, http_clients)
        self.usage = _add_usage_meter(kernel, self.access)
        self.bootstrap = Bootstrapper(
            config.bootstrap, self.access.keys, coordinator, kernel.env.reactor
        )
        member_secrets = MemberSecrets(kernel, preparation, sealing_keys)
        self.secret = SecretRotator(kernel, member_secrets, sealing_keys)
        self.secret_check = SecretCheck(
            sealing_keys, kernel.env.reactor, requires_keys=self.access.requires_keys
        )
        self.settings = SettingsDriftChecker(kernel, preparation.config, self.access)
        self._store_memory = StoreMemoryWriter(kernel, preparation.config)
        self.aside = AsideService(kernel, self.erasure_coding.freeing.set_aside)
        _add_access_to_meetings(kernel, config, self.access)
        self.merge_conflicts = MergeConflictService(coordinator, self.access.keys)
        self.rebuild = AutomaticRebuild(kernel, self.erasure_coding.forecasts, self.audit)
        self.compaction = _add_compaction(kernel, config)
        self._add_peer_handlers()

    def _add_disk_features(self) -> None:
        kernel, config = self._kernel, self._preparation.config
        self.disks = DiskService(
            kernel,
            self._preparation.host_directory,
            self.erasure_coding.forecasts,
            metadata_dir=config.node.metadata_dir,
        )
        self.salvage = DiskSalvager(kernel, self.erasure_coding.rebalance)
        self._metadata_dir = MetadataDirWatcher(kernel, config)

    def _add_peer_handlers(self) -> None:
        kernel = self._kernel
        kernel.replica.local.handlers |= {
            AuditSearch: self.audit.search,
            FeedWake: self.changes.waiters.wake,
            ObstaclesRead: partial(list_obstacles, self._preparation.config),
            ScrubSlice: ScrubSliceHandler(kernel, self.erasure_coding).handle,
            TraceRead: partial(self._tracer.read, kernel.limits.running),
            UsageHistoryRead: self.usage.read_history,
            UsageRead: self.usage.read,
            **self.acceptor.handlers(),
            **self.access.setup.handlers(),
            **self.aside.handlers(),
            **self.deliveries.handlers(),
            **self.feed.responder.handlers(),
            **self.processes.handlers(),
            **self.salvage.handlers(),
            **self.secret.handlers(),
        }

    @property
    def startup_sources(self) -> tuple[ProblemSource, ...]:
        """The sources of problems that can fail the readiness check."""
        return self.secret_check, self.bootstrap

    @property
    def problem_sources(self) -> tuple[ProblemSource, ...]:
        return (
            self.deliveries,
            self.audit,
            self.aside,
            self.erasure_coding.status,
            self.access.policy_problems,
            self.access.proxy_problems,
            *self.startup_sources,
            self.secret,
            self.settings,
            self.rebuild,
            self.merge_conflicts,
            MigrationProblems(self._kernel.storage.buckets),
            self.compaction,
            self._metadata_dir,
            SnapshotHoldService(self._kernel),
        )

    def start(self) -> None:
        """Start the features' background services."""
        self.deliveries.start()
        self.bootstrap.start()
        self.secret.start()
        self.secret_check.start()
        self.settings.start()
        self.rebuild.start()
        self._metadata_dir.start()
        if self._preparation.config.node.process == 0:  # The primary holds the host's secrets.
            if self._preparation.starts_cluster and not self._kernel.storage.node_state.actor:
                log_new_cluster(self._preparation)
            self.access.setup.start()
            self._store_memory.start()
            self.disks.start()

    async def stop(self) -> None:
        """Stop the background services, and complete pending long polls."""
        self.access.setup.stop()
        self._store_memory.stop()
        self.bootstrap.stop()
        self.secret.stop()
        self.secret_check.stop()
        self.settings.stop()
        self.rebuild.stop()
        self._metadata_dir.stop()
        await self.deliveries.stop()
        self.changes.waiters.stop()

    def routes(self) -> Iterator[ApiRoutes]:
        """Yield the features' web applications for the API port."""
        config = self._preparation.config
        coordinator = self._kernel.coordinator
        view = self._kernel.cluster.view
        yield from self._file_routes()
        yield ChangesApi(self.changes).app
        yield DeliveriesApi(coordinator, self.deliveries).app
        yield WebhooksApi(self.webhooks, coordinator).app
        random_bytes = self._kernel.env.random_bytes
        yield WebhookRulesApi(self.webhooks, coordinator, self.changes, random_bytes).app
        yield MirrorsApi(self.mirrors).app
        yield RemotesApi(self.mirrors).app
        yield RestoreApi(coordinator, config.lifecycle.day_seconds).app
        yield from self._backup_routes()
        codes = ErasureCodingApi(
            coordinator,
            self.erasure_coding.plans,
            self.erasure_coding.status,
            self.erasure_coding.forecasts,
        )
        yield codes.app
        yield ApplyApi(coordinator, self.access.keys, codes, self.space).app
        yield OrphansApi(self._kernel.background.purge_rounds).app
        yield SettingsApi(coordinator).app
        yield FileTagsApi(coordinator, require_tag_access).app
        yield ZipsApi(coordinator).app
        yield AuditApi(coordinator, self.identity.web_identity.registry.find_url).app
        yield TraceApi(coordinator).app
        yield UsageApi(coordinator, self.usage).app
        yield ScrubApi(self._kernel).app
        yield AsideApi(self._kernel).app
        yield RebuildApi(coordinator).app
        yield SnapshotHoldApi(SnapshotHoldService(self._kernel)).app
        consent = MergeConsentService(self._kernel.cluster.view)
        yield MergeConflictsApi(self.merge_conflicts, consent, coordinator).app
        yield RollbackApi(self._kernel).app
        yield SharedSettingsApi(self.settings.exchange).app
        yield DisksApi(self.disks, self.salvage).app
        yield from self.access.routes()
        yield from self.identity.routes()
        yield SecretApi(self.secret, config.cluster.name, config.cluster.tls.cert is not None).app
        yield ConsoleApi(host_of(view.name), config.cluster.name, view).app

    def _backup_routes(self) -> Iterator[ApiRoutes]:
        coordinator = self._kernel.coordinator
        catalog = CatalogService(
            coordinator,
            self.encryption.sealing,
            self.changes,
            self._preparation.config.cluster.name,
            self.access.requires_keys,
            self._kernel.redundancy,
        )
        yield BackupApi(catalog).app
        yield LastBackupApi(coordinator).app
        migrations = BucketMigrations(coordinator, self.webhooks, self.changes)
        yield MigrationApi(migrations, self.encryption, self.access.keys).app

    def _file_routes(self) -> Iterator[ApiRoutes]:
        coordinator = self._kernel.coordinator
        yield VersionsApi(coordinator).app
        yield VersionDeletionApi(coordinator).app
        yield self.uploads.app
        yield CopiesApi(coordinator, self.encryption).app
        yield FileLocksApi(coordinator).app


def _add_usage_meter(kernel: Kernel, access: AccessControl) -> UsageMeter:
    meter = UsageMeter(kernel.env, kernel.storage.buckets, access)
    kernel.env.metrics.add_gauges(meter.readings)
    return meter


def _add_access_to_meetings(kernel: Kernel, config: Config, access: AccessControl) -> None:
    meetings = kernel.cluster.view.meetings
    meetings.secrets = BootstrapSecrets(access.keys.sealing)
    meetings.access = describe_access(config, access)


def _add_space_planner(kernel: Kernel, coding: ErasureCodingService) -> SpacePlanner:
    coordinator = kernel.coordinator
    planner = SpacePlanner(
        kernel.cluster.view,
        kernel.storage.buckets,
        coordinator.totals,
        coding.forecasts,
        kernel.env.in_thread,
    )
    if isinstance(reviewer := coordinator.extensions.settings, SettingsReviewer):
        reviewer.space = planner
    return planner


def _add_compaction(kernel: Kernel, config: Config) -> CompactionProblems:
    task = StoreCompactor(kernel)
    kernel.background.add(task)
    hold = kernel.background.snapshot_hold
    store_dir = config.node.data_dir / "store"
    return CompactionProblems(task, kernel.storage.engine, hold, config.node.name, store_dir)


def _add_change_feed(kernel: Kernel, config: Config) -> FeedComponents:
    feed = FeedComponents(kernel, config.events.keep_seconds)
    kernel.storage.records.hooks.append(feed.responder)
    kernel.background.add(feed.trimmer, tombstone_keepers=[feed.trimmer])
    return feed


def _add_conditional_writes(kernel: Kernel) -> Acceptor:
    storage = kernel.storage
    cluster = kernel.cluster
    env = kernel.env
    writer = kernel.coordinator.extensions.conditional
    assert isinstance(writer, ConditionalWriter)
    acceptor = Acceptor(storage.records, cluster.view, kernel.replica.read_dependencies)
    kernel.background.add(
        StaleProposalResolver(acceptor, writer, storage.node_state, env.rng),
        moved_state=[ProposalTakeOver(cluster.view, acceptor, env.reactor, cluster.agreed_clock)],
    )
    return acceptor


def _add_mirrors_and_webhooks(
    kernel: Kernel,
    config: Config,
    feed: FeedReader,
    encryption: Encryption,
    registry: WebhookRegistry,
    http_clients: HttpClientFactory,
) -> tuple[Mirrors, DeliveryService]:
    """Return the mirrors, and the service that runs them and the webhooks."""
    events = config.events
    coordinator = kernel.coordinator
    webhooks = WebhookFeedConsumer(registry, http_clients, kernel.cluster.agreed_clock.wall_ms)
    mirrors = Mirrors(coordinator, encryption, http_clients, events.keep_seconds)
    service = DeliveryService(
        coordinator, feed, http_clients, (webhooks, mirrors), events.keep_seconds
    )
    kernel.background.add(tombstone_keepers=[MirrorTombstonePolicy(kernel.storage.buckets)])
    kernel.env.metrics.add_gauges(partial(delivery_readings, service))
    return mirrors, service
