"""Replicates files to a plain S3 target.

The target assigns its own timestamps, so a delayed write could overwrite a newer one. To prevent
this, the mirror inspects the target before reading the source, writes conditionally, and then
rereads the source.
"""

import re
from collections.abc import Awaitable, Callable, Sequence

import attrs

from dynamo.api.mirrors import Difference
from dynamo.errors import DynamoError, MissingChunks
from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.encryption.service import key_kind
from dynamo.features.mirrors.mismatches import (
    Mismatch,
    is_outage,
    merge_mismatches,
    mismatch_from_damage,
    mismatch_from_error,
    mismatch_from_ruling,
)
from dynamo.features.mirrors.read_copies import (
    ContentComparer,
    copy_from_head,
)
from dynamo.features.mirrors.rules.last_copies import (
    OverwriteGuard,
    TargetCopy,
)
from dynamo.features.mirrors.rules.version_plan import (
    EXPIRY_MIN_MS,
    FOREIGN,
    MARKER,
    VersionSyncPlan,
    omit_dropped_markers,
    plan_versions,
)
from dynamo.features.mirrors.s3_client.errors import StoreRefused
from dynamo.features.mirrors.s3_client.labels import (
    differing_headers,
    is_copy_of,
    make_label,
    read_label,
)
from dynamo.features.mirrors.s3_client.remote_bucket import Headers, RemoteBucketClient, read_etag
from dynamo.features.mirrors.s3_client.uploader import Uploader
from dynamo.features.mirrors.s3_client.workarounds import ENCRYPTION
from dynamo.features.mirrors.source_bucket import (
    NO_RECORD,
    VERSIONS_MAX,
    FileToSync,
    SourceBucketReader,
    SourceVersion,
    SyncTask,
    find_newest_live,
    summarize_source,
)
from dynamo.features.mirrors.target_history import TargetHistory
from dynamo.features.s3_client.listing import ListingEntry
from dynamo.features.tags.rules import TAGS, tags_of
from dynamo.kernel.model.formats.versions import NULL, is_delete_marker
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.runtime.outcomes import gather_in_batches
from dynamo.text.shortening import shorten_message

ROUNDS_MAX = 4
"""Consecutive attempts to synchronize a changing file before it is deferred."""

FILES_AT_ONCE = 8
"""Files of one page that are verified at the same time."""

CUSTOMER_KEY_MESSAGE = (
    "The file is encrypted with a customer-provided key (SSE-C), and can only be replicated to "
    "another Dynamo cluster."
)

_MD5 = re.compile("[0-9a-f]{32}")

_FLAWED = "flawed"
"""Replaces the source version id of a copy that failed verification, so that it is sent again."""

SyncOutcome = tuple[Mismatch | None, bool]
"""The mismatch found, and whether synchronization is finished."""


@attrs.define(eq=False, repr=False)
class S3SyncBatch:
    """Replicates or compares one batch of files using plain S3 requests."""

    source: SourceBucketReader
    guard: OverwriteGuard
    task: SyncTask
    comparer: ContentComparer | None
    uploader: Uploader
    history: TargetHistory
    copies_versions: bool
    """True if both buckets are versioned. Otherwise only the current version is copied."""

    on_uploaded: Callable[[str], Awaitable[None]] | None
    """Called with the key after each upload."""

    _last_read: dict[str, SourceVersion] = attrs.field(factory=dict)
    """The last version that was sent or compared, by key."""

    @property
    def _is_dry_run(self) -> bool:
        return self.task in ("audit", "compare")

    @property
    def _target(self) -> RemoteBucketClient:
        return self.uploader.target

    async def sync_files(self, files: Sequence[FileToSync]) -> dict[str, Mismatch]:
        """Replicate or compare these files, and return the mismatches by key."""
        mismatches = await gather_in_batches(map(self._sync_file, files), FILES_AT_ONCE)
        return {
            file.key: mismatch for file, mismatch in zip(files, mismatches, strict=True) if mismatch
        }

    async def _sync_file(self, file: FileToSync) -> Mismatch | None:
        try:
            return await self._sync_readable_versions(file)
        except DynamoError as error:
            original = self._last_read.get(file.key)
            size = 0 if original is None else original.version.size
            if is_outage(error, size):
                raise
            return mismatch_from_error(error, size)

    async def _sync_readable_versions(self, file: FileToSync) -> Mismatch | None:
        """Synchronize a file. Leave out its damaged old versions, which would block the later."""
        damaged_ids: set[str] = set()
        failure: Mismatch | None = None
        for _ in range(VERSIONS_MAX):
            try:
                mismatch = await self._sync_until_stable(file, damaged_ids)
                return merge_mismatches(mismatch, failure) if failure else mismatch
            except MissingChunks:
                if (damaged := self._last_read.get(file.key)) is None:
                    raise
            current = _find_current(await self.source.read_versions(file))
            is_current = current is not None and current.id == damaged.id
            failure = mismatch_from_damage(damaged.id, damaged.version.size, is_current=is_current)
            if is_current or damaged.id in damaged_ids:
                break
            damaged_ids.add(damaged.id)
        return failure

    async def _sync_until_stable(self, file: FileToSync, damaged_ids: set[str]) -> Mismatch | None:
        if reason := await self.uploader.probes.find_name_problem(file.key):
            if await self._exists_on_source(file):
                raise DeliveryFailed(reason)
            return None
        first_mismatch: Mismatch | None = None
        for attempt in range(ROUNDS_MAX):
            if self.copies_versions:
                mismatch, is_done = await self._sync_versions(file, attempt, damaged_ids)
            else:
                mismatch, is_done = await self._sync_current(file, attempt)
            if self._is_dry_run:
                return mismatch
            if is_done and mismatch is not None and not mismatch.is_due:
                return merge_mismatches(first_mismatch, mismatch)
            first_mismatch = first_mismatch or (
                mismatch and mismatch._replace(is_repaired=True, is_due=False)
            )
            if is_done:
                return first_mismatch
        raise DeliveryFailed(
            "The file or its target copy changed during every replication attempt."
        )

    async def _exists_on_source(self, file: FileToSync) -> bool:
        return _find_current(await self.source.read_versions(file)) is not None

    async def _sync_current(self, file: FileToSync, attempt: int) -> SyncOutcome:
        """Synchronize a file's current version. `attempt` counts earlier attempts."""
        key = file.key
        head = await self._target.head(key)
        has_copy = head.status != 404
        is_folder = key.endswith("/")
        if has_copy and is_folder:
            # Some providers answer HEAD for any non-empty prefix, and then fail preconditions.
            has_copy = await self._target.is_listed(key)
        originals = await self.source.read_versions(file)
        original = _find_current(originals)
        mismatch: Mismatch | None = Mismatch("missing", is_due=True)
        if original is None and not self._is_dry_run:
            await self.uploader.abort_pending_upload(key)
        if original is None and not (has_copy and file.may_delete()):
            return None, True
        if original is not None and has_copy and self._is_copy_up_to_date(original, head):
            mismatch = await self._verify_copy(original, "", head)
            if mismatch is None or self._is_dry_run or attempt:
                return mismatch or await self._sync_tags(original, {}), True
        elif has_copy:
            copy = copy_from_head(head, self.source.sender)
            ruling, risk = self.guard.decide_overwrite(
                key, copy, summarize_source(originals, original)
            )
            mismatch = mismatch_from_ruling(
                ruling, risk, copy, "different" if original else "extra"
            )
            if not mismatch.is_due:
                return mismatch, True
        if original is not None and key_kind(original.version) == "customer":
            raise DeliveryFailed(CUSTOMER_KEY_MESSAGE)
        if self._is_dry_run:
            return mismatch, False
        etag = head.headers.get(b"etag", b"*")
        condition = {b"if-match": etag} if has_copy else {b"if-none-match": b"*"}
        condition = {} if is_folder else condition
        try:
            if original is None:
                await self.uploader.delete(key, condition)
            elif not (loaded_original := await self.source.load_version(original)).version.deleted:
                await self._upload_version(loaded_original, condition)
        except StoreRefused as error:
            if error.store_code == "NoSuchKey" or error.status in (409, 412):
                return mismatch, False
            raise
        current = _find_current(await self.source.read_versions(file))
        is_same = _fingerprint(current) == _fingerprint(original)
        # A repair verifies its upload in another round.
        return mismatch, is_same and not (self.task == "repair" and original and not attempt)

    def _is_copy_up_to_date(self, original: SourceVersion, head: TargetResponse) -> bool:
        """Return True if the target has this version or an identical one."""
        has_other_label = read_label(head) != make_label(original)
        return is_copy_of(original, head) and not (
            has_other_label and self._is_missing_encryption(original, head)
        )

    def _is_missing_encryption(self, original: SourceVersion, head: TargetResponse) -> bool:
        is_encrypted = ENCRYPTION in head.headers or self.uploader.probes.always_encrypts
        return bool(key_kind(original.version)) and not is_encrypted

    async def _upload_version(self, original: SourceVersion, condition: Headers) -> TargetResponse:
        self._last_read[original.key] = original
        response = await self.uploader.put(self.source, original, condition)
        if self.on_uploaded is not None:
            await self.on_uploaded(original.key)
        return response

    async def _verify_copy(
        self, original: SourceVersion, target_version: str, head: TargetResponse | None = None
    ) -> Mismatch | None:
        """During verification, compare a copy's size, ETag, headers and optionally content."""
        if self.task not in ("compare", "repair"):
            return None
        self._last_read[original.key] = original
        if self.comparer is not None and (
            reason := await self.comparer.find_difference(original, target_version)
        ):
            return Mismatch("different", reason=reason)
        head = head or await self._target.head(original.key, target_version)
        if not is_copy_of(original, head):
            return Mismatch("different", reason="The size differs.")
        etags = {original.version.etag, read_etag(head).lower()}
        if len(etags) > 1 and all(map(_MD5.fullmatch, etags)) and ENCRYPTION not in head.headers:
            return Mismatch("different", reason="The MD5 differs.")
        if self._is_missing_encryption(original, head):
            return Mismatch("different", reason="The copy is not encrypted.")
        if names := differing_headers(original, head):
            reason = shorten_message(f"These headers differ: {', '.join(names)}.", 500)
            return Mismatch("partial", reason=reason)
        return None

    async def _sync_versions(
        self, file: FileToSync, attempt: int, damaged_ids: set[str]
    ) -> SyncOutcome:
        """Synchronize a file's version history. `attempt` counts earlier attempts."""
        key = file.key
        listing = await self.history.list_versions(file.key)
        if await self._is_history_hidden(file, listing):
            return await self._sync_current(file, attempt)  # Avoids duplicate versions on retry.
        copies = [await self.history.describe_version(entry) for entry in listing]
        originals = await self.source.read_versions(file)
        live_versions = [original for original in originals if not original.version.deleted]
        copyable_versions = [
            original for original in live_versions if key_kind(original.version) != "customer"
        ]
        by_label = {_history_label(original): original for original in copyable_versions}
        labels, unresolved = self._classify_versions(key, copies, originals)
        is_unknown = unresolved is not None and not originals and not self.guard.is_repair
        if unresolved is not None and (unresolved.is_held or (is_unknown and FOREIGN in labels)):
            return unresolved, True
        flaw: Mismatch | None = None
        for index, label in enumerate(labels):
            if label != MARKER and label in by_label:
                mismatch = await self._verify_copy(by_label[label], listing[index].id)
                flaw = flaw or mismatch
                if mismatch is not None and not (attempt or self._is_dry_run):
                    labels[index] = _FLAWED
        # A damaged version that the target has stays in the plan, which would otherwise erase it.
        skipped_ids = damaged_ids - {copy.id for _, copy in copies}
        plan = self._make_plan(copyable_versions, skipped_ids, labels, attempt)
        plan = _spare_history_markers(plan, labels, [copy for _, copy in copies])
        has_deletes = bool(plan.removed) or plan.added[-1:] == [MARKER]
        if has_deletes and not file.may_delete():
            await self._apply_plan(key, plan.without_deletes(), by_label, listing)
            return unresolved, True
        if plan.added or plan.removed:
            if not self._is_dry_run:
                await self._apply_plan(key, plan, by_label, listing)
            difference: Difference = "different" if listing else "missing"
            mismatch = flaw or Mismatch(difference if copyable_versions else "extra", is_due=True)
            return merge_mismatches(unresolved, mismatch) if self._is_dry_run else mismatch, False
        for entry, label in zip(listing, labels, strict=True):
            if label in by_label and label != MARKER:
                tag_mismatch = await self._sync_tags(by_label[label], {"versionId": entry.id})
                flaw = flaw or tag_mismatch
        if len(copyable_versions) < len(live_versions):
            raise DeliveryFailed(CUSTOMER_KEY_MESSAGE)
        return merge_mismatches(unresolved, flaw) if flaw else unresolved, True

    def _make_plan(
        self, originals: list[SourceVersion], skipped_ids: set[str], labels: list[str], attempt: int
    ) -> VersionSyncPlan:
        """Plan the changes to a target history with these `labels`."""
        wanted_labels = [_history_label(each) for each in originals if each.id not in skipped_ids]
        has_tried = bool(attempt) or self._is_dry_run
        return plan_versions(
            omit_dropped_markers(wanted_labels, labels, has_tried=has_tried),
            labels,
            copies_deletes=self.guard.deletes != "none",
            fills_past=self._should_backfill(originals),
        )

    def _should_backfill(self, originals: Sequence[SourceVersion]) -> bool:
        """Return True to backfill versions older than the target's oldest one."""
        oldest_ms = wall_ms_of(originals[0].version.stamp) if originals else 0
        may_have_expired = oldest_ms < self._target.wall_ms() - EXPIRY_MIN_MS
        is_requested = self.task in ("compare", "repair") or self.guard.released_ms > 0
        return is_requested or not may_have_expired

    def _classify_versions(
        self, key: str, copies: Sequence[tuple[str, TargetCopy]], originals: Sequence[SourceVersion]
    ) -> tuple[list[str], Mismatch | None]:
        """Return the source version id of each target version, and any unresolved mismatch.

        A version that the source lacks but that must be retained gets the placeholder `FOREIGN`.
        """
        summaries = {original.id: original.summary for original in originals}
        live_labels = {
            _history_label(original) for original in originals if not original.version.deleted
        }
        positions = (
            index
            for index, (label, _) in enumerate(copies)
            if label != MARKER and label in live_labels
        )
        last_live_index = max(positions, default=-1)
        guard = self.guard
        labels = list[str]()
        unresolved = None
        for index, (label, copy) in enumerate(copies):
            if label == MARKER or label in live_labels:
                labels.append(label)
                continue
            summary = summaries.get(copy.id, NO_RECORD) if label else NO_RECORD
            decide = guard.decide_erasure if label else guard.decide_overwrite
            ruling, risk = decide(key, copy, summary._replace(etag=None))
            if ruling == "go" and label:
                labels.append(label)
                continue
            labels.append(FOREIGN)
            if (ruling, risk) == ("kept", "") and not live_labels and index + 1 == len(copies):
                # The target serves this history, and only a delete at the source may hide it.
                source = summarize_source(originals, None)
                served_ruling = guard.decide_overwrite(key, copy, source)[0]
                ruling = ruling if served_ruling == "go" else served_ruling
            # A version without a label is not a copy, so no delete of the source applies to it.
            is_unrelated = not label and ruling in ("go", "gap")
            mismatch = mismatch_from_ruling(
                "extra" if is_unrelated else ruling, risk, copy, "extra"
            )
            if risk == "foreign" and originals and index > last_live_index:
                # A PUT would hide it.
                mismatch = mismatch._replace(difference="newer", is_held=True)
            if risk and index + 1 < len(copies) and copies[index + 1][0] == MARKER:
                marker = copies[index + 1][1]
                if index + 2 < len(copies) and copy.stamp:
                    # The marker may have arrived after the next source version was written.
                    marker = marker._replace(stamp=copy.stamp + 1)
                mismatch = mismatch._replace(copies_at_risk=(copy, marker))
            unresolved = merge_mismatches(unresolved, mismatch)
        return labels, unresolved

    async def _apply_plan(
        self,
        key: str,
        plan: VersionSyncPlan,
        by_label: dict[str, SourceVersion],
        listing: Sequence[ListingEntry],
    ) -> None:
        is_served = bool(listing) and not listing[-1].is_marker
        try:
            for label in plan.added:
                if label == MARKER:
                    await self._target.request("DELETE", key)
                elif not await self._add_version(by_label[label]):
                    return  # The plan is outdated, and might delete what it has not added again.
                is_served = label != MARKER
        except DeliveryFailed:
            # A refused version must not keep a deleted file visible. A marker erases nothing.
            if is_served and label != MARKER and plan.added[-1] == MARKER:
                await self._target.request("DELETE", key)
            raise
        for index in plan.removed:
            await self._target.request(
                "DELETE", key, {"versionId": listing[index].id}, accept=(404,)
            )

    async def _is_history_hidden(self, file: FileToSync, listing: Sequence[ListingEntry]) -> bool:
        """Return True if the target cannot list this file's versions.

        Some providers do not version directory keys. MinIO omits `a/b` if an object `a` exists.
        """
        key = file.key
        if key.endswith("/"):
            if not listing:
                return not await self._exists_on_source(file)
            return [entry.id for entry in listing] == [NULL]
        if listing:
            return False
        head = await self._target.head(key)
        has_copy = head.status != 404 or head.headers.get(b"x-amz-delete-marker") == b"true"
        # Another sender may have stored the first version since the listing.
        return has_copy and not await self.history.list_versions(key)

    async def _add_version(self, original: SourceVersion) -> bool:
        """Append a version on the target. Return False if the source no longer has it."""
        loaded_original = await self.source.load_version(original)
        if loaded_original.version.deleted or _history_label(loaded_original) != _history_label(
            original
        ):
            return False
        response = await self._upload_version(loaded_original, {})
        version_id = response.headers.get(b"x-amz-version-id", b"").decode("latin-1")
        self.history.cache_label(
            loaded_original.key, version_id, (make_label(loaded_original), loaded_original.sender)
        )
        return True

    async def _sync_tags(self, original: SourceVersion, query: dict[str, str]) -> Mismatch | None:
        """Synchronize the tags of a target copy, and return any mismatch."""
        note = next((note for note in original.version.notes if note.name == TAGS), None)
        # A version's initial tags were uploaded with its content.
        is_first = bool(query) and (note is None or not note.stamp)
        if self.task == "audit" or (self.task == "follow" and is_first):
            return None
        tags = tags_of(original.version)
        writes = not self._is_dry_run
        tag_state = await self.uploader.sync_tags(original.key, query, tags, writes=writes)
        if tag_state == "lacking" and self.task != "follow":
            return Mismatch(
                "partial",
                reason="The target does not support these tags, or the key may not use them.",
            )
        if tag_state == "different":
            return Mismatch("different", reason="The tags differ.", is_due=True)
        return None


def _find_current(originals: Sequence[SourceVersion]) -> SourceVersion | None:
    newest = find_newest_live(originals)
    return None if newest is None or is_delete_marker(newest.version) else newest


def _spare_history_markers(
    plan: VersionSyncPlan, labels: Sequence[str], copies: Sequence[TargetCopy]
) -> VersionSyncPlan:
    """Keep each delete marker that follows a retained copy of `null`. It records a plain delete."""
    spared_indexes = {
        index + 1
        for index, copy in enumerate(copies)
        if copy.id == NULL and copy.stamp and labels[index : index + 2] == [FOREIGN, MARKER]
    }
    return plan._replace(removed=[index for index in plan.removed if index not in spared_indexes])


def _history_label(original: SourceVersion) -> str:
    return MARKER if is_delete_marker(original.version) else make_label(original)


def _fingerprint(original: SourceVersion | None) -> object:
    return original and (make_label(original), tags_of(original.version))
