"""Begins, finishes and abandons the migration of a bucket.

A bucket is migrating while it has the entry `MIGRATION_RUN`. A finish also leaves a record under
the bucket's name, which prevents another migration.
"""

from collections.abc import Mapping
from contextlib import suppress

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.api.model import SettingValue
from dynamo.errors import (
    BucketExists,
    MigrationRunEnded,
    NoSuchBucket,
    OperationRefused,
    UnsupportedFeature,
)
from dynamo.features.access.rules.bucket_rules import BLOCK
from dynamo.features.feed.reader import FeedReader
from dynamo.features.migration.rules.policies import close_public_acls
from dynamo.features.migration.rules.protocol import (
    BegunRun,
    OfRun,
    RunToBegin,
    RunToFinish,
    SourceSettings,
    TargetBucket,
)
from dynamo.features.migration.rules.state import (
    FinishedMigration,
    MigrationState,
    SourceIdentity,
    explain_other_source,
    state_of,
)
from dynamo.features.migration.uploads import remove_all_uploads
from dynamo.features.mirrors.receive_from_cluster import make_site_id
from dynamo.features.webhooks.registry import WebhookRegistry
from dynamo.features.webhooks.rules.notification import WebhookStart
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.extension_points import require_extension
from dynamo.kernel.coordinator.migration_guard import require_writer
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.bucket_limits import check_configuration_size
from dynamo.kernel.model.formats.migration import MIGRATED_PREFIX, MIGRATION_RUN, MIGRATION_STATE
from dynamo.kernel.model.merging.merged_settings import Settings, write_settings
from dynamo.kernel.model.names import check_bucket
from dynamo.kernel.wire.protocol import OLDEST
from dynamo.text.bucket_kinds import S3_PROPERTIES
lazy from dynamo.features.migration.settings import SettingsConverter

NOT_EMPTY = (
    "This cluster has a bucket of that name with files. A migration takes over only an empty one."
)

_ENDED: Mapping[str, str] = {MIGRATION_RUN: "", MIGRATION_STATE: ""}


@attrs.frozen(repr=False)
class BucketMigrations:
    coordinator: Coordinator
    webhooks: WebhookRegistry
    feed: FeedReader

    def require_support(self) -> None:
        """Raise unless this node has joined, and every member enforces who may write."""
        self.coordinator.replicas.require_joined()
        protocol = self.coordinator.view.protocol
        # A member that this node refuses may still serve clients, with the help of other members.
        if not protocol.all_support(OLDEST):
            hosts = ", ".join(hosts_of(protocol.members_before(OLDEST)))
            raise UnsupportedFeature(
                "A migration needs all nodes to refuse clients' writes to a migrating bucket. "
                f"Upgrade and start {hosts}."
            )

    async def list_buckets(self) -> list[TargetBucket]:
        """Return all buckets, and the names of deleted ones whose migration was finished."""
        buckets = self.coordinator.buckets
        self.coordinator.replicas.require_joined()
        await buckets.register.merge_majority(buckets.make_deadline())
        existing = {bucket.name: bucket for bucket in await buckets.list_all()}
        finished = {
            name.removeprefix(MIGRATED_PREFIX): msgspec.msgpack.decode(
                entry.properties.entry, type=FinishedMigration
            )
            for name, entry in buckets.table.states.items()
            if name.startswith(MIGRATED_PREFIX) and entry.exists
        }
        site_ids = {name: make_site_id(self.coordinator, each) for name, each in existing.items()}
        return [
            replace(
                _describe_bucket(name, existing.get(name), finished.get(name)),
                site_id=site_ids.get(name, ""),
            )
            for name in sorted({*existing, *finished})
        ]

    async def find_bucket(self, request: OfRun) -> Bucket:
        """Read a bucket from a majority. Raise `MigrationRunEnded` unless the run may write."""
        self.require_support()
        bucket = await self.coordinator.buckets.read_latest(check_bucket(request.bucket))
        require_writer(bucket if bucket.exists else None, request.run_id)
        return bucket

    async def begin_run(self, request: RunToBegin) -> BegunRun:
        """Make a run the bucket's only writer, and apply the settings that are not postponed."""
        self.require_support()
        coordinator = self.coordinator
        bucket = await coordinator.buckets.read_latest(check_bucket(request.bucket))
        if request.new_created_ms:
            require_writer(bucket if bucket.exists else None, request.run_id)
        if not (bucket.exists and state_of(bucket.properties)):
            bucket = await self._begin_migration(bucket, request)
        converter = self._make_converter(bucket, request.source)

        def edit(properties: BucketProperties) -> Settings:
            if (state := state_of(properties)) is None:
                raise MigrationRunEnded
            if reason := explain_other_source(state, request.source, request.created_ms):
                raise OperationRefused("other_source", reason)
            if request.new_created_ms:
                require_writer(replace(bucket, properties=properties), request.run_id)
            created_ms = request.new_created_ms or state.created_ms or request.created_ms
            state = replace(state, source=request.source, created_ms=created_ms)
            changes = _follow_source(converter, properties, state, request.settings, False)
            return changes | {MIGRATION_RUN: request.run_id}

        if request.is_dry_run:
            edit(bucket.properties)
        else:
            await coordinator.buckets.change_settings(bucket.name, edit)
            await remove_all_uploads(coordinator, bucket.name)
        return BegunRun(
            bucket.bucket_id if bucket.exists else b"",
            coordinator.wall_ms(),
            coordinator.bodies.max_bytes,
            converter.losses,
            converter.warnings,
        )

    async def _begin_migration(self, bucket: Bucket, request: RunToBegin) -> Bucket:
        """Create or take over a bucket, and return it. A dry run only returns the result."""
        buckets = self.coordinator.buckets
        name = bucket.name
        if (await buckets.read_latest(MIGRATED_PREFIX + name)).exists:
            raise MigrationRunEnded
        state = MigrationState(request.source, request.created_ms)
        mark = {MIGRATION_RUN: request.run_id, MIGRATION_STATE: state.encode()}
        if not bucket.exists:
            properties = BucketProperties(**S3_PROPERTIES).with_documents(0, mark)
            if request.is_dry_run:
                return replace(bucket, properties=properties)
            claim = await buckets.create_or_update(
                name, properties, change=False, created_ms=request.created_ms or None
            )
            return claim.bucket
        refusal = OperationRefused("bucket_not_empty", NOT_EMPTY)
        await self.coordinator.closer.require_empty(name, refusal)
        if request.is_dry_run:
            return write_settings(bucket, mark, bucket.revision + 1)
        if not request.takes_over:
            raise BucketExists(name)
        bucket = await buckets.change_documents(name, lambda old: {} if state_of(old) else mark)
        try:  # A client may have written just before it was locked out.
            await self.coordinator.closer.require_empty(name, refusal)
        except OperationRefused:
            await buckets.change_documents(
                name, lambda old: _ENDED if old.document(MIGRATION_RUN) == request.run_id else {}
            )
            raise
        return bucket

    async def finish(self, request: RunToFinish) -> None:
        """Apply the postponed settings and admit clients, in one change of the bucket."""
        buckets = self.coordinator.buckets
        bucket = await self.find_bucket(request)
        state = state_of(bucket.properties)
        assert state is not None
        position = ""
        if "notification" in request.settings.documents:
            position = (await self.feed.read(bucket.name, None)).next
        converter = self._make_converter(bucket, state.source, position)
        changes = _follow_source(converter, bucket.properties, state, request.settings, True)
        if losses := [loss for loss in converter.losses if loss not in request.accepted_losses]:
            raise OperationRefused("settings_changed", f"{losses[0]} Run the command again.")
        source_block = str(changes.get(BLOCK) or "")
        changes |= _list_ending_changes(bucket.properties, source_block)
        check_configuration_size(write_settings(bucket, changes, bucket.revision + 1).properties)
        await remove_all_uploads(self.coordinator, bucket.name)
        # The record comes first, so that no bucket is ever finished without one.
        record = msgspec.msgpack.encode(FinishedMigration(state.source, bucket.created_ms))
        with suppress(BucketExists):
            await buckets.create_or_update(
                MIGRATED_PREFIX + bucket.name, BucketProperties(entry=record), change=False
            )
        has_proposed = False

        def edit(properties: BucketProperties) -> Settings:
            nonlocal has_proposed
            # A repeated ballot may find its own change.
            if not has_proposed or state_of(properties):
                require_writer(replace(bucket, properties=properties), request.run_id)
            has_proposed = True
            return changes | _list_ending_changes(properties, source_block)

        await buckets.change_settings(bucket.name, edit)

    async def abandon(self, name: str) -> None:
        """Admit clients, and apply no setting of the source. Raises `NoSuchBucket`."""
        self.coordinator.replicas.require_joined()
        bucket = await self.coordinator.buckets.read_latest(check_bucket(name))
        if not bucket.exists:
            raise NoSuchBucket(name)
        if state_of(bucket.properties):
            await self.coordinator.change_documents(name, _list_ending_changes)
        await remove_all_uploads(self.coordinator, name)

    def _make_converter(
        self, bucket: Bucket, source: SourceIdentity, feed_position: str = ""
    ) -> SettingsConverter:
        coordinator = self.coordinator
        start_id = coordinator.replicas.rng.randbytes(4).hex()
        return SettingsConverter(
            require_extension(coordinator.extensions.settings, "bucket settings"),
            bucket.name,
            source,
            self.webhooks.list_allowed(bucket),
            WebhookStart(start_id, feed_position, coordinator.wall_ms()),
        )


def _list_ending_changes(properties: BucketProperties, source_block: str = "") -> dict[str, str]:
    """Return the changes that admit clients, whose ACLs must not publish what was private."""
    return {**_ENDED, BLOCK: close_public_acls(properties.document(BLOCK), source_block)}


def _follow_source(
    converter: SettingsConverter,
    properties: BucketProperties,
    state: MigrationState,
    settings: SourceSettings,
    is_finish: bool,
) -> dict[str, SettingValue]:
    """Return the changes that make a bucket's settings follow the source's."""
    s3_changes = {n: value for n, value in S3_PROPERTIES.items() if getattr(properties, n) != value}
    properties = replace(properties, **s3_changes)
    changes, copied = converter.choose_changes(settings, properties, state.copied, is_finish)
    return s3_changes | changes | {MIGRATION_STATE: replace(state, copied=copied).encode()}


def _describe_bucket(
    name: str, bucket: Bucket | None, finished: FinishedMigration | None
) -> TargetBucket:
    if bucket is not None and (state := state_of(bucket.properties)):
        return TargetBucket(name, "migrating", state.source, source_created_ms=state.created_ms)
    if finished is None:
        return TargetBucket(name, "local")
    is_recreated = bucket is not None and bucket.created_ms != finished.created_ms
    return TargetBucket(name, "finished", finished.source, bucket is not None, is_recreated)
