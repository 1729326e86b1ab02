"""Plans and runs one restore request, and reports the outcome for each file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import aclosing
from typing import Literal

import attrs
import msgspec
from msgspec import UNSET, UnsetType

from dynamo.errors import BadRequest, DynamoError, NoSuchFile, NoSuchVersion, NotReady, StorageFault
from dynamo.features.access.permissions import RequestAccess, access_of, object_permissions
from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.encryption.service import key_kind, require_allowed
from dynamo.features.lifecycle.rules import expiry_of
from dynamo.features.restore.contents import (
    check_content,
    needs_encryption,
    read_histories,
    upload_again,
)
from dynamo.features.restore.metadata import Remark, RestoredMetadata
from dynamo.features.restore.rules import FileHistory, Finding, VersionRetention
from dynamo.features.tags.rules import TAGS
from dynamo.features.versioning.rules.file_versions import FileVersion, versioning_of
from dynamo.features.versioning.rules.history import RESTORED, origin_of, written_ms
from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, wall_ms_of
from dynamo.kernel.model.record import Version
from dynamo.rest.parameters import Moment
from dynamo.runtime.outcomes import all_results
from dynamo.text.timestamps import timestamp

EXAMINED_MAX = 1000
CHANGED_MAX = 200
BYTES_MAX = 256 * 1024 * 1024
"""Maximum bytes restored per request."""

CONCURRENCY = 8

Outcome = Literal["restored", "deleted", "unchanged", "newer", "failed"]

_GAPS: dict[Finding, str] = {
    "not_kept": "The file existed at that time, but that version is no longer retained.",
    "maybe_not_kept": "No version from that time is retained. The file may not have existed then.",
}
_NO_CONTENT = "The file is deleted, and none of its versions is retained."


class RestoredFile(msgspec.Struct):
    """The outcome of a restore for one file."""

    key: str
    outcome: Outcome
    """`newer` means that the file did not exist at the restore point, and was left unchanged."""

    changed: Moment | UnsetType = UNSET
    """When the file was last modified before the restore."""

    source: str | UnsetType = msgspec.field(default=UNSET, name="from")
    """The id of the version that is restored."""

    id: str | UnsetType = UNSET
    """The id of the new version."""

    code: str | UnsetType = UNSET
    """Why the file was not restored: `not_kept`, `maybe_not_kept`, or an error code."""

    detail: str | UnsetType = UNSET
    remarks: list[Remark] = []


@attrs.define(eq=False, kw_only=True)
class Restorer:
    coordinator: Coordinator
    request: Request
    bucket: Bucket
    keeping: VersionRetention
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
        result = self._plan(history)
        if result.detail is not UNSET:
            raise NoSuchVersion(result.detail)
        if history.find(self.keeping) == "absent" and not self.deletes_newer:
            when = "before it was deleted" if self.moment is None else "at that time"
            raise NoSuchVersion(f"The file did not exist {when}.")
        await self._execute(history, result)
        return result

    async def restore_folder(
        self, prefix: str, start_after: str
    ) -> tuple[list[RestoredFile], str | None]:
        """Restore one page of files under a prefix. Return the outcomes and the next cursor."""
        planned, following = await self._plan_next(prefix, start_after)
        if not start_after:
            self._require_bucket_then([history for history, _ in planned])
        waiting = iter(planned)

        async def work() -> None:
            for history, result in waiting:
                try:
                    await self._execute(history, result)
                except DynamoError as error:
                    result.outcome, result.code, result.detail = "failed", error.code, str(error)
                    result.source = UNSET
                    result.remarks = []

        await all_results(work() for _ in range(CONCURRENCY))
        return [result for _, result in planned], following

    async def _plan_next(
        self, prefix: str, after: str
    ) -> tuple[list[tuple[FileHistory, RestoredFile]], str | None]:
        planned = list[tuple[FileHistory, RestoredFile]]()
        changed = 0
        size = 0
        every = read_histories(self.coordinator, self.bucket.name, prefix, after, self.as_of_ms)
        async with aclosing(every):
            async for history in every:
                if len(planned) >= EXAMINED_MAX or changed >= CHANGED_MAX or size >= BYTES_MAX:
                    return planned, planned[-1][1].key
                planned.append((history, result := self._plan(history)))
                if not self.is_dry_run and result.outcome in ("restored", "deleted"):
                    changed += 1
                    size += 0 if history.content is None else history.content.version.size
        return planned, None

    def _require_bucket_then(self, histories: list[FileHistory]) -> None:
        """Reject a time before the bucket's creation, unless it holds older mirrored files."""
        made_ms = self.bucket.created_ms
        known = (
            each
            for history in histories
            for each in (history.wanted, history.newest)
            if each is not None
        )
        is_early = self.as_of_ms is not None and self.as_of_ms < made_ms
        if is_early and all(written_ms(each) >= made_ms for each in known):
            raise BadRequest(
                "bad_body",
                f"The bucket was created at {timestamp(made_ms)}, so it had no files at "
                f"{timestamp(self.as_of_ms or 0)}. Choose a later time.",
            )

    def _plan(self, history: FileHistory) -> RestoredFile:
        finding = history.find(self.keeping)
        newest = history.newest
        content = history.content
        result = RestoredFile(newest.key, "unchanged", timestamp(written_ms(newest)))
        if finding in _GAPS and self.moment is None:
            result.code = "not_kept"
            result.detail = _NO_CONTENT
        elif finding in _GAPS:
            result.outcome, result.code, result.detail = "failed", finding, _GAPS[finding]
            if content is not None:
                result.detail += f" An older version is available: {content.id}."
        elif finding == "absent" or content is None:
            if not newest.is_delete_marker:
                result.outcome = "deleted" if self.deletes_newer else "newer"
        else:
            result.remarks = [*self._remark_on_time(content, finding)]
            if not history.is_as_wanted:
                result.outcome = "restored"
                result.source = content.id
        return result

    def _remark_on_time(self, content: FileVersion, finding: Finding) -> Iterator[Remark]:
        """Yield warnings that a version may differ from the file at the restore point."""
        if finding == "maybe_older":
            why = "A later version is no longer retained, and may have been the one to restore."
            yield Remark("maybe_older", why)
        if self.moment is None:
            return
        first_ms, last_ms = self.moment
        if written_ms(content) > first_ms:
            yield Remark("same_second", "This version was written during the requested second.")
        for note in content.version.notes:
            if note.name in (TAGS, ACL) and wall_ms_of(note.stamp) > last_ms:
                what = "tags have" if note.name == TAGS else "ACL has"
                why = f"The {what} changed since, and the earlier state is not kept."
                yield Remark("changed_since", why)

    async def _execute(self, history: FileHistory, result: RestoredFile) -> None:
        if result.outcome not in ("restored", "deleted"):
            return
        access = access_of(self.request)
        name = self.bucket.name
        key = result.key
        is_delete = result.outcome == "deleted"
        await require_change(access, "DeleteObject" if is_delete else "PutObject", name, key)
        if self.is_dry_run:
            if not is_delete and history.content is not None:
                self._choose_metadata(
                    self.bucket, result, history.content.version, history.content.id
                )
            return
        now = await self.coordinator.get(name, key, options=STRICT)
        if now.version_id != history.newest.id:
            if not _is_done(history, now):
                raise NotReady("The file was skipped, because it changed during the restore.")
            result.outcome = "unchanged"
            result.source = UNSET
        elif result.source is not UNSET:
            await self._copy_version(result, result.source)
        else:
            require_versioning(now.bucket)
            client_left = self.request.has_client_left
            guard = access.guard_of(name, key)
            with self.request.deleting(name, key):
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
        found = await self.coordinator.get(name, key, options=STRICT, version_id=version_id)
        version = next(iter(found.record.siblings()), None)
        if version is None:
            access.require("GetObjectVersion", name, key, None, Arguments(version_id=version_id))
            raise NoSuchVersion(f"The file has no version {version_id!r}. It may have expired.")
        notes = self._choose_metadata(found.bucket, result, version, version_id)
        require_versioning(found.bucket)
        if not self.is_dry_run:
            await self._check_content(result, found, version)
            upload = upload_again(self.coordinator, found, version, notes)
            client_left = self.request.has_client_left
            guard = access.guard_of(name, key)
            written = await self.coordinator.put(
                name,
                key,
                upload,
                options=STRICT,
                condition=guard,
                client_left=client_left,
                author=access.author(),
            )
            result.id = written.version_id

    async def _check_content(self, result: RestoredFile, found: ReadResult, old: Version) -> None:
        """Prevent a corrupt version from replacing a readable file."""
        try:
            if old.chunks and not await check_content(self.coordinator, found, old):
                why = "Only the beginning of this large file was checked for corruption."
                result.remarks.append(Remark("unchecked", why))
        except StorageFault:
            raise NoSuchVersion(
                "No reachable node has an intact replica of this version, so it was not "
                "restored. `dynamo status` lists nodes that are down and corrupt files."
            ) from None

    def _choose_metadata(
        self, bucket: Bucket, result: RestoredFile, old: Version, version_id: str
    ) -> dict[str, str]:
        """Authorize a restore, add warnings, and return the new version's mutable metadata."""
        access = access_of(self.request)
        keeping = self.keeping
        source = Arguments(version_id=version_id)
        access.require("GetObjectVersion", bucket.name, result.key, object_permissions(old), source)
        if is_delete_marker(old):
            raise NoSuchVersion("This version is a delete marker. Choose another version.")
        if key_kind(old) == "customer":
            require_allowed(bucket, old.meta[KEY_META].encode())
        chosen = RestoredMetadata(access, bucket, result.key, old, source)
        chosen.choose(keeping.now_ms)
        result.remarks += chosen.remarks
        if PARTS_META in old.meta and needs_encryption(bucket, old):
            why = "The bucket now encrypts files, so this multipart file is restored as one part."
            result.remarks.append(Remark("no_parts", why))
        new = msgspec.structs.replace(old, stamp=keeping.now_ms << LOGICAL_BITS)
        expiry = expiry_of(keeping.rules, result.key, new, keeping.day_ms)
        if expiry is not None and expiry[0] <= keeping.now_ms:
            why = f"The lifecycle rule {expiry[1]!r} will delete the file again. Disable the rule."
            result.remarks.append(Remark("expires", why))
        return chosen.notes


def _is_done(history: FileHistory, now: ReadResult) -> bool:
    """Return True if a concurrent request has already restored the file."""
    current = next((v for v in now.record.siblings() if not is_delete_marker(v)), None)
    if current is None or history.content is None:
        return current is None and history.content is None
    return current.meta.get(RESTORED) == origin_of(history.content.id, history.content.version)


async def require_change(access: RequestAccess, action: str, bucket: str, key: str) -> None:
    """Authorize a change. `RestoredMetadata` checks a write again, with the version's tags."""
    await access.load_file_owner(bucket, key)
    access.require(action, bucket, key, scope="unread" if action == "PutObject" else "one")


def require_versioning(bucket: Bucket) -> None:
    """Reject a restore unless versioning is enabled; otherwise it would overwrite a version."""
    state = versioning_of(bucket.properties)
    if state != "Enabled":
        raise BadRequest(
            "no_versioning",
            "Versioning is paused, so a restore could destroy the current version. Enable it in "
            "the bucket's settings, or with `dynamo bucket set BUCKET --versioning on`."
            if state
            else "This bucket has no versioning, so overwritten or deleted files can only be "
            "recovered from a backup or a mirror. To keep future versions, use `dynamo "
            "bucket set BUCKET --versioning on`.",
        )
