"""Exports and restores buckets, access keys and permissions.

Configuration is copied verbatim, except for bucket ids and feed positions, so new features need no
code here.
"""

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress

import attrs
import msgspec
from msgspec.structs import fields, replace

from dynamo.errors import BadRequest, BucketExists, NoSuchBucket, OperationRefused
from dynamo.features.access.rules.entries import key_id_of, parse_grant_entry_name
from dynamo.features.backup.permissions.stored import RESTORED
from dynamo.features.backup.permissions.table import PermissionChangeApplier, read_permissions
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket, SavedEntry
from dynamo.features.backup.rules.protocol import (
    BucketToFinish,
    BucketToRestore,
    CatalogWanted,
    EntriesToRestore,
)
from dynamo.features.backup.rules.restoring import ACTIVE_DOCUMENTS, RESTORING
from dynamo.features.backup.table_reader import read_table
from dynamo.features.encryption.rules.sealing import SEALING_KEY_BYTES
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.rules.subscriptions import NOTIFICATION, REPLICATION
from dynamo.features.identity.rules.trust import IDENTITY_PREFIXES
from dynamo.features.mirrors.rules.configuration import MirrorRule, Remote, replace_mirrors
from dynamo.features.record_transfer.rules.protocol import OfBucket, Outcome
from dynamo.features.record_transfer.rules.records import (
    from_saved_documents,
    non_default_fields,
    to_saved_documents,
    with_fields,
)
from dynamo.features.webhooks.registry import StoredWebhook
from dynamo.features.webhooks.rules.notification import Notification, WebhookStart
from dynamo.kernel.coordinator.buckets.bucket_totals import VersionedTotal
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.migration_guard import require_writer
from dynamo.kernel.model.bucket import ENTRY_PREFIX, Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import (
    ADMIN,
    FIRST_KEY_ENTRY,
    REMOTE_PREFIX,
    SEALING,
    SECRET_CHANGE,
    WEBHOOK_PREFIX,
    bucket_id_of_permission,
)
from dynamo.kernel.model.formats.migration import MIGRATION_RUN
from dynamo.kernel.model.formats.settings import BOOKKEEPING, SNAPSHOT
from dynamo.kernel.model.merging.table_merge import list_established_lineages
from dynamo.kernel.model.names import check_bucket
from dynamo.kernel.redundancy.service import RedundancyService

LOCAL_ENTRIES = (ADMIN, FIRST_KEY_ENTRY, SEALING, SECRET_CHANGE)
"""Name prefixes of cluster-specific entries in the bucket table, which are not backed up."""

_TARGET_TYPES: dict[str, type[Remote | StoredWebhook]] = {
    REMOTE_PREFIX: Remote,
    WEBHOOK_PREFIX: StoredWebhook,
}
"""The entry types that contain a `bucket_id`, by name prefix."""

_LOCAL_DOCUMENTS = tuple(name for name in BOOKKEEPING if name != RESTORING)
"""The entries that no backup has. Its client must see that a restore is unfinished."""

_PROPERTIES = [f for f in fields(BucketProperties) if f.name not in ("documents", "entry")]


@attrs.frozen(repr=False)
class CatalogService:
    coordinator: Coordinator
    sealing: SealingKeyring
    feed: FeedReader
    cluster: str
    requires_keys: bool
    redundancy: RedundancyService

    async def read(self, request: CatalogWanted | None = None) -> Catalog:
        """Return the catalog from a majority of the members. Raises `QuorumNotMet`.

        Without `request`, it has no segments, and includes all revocations.
        """
        coordinator = self.coordinator
        coordinator.replicas.require_joined()
        await coordinator.buckets.register.merge_majority(coordinator.buckets.make_deadline())
        table = coordinator.buckets.table
        export = await read_table(table, coordinator.clock, request)
        states = export.states
        buckets = [state for state in states if state.exists and not state.is_system_entry]
        live_entries = [state for state in states if state.exists and state.is_system_entry]
        entries = _group_entries_by_bucket(live_entries)
        migrating = [bucket for bucket in buckets if bucket.properties.document(MIGRATION_RUN)]
        buckets = [bucket for bucket in buckets if not bucket.properties.document(MIGRATION_RUN)]
        for bucket in migrating:
            entries.pop(bucket.bucket_id, None)
        totals = await coordinator.totals.count(buckets)
        saved_buckets = []
        for bucket in buckets:
            saved_bucket = replace(
                _to_saved_bucket(bucket), entries=tuple(entries.pop(bucket.bucket_id, ()))
            )
            if (total := totals.get(bucket.name)) is not None:
                versions = total.versions if isinstance(total, VersionedTotal) else total.objects
                saved_bucket = replace(saved_bucket, versions=versions, size=total.bytes)
            saved_buckets.append(saved_bucket)
        # Skip deleted buckets' entries: another cluster may reuse their ids.
        groups = [entries[owner_id] for owner_id in entries if table.deleted_name(owner_id) is None]
        contents = {state.name: state.properties.entry for state in live_entries}
        sealing_keys = [
            self.sealing.unwrap(content)
            for name, content in contents.items()
            if name.startswith(SEALING)
        ]
        layout = coordinator.view.layout
        births = (layout.birth, *layout.former_births, *list_established_lineages(live_entries))
        return Catalog(
            cluster=self.cluster,
            births=tuple(dict.fromkeys(births)),
            now_ms=coordinator.wall_ms(),
            buckets=tuple(saved_buckets),
            entries=tuple(entry for group in groups for entry in group),
            first_key=contents.get(FIRST_KEY_ENTRY, b"").decode(),
            sealing_keys=tuple(dict.fromkeys(sealing_keys)),
            permissions=read_permissions(states, table, requires_keys=self.requires_keys),
            segments=export.segments,
            is_merging=await self.redundancy.has_unfinished_merge(),
            migrating=tuple(bucket.name for bucket in migrating),
        )

    async def find_bucket(self, request: OfBucket) -> Bucket:
        """Return a bucket. Raise `NoSuchBucket` if it was deleted, even if it was recreated."""
        bucket = await self.coordinator.find_bucket(check_bucket(request.bucket))
        if bucket.bucket_id != request.bucket_id:
            raise NoSuchBucket(request.bucket)
        return bucket

    async def restore_entries(self, request: EntriesToRestore) -> list[Outcome]:
        """Add cluster encryption keys and missing entries, and apply permission changes."""
        for key in request.sealing_keys:
            if len(key) != SEALING_KEY_BYTES:
                raise BadRequest("bad_body", "A cluster encryption key has an invalid length.")
            await self.sealing.adopt(key)
        bucket = None if request.of is None else await self.find_bucket(request.of)
        table = PermissionChangeApplier(self.coordinator.buckets)
        if request.access is not None:
            if bucket is None:
                raise BadRequest("bad_body", "Access settings need a bucket.")
            await table.change_access(bucket, request.access)
        outcomes = [await self._restore_entry(entry, bucket) for entry in request.entries]
        outcomes += [await table.change_entry(change) for change in request.changes]
        outcomes += [await table.record_logout(*logout) for logout in request.logouts]
        if request.former_token:
            outcomes.append(await table.retire_token(request.former_token))
        if request.source is not None:
            await table.record_source_snapshot_time(*request.source)
        return outcomes

    async def _restore_entry(self, entry: SavedEntry, bucket: Bucket | None) -> Outcome:
        name = entry.name
        content = entry.content
        buckets = self.coordinator.buckets
        if not name.startswith(ENTRY_PREFIX) or name.startswith(LOCAL_ENTRIES):
            raise BadRequest(
                "bad_body", f"The entry {name[:60]!r} cannot be restored from a backup."
            )
        if key_id_of(name) or parse_grant_entry_name(name) or name.startswith(IDENTITY_PREFIXES):
            return "differs"  # These need the checks of an `EntryChange`.
        target = _decode_webhook_or_remote(name, content)
        if target is not None and bucket is not None:
            content = msgspec.msgpack.encode(replace(target, bucket_id=bucket.bucket_id))
        existing = await buckets.read_latest(name)
        if existing.exists and existing.properties.entry == content:
            return "same"
        # A webhook or remote restricted to a deleted bucket is unusable, so replace it.
        is_replaceable = (
            target is not None and bucket is not None and not self._has_bucket(existing)
        )
        if existing.generation and not is_replaceable:
            return "differs"
        with suppress(BucketExists):
            await buckets.create_or_update(
                name, BucketProperties(entry=content), change=is_replaceable
            )
            return "restored"
        return "differs"

    def _has_bucket(self, entry: Bucket) -> bool:
        """Return True if an entry exists, and does not belong to a deleted bucket."""
        table = self.coordinator.buckets.table
        return entry.exists and table.deleted_name(_bucket_id_of(entry)) is None

    async def begin_bucket(self, request: BucketToRestore) -> SavedBucket:
        """Create a bucket from a backup if missing. Fail if an unrelated bucket has its name."""
        saved = request.saved
        buckets = self.coordinator.buckets
        existing = await buckets.read_latest(check_bucket(saved.name))
        require_writer(existing if existing.exists else None, run_id="")
        if existing.exists and existing.created_ms == saved.created_ms:
            return _to_saved_bucket(existing)
        documents = [
            doc for doc in saved.documents if doc[0] not in ACTIVE_DOCUMENTS + _LOCAL_DOCUMENTS
        ]
        properties = replace(
            with_fields(BucketProperties(), saved.properties),
            documents=from_saved_documents(
                (*documents, (RESTORING, 0, "true"), (RESTORED, 0, "{}"))
            ),
            entry=b"",
        )
        if existing.exists:
            refusal = OperationRefused(
                "other_bucket", "The cluster has another bucket of this name."
            )
            if not request.replaces_empty:
                raise refusal
            await self.coordinator.delete_empty_bucket(saved.name, refusal)
        claim = await buckets.create_or_update(
            saved.name, properties, change=False, created_ms=saved.created_ms
        )
        return _to_saved_bucket(claim.bucket)

    async def finish_bucket(self, request: BucketToFinish) -> None:
        """Complete a bucket's restore, and start its webhooks and mirrors as if newly added."""
        bucket = await self.find_bucket(request)
        now_ms = self.coordinator.wall_ms()
        documents = {
            name: text for name, text in request.documents.items() if name in ACTIVE_DOCUMENTS
        }
        try:
            rules = Notification.decode(documents.get(NOTIFICATION, "")).rules
            mirrors = msgspec.json.decode(documents.get(REPLICATION) or "[]", type=list[MirrorRule])
        except msgspec.MsgspecError as error:
            raise BadRequest("bad_body", f"Invalid bucket configuration: {error}.") from None
        if rules:
            position = (await self.feed.read(bucket.name, None)).next
            start = WebhookStart(self.coordinator.replicas.rng.randbytes(4).hex(), position, now_ms)
            documents[NOTIFICATION] = Notification().with_rules(rules, start).encode()
        if mirrors:
            # Permission to overwrite a mirror's target applied only to the old cluster.
            new_mirrors = [replace(rule, site="", decision=None, decided_ms=0) for rule in mirrors]
            documents |= replace_mirrors(BucketProperties(), new_mirrors, now_ms)

        def edit(properties: BucketProperties) -> Mapping[str, str]:
            is_newer = request.snapshot_ms > _read_restored_ms(properties)
            changes = {SNAPSHOT: str(request.snapshot_ms)} if is_newer else {}
            if not properties.document(RESTORING):
                return changes
            return changes | {
                RESTORING: "",
                **{n: t for n, t in documents.items() if not properties.document(n)},
            }

        await self.coordinator.change_documents(bucket.name, edit)


def _to_saved_bucket(bucket: Bucket) -> SavedBucket:
    return SavedBucket(
        bucket.name,
        bucket.bucket_id,
        bucket.created_ms,
        non_default_fields(bucket.properties, _PROPERTIES),
        to_saved_documents(bucket.properties.documents, _LOCAL_DOCUMENTS),
        restored_ms=_read_restored_ms(bucket.properties),
    )


def _read_restored_ms(properties: BucketProperties) -> int:
    return int(properties.document(SNAPSHOT) or 0)


def _group_entries_by_bucket(entries: list[Bucket]) -> dict[bytes, list[SavedEntry]]:
    """Group the entries to back up by bucket id, with cluster-wide ones first."""
    groups = defaultdict[bytes, list[SavedEntry]](list, {b"": []})
    for entry in entries:
        if not entry.name.startswith(LOCAL_ENTRIES):
            groups[_bucket_id_of(entry)].append(SavedEntry(entry.name, entry.properties.entry))
    return groups


def _bucket_id_of(entry: Bucket) -> bytes:
    if (target := _decode_webhook_or_remote(entry.name, entry.properties.entry)) is not None:
        return target.bucket_id
    return bucket_id_of_permission(entry.name) or b""


def _decode_webhook_or_remote(name: str, content: bytes) -> Remote | StoredWebhook | None:
    """Decode a webhook or remote entry. Return None for other entries."""
    for prefix, entry_type in _TARGET_TYPES.items():
        if name.startswith(prefix):
            try:
                return msgspec.msgpack.decode(content, type=entry_type)
            except msgspec.MsgspecError as error:
                raise BadRequest("bad_body", f"Invalid remote or webhook: {error}.") from None
    return None
