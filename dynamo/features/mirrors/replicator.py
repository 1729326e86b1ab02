"""Detects the capabilities of a mirror's target, and replicates natively or over plain S3."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout

from dynamo.errors import DynamoError, NotReady
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.encryption.service import Encryption, default_key
from dynamo.features.mirrors.fetch import TargetCopyImporter
from dynamo.features.mirrors.mismatches import Mismatch
from dynamo.features.mirrors.read_copies import ContentComparer, read_time_ms
from dynamo.features.mirrors.receive_from_cluster import make_site_id
from dynamo.features.mirrors.rules.audit_findings import AuditFindings
from dynamo.features.mirrors.rules.configuration import (
    MirrorRule,
    choose_rule,
    mirrors_of,
    record_target_id,
)
from dynamo.features.mirrors.rules.last_copies import OverwriteGuard, TargetCopy
from dynamo.features.mirrors.rules.offers import RESOURCE, Greeting
from dynamo.features.mirrors.s3_client.bucket_setup import (
    ensure_versioning,
    make_bucket,
    send_handshake,
)
from dynamo.features.mirrors.s3_client.errors import StoreRefused
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucketClient, read_xml
from dynamo.features.mirrors.s3_client.uploader import Uploader
from dynamo.features.mirrors.source_bucket import FileToSync, SourceBucketReader, SyncTask
from dynamo.features.mirrors.stored_state import MirrorStateStore
from dynamo.features.mirrors.sync_to_cluster import ClusterSyncBatch, HandshakeOutdated
from dynamo.features.mirrors.sync_to_s3 import S3SyncBatch
from dynamo.features.mirrors.target_history import LABELS_MAX, LabelCache, TargetHistory
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.runtime.locks import Lock
from dynamo.text.bucket_kinds import format_bucket_set

BATCH_MAX = 50
"""Maximum files per batch in the native protocol."""

RECHECK_S = 30.0
"""Seconds for which the target's capabilities are cached."""

ASK_TIMEOUT_S = 3.0
"""How long the removal of a mirror waits for its target to tell whether it has mirrors."""

SENDER_CHARS = 6
"""Number of characters of the source bucket's id that are stored in each copy's metadata."""

PLAIN_S3_SITE = "s3"
"""Placeholder for the unique bucket id of a plain S3 target, which does not report one."""

_greeting_decoder = msgspec.json.Decoder(Greeting)


@attrs.frozen(kw_only=True)
class TargetCapabilities:
    """The features that a target bucket supports."""

    site: str
    has_versions: bool

    now_ms: int
    offset_ms: int
    """How far the target's clock was ahead of the source's when it was probed."""

    greeting: Greeting | None = None
    """The handshake response, or None if the native protocol cannot be used."""


async def _probe_target(target: RemoteBucketClient, source: Bucket) -> TargetCapabilities | None:
    """Probe the target bucket, enabling versioning if needed. Return None if it is missing.

    Raise `DeliveryFailed` if it is unusable.
    """
    response = await send_handshake(target, RESOURCE)
    if response is None:
        return None
    local_ms = target.wall_ms()
    now_ms = read_time_ms(response, b"date") or local_ms
    try:
        greeting = _greeting_decoder.decode(response.body)
    except msgspec.ValidationError as error:
        raise DeliveryFailed(
            f"The target's handshake is not supported ({error}), so nothing is sent to it. If it "
            "is a dynamo cluster, upgrade it.",
            is_down=True,
        ) from None
    except msgspec.MsgspecError, ValueError:
        read_xml(response)
        has_versions = await ensure_versioning(target, source)
        return TargetCapabilities(
            site=PLAIN_S3_SITE,
            has_versions=has_versions,
            now_ms=now_ms,
            offset_ms=now_ms - local_ms,
        )
    wants_versions = bool(versioning_of(source.properties))
    can_merge = greeting.keeps_latest and greeting.is_owner
    if greeting.has_mirrors and not can_merge:
        raise DeliveryFailed(_explain_refusal(greeting, target.name), is_down=True)
    has_versions = greeting.has_versions
    if wants_versions and not has_versions and can_merge:
        has_versions = await ensure_versioning(target, source)
    # The native protocol would bypass versioning or encryption that only the target has enabled.
    has_extra_features = has_versions > wants_versions or greeting.encrypts > (
        default_key(source) is not None
    )
    is_native = can_merge and (greeting.has_mirrors or not has_extra_features)
    now_ms = greeting.now_ms if is_native else now_ms
    return TargetCapabilities(
        site=greeting.site[:32],
        now_ms=now_ms,
        offset_ms=now_ms - local_ms,
        has_versions=has_versions,
        greeting=greeting if is_native else None,
    )


def _explain_refusal(greeting: Greeting, bucket_name: str) -> str:
    warning = "The target bucket has mirrors itself, so replication could loop forever unless"
    if not greeting.keeps_latest:
        command = format_bucket_set(bucket_name, "--conflicts latest")
        return f"{warning} it uses last-write-wins. Run on the target: {command}"
    return (
        f"{warning} the access key owns it. Run on the target: "
        f"dynamo key allow KEY --owner {bucket_name}"
    )


async def ask_for_mirrors(target: RemoteBucketClient) -> bool | None:
    """Return whether the target bucket has mirrors now, or None if it does not tell in time."""
    handshake = Deferred.fromCoroutine(send_handshake(target, RESOURCE))
    try:
        response = await handshake.addTimeout(ASK_TIMEOUT_S, target.clock)
        return response is not None and _greeting_decoder.decode(response.body).has_mirrors
    except DynamoError, DeferredTimeout, msgspec.MsgspecError, ValueError:
        return None


async def prepare_target(
    coordinator: Coordinator, source: Bucket, remote: str, target: RemoteBucketClient
) -> TargetCapabilities:
    """Return the target bucket's capabilities, creating the bucket if necessary.

    If the bucket was lost or replaced, its mirrors restart with a full scan.
    """

    async def record_site(site: str) -> None:
        now_ms = coordinator.wall_ms()
        edit = partial(
            record_target_id, destination=(remote, target.name), site=site, now_ms=now_ms
        )
        if edit((await coordinator.find_bucket(source.name)).properties):
            await coordinator.change_documents(source.name, edit)

    capabilities = await _probe_target(target, source)
    if capabilities is None:
        # Record the loss first, because a recreated bucket may look like the old one.
        await record_site("")
        await make_bucket(target, source)
        capabilities = await _probe_target(target, source)
    if capabilities is None:
        raise DeliveryFailed(f"The target did not create the bucket {target.name}.", is_down=True)
    await record_site(capabilities.site)
    return capabilities


@attrs.define(eq=False, repr=False)
class Replicator:
    """Copies and compares the files of a bucket for one of its mirrors."""

    coordinator: Coordinator
    bucket: Bucket
    mirror: MirrorRule
    target: RemoteBucketClient
    state_store: MirrorStateStore
    encryption: Encryption

    keep_s: float
    """Tombstone retention of the source bucket, in seconds."""

    _uploader: Uploader = attrs.field(
        default=attrs.Factory(lambda self: Uploader(self.target), takes_self=True)
    )
    _labels: LabelCache = attrs.field(factory=lambda: LabelCache(LABELS_MAX))
    _capabilities: TargetCapabilities | None = None
    _recheck_at: float = 0.0
    _probe_lock: Lock = attrs.field(factory=Lock)

    @property
    def batch_max(self) -> int:
        return BATCH_MAX if self._capabilities and self._capabilities.greeting else 1

    @property
    def is_two_way(self) -> bool:
        """True if the target bucket had mirrors of its own when it was last probed."""
        greeting = None if self._capabilities is None else self._capabilities.greeting
        return greeting is not None and greeting.has_mirrors

    @property
    def omissions(self) -> set[str]:
        """Kinds of metadata that were omitted because the target rejects them."""
        return self._uploader.workarounds.omissions

    def copies_versions(self, capabilities: TargetCapabilities) -> bool:
        """Return True if both the source and the target bucket are versioned."""
        return capabilities.has_versions and bool(versioning_of(self.bucket.properties))

    async def make_overwrite_guard(self, findings: AuditFindings) -> OverwriteGuard:
        """Build the policy for overwriting target copies, without the per-rule delete settings."""
        capabilities = await self.find_capabilities()
        now_ms = self.coordinator.wall_ms()
        has_tombstones = self.bucket.properties.conflicts == "latest"
        # Before `foreign_after_ms` is set, target copies do not identify their source bucket.
        has_full_history = has_tombstones and findings.foreign_after_ms is not None
        return OverwriteGuard(
            spots=findings.spots,
            foreign_after_ms=findings.foreign_after_ms,
            drops_labels=capabilities.greeting is None and findings.keeps_labels is False,
            offset_ms=capabilities.offset_ms,
            remembered_after_ms=now_ms - int(self.keep_s * 900) if has_full_history else None,
            caught_up_ms=findings.caught_up_ms,
            is_stopped=findings.is_stopped,
        )

    async def sync_files(
        self,
        files: Sequence[FileToSync],
        task: SyncTask,
        guard: OverwriteGuard,
        comparer: ContentComparer | None = None,
        on_uploaded: Callable[[str], Awaitable[None]] | None = None,
    ) -> dict[str, Mismatch]:
        """Replicate or compare files, depending on `task`. Return the mismatches by key."""
        try:
            return await self._sync_files(files, task, guard, comparer, on_uploaded)
        except HandshakeOutdated:
            return await self._sync_files(files, task, guard, comparer, on_uploaded)

    async def _sync_files(
        self,
        files: Sequence[FileToSync],
        task: SyncTask,
        guard: OverwriteGuard,
        comparer: ContentComparer | None,
        on_uploaded: Callable[[str], Awaitable[None]] | None,
    ) -> dict[str, Mismatch]:
        capabilities = await self.find_capabilities()
        rules = mirrors_of(self.bucket.properties)
        by_rule: dict[MirrorRule, list[FileToSync]] = {}
        for file in files:
            by_rule.setdefault(choose_rule(self.mirror, rules, file.key), []).append(file)
        mismatches: dict[str, Mismatch] = {}
        for rule, rule_files in by_rule.items():
            rule_guard = self._apply_rule(guard, rule)
            source = self._open_source(rule_guard, sends=task in ("follow", "repair"))
            history = TargetHistory(self.target, self._labels, source.sender)
            sync: ClusterSyncBatch | S3SyncBatch
            if capabilities.greeting is None:
                sync = S3SyncBatch(
                    source=source,
                    guard=rule_guard,
                    task=task,
                    comparer=comparer,
                    uploader=self._uploader,
                    history=history,
                    copies_versions=self.copies_versions(capabilities),
                    on_uploaded=on_uploaded,
                )
            else:
                sync = ClusterSyncBatch(
                    source=source,
                    guard=rule_guard,
                    task=task,
                    comparer=comparer,
                    target=self.target,
                    history=history,
                    encryption=self.encryption,
                    site=make_site_id(self.coordinator, self.bucket),
                    greeting=capabilities.greeting,
                )
            try:
                mismatches |= await sync.sync_files(rule_files)
            except DeliveryFailed:
                self._recheck_at = 0.0
                raise
        return mismatches

    def _apply_rule(self, guard: OverwriteGuard, rule: MirrorRule) -> OverwriteGuard:
        """Return the guard with the delete settings of a rule."""
        # In an unversioned bucket, a plain delete takes the place of a delete marker.
        is_plain = rule.deletes == "markers" and not versioning_of(self.bucket.properties)
        return attrs.evolve(
            guard,
            deletes="all" if is_plain else rule.deletes,
            deletes_since_ms=max(rule.deletes_since_ms, self.mirror.deletes_since_ms),
            is_two_way=self.is_two_way,
        )

    async def fetch_copies(
        self, key: str, copies: Sequence[TargetCopy], guard: OverwriteGuard
    ) -> None:
        """Import versions of a file from the target. Raise `DynamoError` if any fails."""
        fetcher = TargetCopyImporter(self._open_source(guard, sends=True), self._uploader, guard)
        await fetcher.fetch_copies(key, copies)

    def _open_source(self, guard: OverwriteGuard, *, sends: bool) -> SourceBucketReader:
        site = make_site_id(self.coordinator, self.bucket)
        has_caught_up = guard.caught_up_ms >= guard.deletes_since_ms
        return SourceBucketReader(
            self.coordinator,
            self.bucket,
            state_store=self.state_store if sends else None,
            sender=site[:SENDER_CHARS] if guard.foreign_after_ms is not None else "",
            reported_after_ms=guard.caught_up_ms if has_caught_up else None,
        )

    async def find_capabilities(self, *, is_fresh: bool = False) -> TargetCapabilities:
        """Return the target's cached capabilities. Raise `DeliveryFailed` if it is unusable."""
        return await self._probe_lock.run(self._refresh_capabilities, is_fresh)

    async def _refresh_capabilities(self, is_fresh: bool) -> TargetCapabilities:
        bucket = await self.coordinator.find_bucket(self.bucket.name)
        if bucket.bucket_id != self.bucket.bucket_id:
            raise NotReady("The bucket was deleted and recreated.")
        now = self.target.clock.seconds()
        is_stale = is_fresh or now >= self._recheck_at
        if self._capabilities is None or is_stale or bucket != self.bucket:
            self._recheck_at = 0.0
            self.bucket = bucket
            matching_rules = (
                rule for rule in mirrors_of(bucket.properties) if rule.route == self.mirror.route
            )
            self.mirror = next(matching_rules, self.mirror)
            try:
                self._capabilities = await prepare_target(
                    self.coordinator, bucket, self.mirror.remote, self.target
                )
            except StoreRefused as error:
                raise DeliveryFailed(str(error), is_down=True) from None
            self._recheck_at = now + RECHECK_S
        return self._capabilities
