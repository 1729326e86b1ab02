"""Plans and runs one restore request, and reports the outcome for each file."""

from collections.abc import Iterator
from contextlib import aclosing

import attrs
import msgspec
from msgspec import UNSET

from dynamo.api.copies import Remark
from dynamo.api.versions import RestoredFile
from dynamo.errors import BadRequest, DynamoError, NoSuchFile, NoSuchVersion, NotReady, StorageFault
from dynamo.features.access.permissions import RequestAccess, access_of, object_permissions
from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.encryption.service import key_kind, require_key_allowed
from dynamo.features.file_operations.restored_metadata import RestoreMetadataBuilder
from dynamo.features.lifecycle.rules import expiry_of
from dynamo.features.restore.contents import (
    make_restore_upload,
    needs_encryption,
    read_histories,
    verify_chunks_readable,
)
from dynamo.features.restore.rules import FileHistory, Finding, VersionRetention
from dynamo.features.tags.rules import TAGS
from dynamo.features.versioning.rules.file_versions import FileVersion, versioning_of
from dynamo.features.versioning.rules.history import RESTORED, original_version_id, written_ms
from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, ReadResult
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, wall_ms_of
from dynamo.kernel.model.record import Version
from dynamo.runtime.outcomes import gather_results
from dynamo.text.bucket_kinds import advise_versioning
from dynamo.text.timestamps import timestamp

EXAMINED_MAX = 1000
CHANGED_MAX = 200
BYTES_MAX = 256 * 1024 * 1024
"""Maximum bytes restored per request."""

CONCURRENCY = 8


_GAP_DETAILS: dict[Finding, str] = {
    "not_kept": "The file existed at that time, but that version is no longer retained.",
    "maybe_not_kept": "No version from that time is retained. The file may not have existed then.",
}
_NO_CONTENT = "The file is deleted, and none of its versions is retained."


@attrs.define(eq=False, repr=False, kw_only=True)
class Restorer:
    coordinator: Coordinator
    request: Request
    bucket: Bucket
    retention: VersionRetention
    moment: tuple[int, int] | None
    """The restore point as a range of milliseconds, or None to undelete files."""

    deletes_newer: bool
    is_dry_run: bool

    @property
    def as_of_ms(self) -> int | None:
        return None if self.moment is None else self.moment[1]

    async def restore_version(self, key: str, version_id: str) -> RestoredFile:
        result = RestoredFile(key, "restored", source=version_id)
        await self._copy_version(result, version_id)
        return result

    async def restore_file(self, key: str) -> RestoredFile:
        """Restore one file. Raise `NoSuchVersion` if no version can be restored."""
        async with aclosing(
            read_histories(self.coordinator, self.bucket.name, key, "", self.as_of_ms)
        ) as histories:
            history = await anext(histories, None)
        if history is None or history.newest.key != key:
            raise NoSuchFile(self.bucket.name, key)
        result = self._plan_file(history)
        if result.detail is not UNSET:
            raise NoSuchVersion(result.detail)
        if history.classify(self.retention) == "absent" and not self.deletes_newer:
            when = "before it was deleted" if self.moment is None else "at that time"
            raise NoSuchVersion(f"The file did not exist {when}.")
        await self._execute_file_plan(history, result)
        return result

    async def restore_folder(
        self, prefix: str, start_after: str
    ) -> tuple[list[RestoredFile], str | None]:
        """Restore one page of files under a prefix. Return the outcomes and the next cursor."""
        plans, next_key = await self._plan_page(prefix, start_after)
        if not start_after:
            self._require_bucket_existed([history for history, _ in plans])
        pending_plans = iter(plans)

        async def run_worker() -> None:
            for history, result in pending_plans:
                try:
                    await self._execute_file_plan(history, result)
                except DynamoError as error:
                    result.outcome = "failed"
                    result.code = error.code
                    result.detail = str(error)
                    result.source = UNSET
                    result.remarks = []

        await gather_results(run_worker() for _ in range(CONCURRENCY))
        return [result for _, result in plans], next_key

    async def _plan_page(
        self, prefix: str, after: str
    ) -> tuple[list[tuple[FileHistory, RestoredFile]], str | None]:
        plans = list[tuple[FileHistory, RestoredFile]]()
        changed_count = 0
        restored_bytes = 0
        histories = read_histories(self.coordinator, self.bucket.name, prefix, after, self.as_of_ms)
        async with aclosing(histories):
            async for history in histories:
                if (
                    len(plans) >= EXAMINED_MAX
                    or changed_count >= CHANGED_MAX
                    or restored_bytes >= BYTES_MAX
                ):
                    return plans, plans[-1][1].key
                plans.append((history, result := self._plan_file(history)))
                if not self.is_dry_run and result.outcome in ("restored", "deleted"):
                    changed_count += 1
                    restored_bytes += 0 if history.content is None else history.content.version.size
        return plans, None

    def _require_bucket_existed(self, histories: list[FileHistory]) -> None:
        """Reject a time before the bucket's creation, unless it holds older mirrored files."""
        created_ms = self.bucket.created_ms
        versions = (
            version
            for history in histories
            for version in (history.target, history.newest)
            if version is not None
        )
        is_early = self.as_of_ms is not None and self.as_of_ms < created_ms
        if is_early and all(written_ms(version) >= created_ms for version in versions):
            raise BadRequest(
                "bad_body",
                f"The bucket was created at {timestamp(created_ms)}, so it had no files at "
                f"{timestamp(self.as_of_ms or 0)}. Choose a later time.",
            )

    def _plan_file(self, history: FileHistory) -> RestoredFile:
        finding = history.classify(self.retention)
        newest = history.newest
        content = history.content
        result = RestoredFile(newest.key, "unchanged", timestamp(written_ms(newest)))
        if finding in _GAP_DETAILS and self.moment is None:
            result.code = "not_kept"
            result.detail = _NO_CONTENT
        elif finding in _GAP_DETAILS:
            result.outcome = "failed"
            result.code = finding
            result.detail = _GAP_DETAILS[finding]
            if content is not None:
                result.detail += f" An older version is available: {content.id}."
        elif finding == "absent" or content is None:
            if not newest.is_delete_marker:
                result.outcome = "deleted" if self.deletes_newer else "newer"
        else:
            result.remarks = [*self._warn_of_inexact_version(content, finding)]
            if not history.matches_target:
                result.outcome = "restored"
                result.source = content.id
        return result

    def _warn_of_inexact_version(self, content: FileVersion, finding: Finding) -> Iterator[Remark]:
        """Yield warnings that a version may differ from the file at the restore point."""
        if finding == "maybe_older":
            reason = "A later version is no longer retained, and may have been the one to restore."
            yield Remark("maybe_older", reason)
        if self.moment is None:
            return
        first_ms, last_ms = self.moment
        if written_ms(content) > first_ms:
            yield Remark("same_second", "This version was written during the requested second.")
        for note in content.version.notes:
            if note.name in (TAGS, ACL) and wall_ms_of(note.stamp) > last_ms:
                subject = "tags have" if note.name == TAGS else "ACL has"
                reason = f"The {subject} changed since, and the earlier state is not kept."
                yield Remark("changed_since", reason)

    async def _execute_file_plan(self, history: FileHistory, result: RestoredFile) -> None:
        if result.outcome not in ("restored", "deleted"):
            return
        access = access_of(self.request)
        name = self.bucket.name
        key = result.key
        is_delete = result.outcome == "deleted"
        await authorize_change(access, "DeleteObject" if is_delete else "PutObject", name, key)
        if self.is_dry_run:
            if not is_delete and history.content is not None:
                self._choose_metadata(
                    self.bucket, result, history.content.version, history.content.id
                )
            return
        lookup = await self.coordinator.get(name, key, options=STRICT)
        if lookup.version_id != history.newest.id:
            if not _is_already_restored(history, lookup):
                raise NotReady("The file was skipped, because it changed during the restore.")
            result.outcome = "unchanged"
            result.source = UNSET
        elif result.source is not UNSET:
            await self._copy_version(result, result.source)
        else:
            require_versioning(lookup.bucket)
            client_left = self.request.check_client_left
            guard = access.write_guard(name, key)
            with self.request.record_deletion(name, key):
                await self.coordinator.delete(
                    name,
                    key,
                    options=STRICT,
                    condition=guard,
                    client_left=client_left,
                    author=access.author(),
                )

    async def _copy_version(self, result: RestoredFile, version_id: str) -> None:
        access = access_of(self.request)
        name = self.bucket.name
        key = result.key
        lookup = await self.coordinator.get(name, key, options=STRICT, version_id=version_id)
        version = next(iter(lookup.record.siblings()), None)
        if version is None:
            access.require("GetObjectVersion", name, key, None, Arguments(version_id=version_id))
            raise NoSuchVersion(f"The file has no version {version_id!r}. It may have expired.")
        notes = self._choose_metadata(lookup.bucket, result, version, version_id)
        require_versioning(lookup.bucket)
        if not self.is_dry_run:
            await self._reject_corrupt_version(result, lookup, version)
            upload = make_restore_upload(self.coordinator, lookup, version, notes)
            client_left = self.request.check_client_left
            guard = access.write_guard(name, key)
            write_result = await self.coordinator.put(
                PutRequest(
                    name,
                    key,
                    upload,
                    options=STRICT,
                    condition=guard,
                    client_left=client_left,
                    author=access.author(),
                )
            )
            result.id = write_result.version_id

    async def _reject_corrupt_version(
        self, result: RestoredFile, lookup: ReadResult, old_version: Version
    ) -> None:
        """Prevent a corrupt version from replacing a readable file."""
        try:
            if old_version.chunks and not await verify_chunks_readable(
                self.coordinator, lookup, old_version
            ):
                reason = "Only the beginning of this large file was checked for corruption."
                result.remarks.append(Remark("unchecked", reason))
        except StorageFault:
            raise NoSuchVersion(
                "No reachable node has an intact replica of this version, so it was not "
                "restored. `dynamo status` lists nodes that are down and corrupt files."
            ) from None

    def _choose_metadata(
        self, bucket: Bucket, result: RestoredFile, old_version: Version, version_id: str
    ) -> dict[str, str]:
        """Authorize a restore, add warnings, and return the new version's mutable metadata."""
        access = access_of(self.request)
        retention = self.retention
        source = Arguments(version_id=version_id)
        access.require(
            "GetObjectVersion", bucket.name, result.key, object_permissions(old_version), source
        )
        if is_delete_marker(old_version):
            raise NoSuchVersion("This version is a delete marker. Choose another version.")
        if key_kind(old_version) == "customer":
            require_key_allowed(bucket, old_version.meta[KEY_META].encode())
        metadata = RestoreMetadataBuilder(access, bucket, result.key, old_version, source)
        metadata.collect_attributes(retention.now_ms)
        result.remarks += metadata.remarks
        if PARTS_META in old_version.meta and needs_encryption(bucket, old_version):
            reason = (
                "The bucket now encrypts files, so this multipart file is restored as one part."
            )
            result.remarks.append(Remark("no_parts", reason))
        new_version = msgspec.structs.replace(old_version, stamp=retention.now_ms << LOGICAL_BITS)
        expiry = expiry_of(retention.rules, result.key, new_version, retention.day_ms)
        if expiry is not None and expiry[0] <= retention.now_ms:
            reason = (
                f"The lifecycle rule {expiry[1]!r} will delete the file again. Disable the rule."
            )
            result.remarks.append(Remark("expires", reason))
        return metadata.notes


def _is_already_restored(history: FileHistory, lookup: ReadResult) -> bool:
    """Return True if a concurrent request has already restored the file."""
    current = next((v for v in lookup.record.siblings() if not is_delete_marker(v)), None)
    if current is None or history.content is None:
        return current is None and history.content is None
    return current.meta.get(RESTORED) == original_version_id(
        history.content.id, history.content.version
    )


async def authorize_change(access: RequestAccess, action: str, bucket: str, key: str) -> None:
    """Authorize a change. `RestoreMetadataBuilder` checks a write again, with the version's
    tags."""
    await access.load_file_owner(bucket, key)
    access.require(action, bucket, key, scope="unread" if action == "PutObject" else "one")


def require_versioning(bucket: Bucket) -> None:
    """Reject a restore unless versioning is enabled; otherwise it would overwrite a version."""
    state = versioning_of(bucket.properties)
    if state != "Enabled":
        reason = (
            "Versioning is paused, so a restore could destroy the current version."
            if state
            else "This bucket has no versioning, so overwritten or deleted files can only be "
            "recovered from a backup or a mirror."
        )
        advice = advise_versioning(bucket.name, bucket.properties.conflicts)
        raise BadRequest("no_versioning", f"{reason} {advice}")
