"""Moves a file: stores a copy, then deletes exactly the version that it has copied.

The acknowledged copy is the evidence for the delete. The delete cannot affect a write that arrives
in between, in whichever order the replicas receive the two:

    bucket with siblings   its causal context is that of the copied version
    last-write-wins        it is a revision of that version, and keeps its timestamp
    versioning             it is a delete marker that is ordered directly after that version

A retry may find a newer source than its first attempt has copied. It must not take the old copy for
one of the new source, so the copy's write id depends on the source version too.

A slow move must not replace the newer file that a second move has brought to the same target, and
deleted at the source. So the copy replaces only what the target was before the source was read.
With siblings a context ensures that. Otherwise Paxos does, even if the bucket's quorum is sloppy.

A conditional write is ordered directly after the version that it replaces, so anything written
since would beat the copy: a failed upload, or an erased version that a backup or mirror has kept.
The copy is therefore ordered at the start of the move, like a PUT. The exception is a move that is
not allowed to replace such a write, because it cannot tell a failed one from one in progress. That
needs a strict bucket: elsewhere an acknowledged delete that the move missed would erase the copy.
"""

from collections.abc import Callable

import attrs
import msgspec
from blake3 import blake3
from msgspec.structs import replace

from dynamo.errors import (
    AccessDenied,
    BadRequest,
    CallersFault,
    FileExists,
    NoSuchFile,
    ResultReplaced,
)
from dynamo.features.access.permissions import RequestAccess, access_of
from dynamo.features.conditional_writes.delete_markers import add_marker_after
from dynamo.features.file_operations.copies import FileCopier
from dynamo.features.s3.copy_source import CopySource
from dynamo.features.versioning.rules.file_versions import (
    VersionSorter,
    max_null_stamp,
    versioning_of,
)
from dynamo.features.versioning.version_changes import ConcurrentVersions, replace_version
from dynamo.http.request import Request
from dynamo.kernel.coordinator.client_disconnects import require_recent_read
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import (
    Attempt,
    PutRequest,
    ReadResult,
    ReceivedContent,
    RequestOptions,
    Upload,
)
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import PermissionGuard
from dynamo.kernel.model.formats.versions import NULL, has_versions, record_key
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES, Version
from dynamo.rest.parameters import read_idempotent_attempt

_OPTIONS = RequestOptions(quorum="strict", r="quorum")
_BRIEF_READ = replace(_OPTIONS, brief=True)
_REQUEST_BYTES = IDEMPOTENT_ID_BYTES // 2
"""The length of the prefix that identifies the request in the write id of its copy. The rest
identifies the source version."""

_MERGES_MAX = 4


class TargetChanged(CallersFault):
    """Another request wrote the target during the move."""

    code = "target_changed"
    http_status = 409

    def __init__(self) -> None:
        super().__init__(
            "The target was written during the move, so nothing was moved. Check the target, and "
            "repeat the move to replace it."
        )


@attrs.frozen
class MoveResult:
    version: Version
    version_id: str
    is_source_deleted: bool


@attrs.frozen
class Move:
    """One request to move the file `key` to the target of `copier`."""

    coordinator: Coordinator
    request: Request
    copier: FileCopier
    bucket: str
    key: str
    overwrites: bool
    resumes: bool

    async def run(self) -> MoveResult:
        await self._authorize_delete()
        if (self.bucket, self.key) == (self.copier.bucket, self.copier.key):
            raise BadRequest("same_file", "Source and target are the same file. Nothing changed.")
        attempt = self._read_attempt()
        target = await self._read_target()
        order_stamp = self.coordinator.replicas.stamp(after=target.record.newest_stamp())
        try:
            source = await self.copier.find_source(
                self.bucket, self.key, "", _OPTIONS, copies_tags=True
            )
        except NoSuchFile, ConcurrentVersions:
            if earlier_result := await self._find_earlier_result(attempt):
                return earlier_result
            raise
        if earlier_result := await self._find_earlier_result(attempt):
            return earlier_result
        _require_own_file(access_of(self.request), source.read_result)
        copy, copy_id = await self._store_copy(source, target, order_stamp, attempt)
        return MoveResult(copy, copy_id, await self._delete_source(source.version, attempt))

    async def _authorize_delete(self) -> None:
        try:
            await access_of(self.request).load_and_require("DeleteObject", self.bucket, self.key)
        except AccessDenied:
            with self.request.record_deletion(self.bucket, self.key):
                raise

    def _read_attempt(self) -> Attempt | None:
        names = self.bucket, self.key, self.copier.bucket, self.copier.key
        return read_idempotent_attempt(self.request, msgspec.json.encode(["move", *names]))

    async def _read_target(self) -> ReadResult:
        return await self.coordinator.get(self.copier.bucket, self.copier.key, options=_BRIEF_READ)

    async def _find_earlier_result(self, attempt: Attempt | None) -> MoveResult | None:
        """Return the result of an attempt that has already deleted the source."""
        if attempt is None:
            return None
        bucket = await self.coordinator.find_bucket(self.bucket)
        quorum = self.coordinator.replicas.quorum_for(bucket, _OPTIONS, "read")
        files = self.coordinator.files_of(bucket, self.key)
        record = await files.read_metadata(bucket, self.key, quorum, attempt.write)
        if not record.has_write(attempt.write):
            return None
        target = await self._read_target()
        for version in target.record.siblings():
            if version.write.startswith(attempt.write[:_REQUEST_BYTES]):
                return MoveResult(version, target.version_id, is_source_deleted=True)
        raise ResultReplaced

    async def _store_copy(
        self, source: CopySource, target: ReadResult, order_stamp: int, attempt: Attempt | None
    ) -> tuple[Version, str]:
        """Replace the versions in `target`, and no later one."""
        copier = self.copier
        access = access_of(self.request)
        _require_own_file(access, target)
        request_id = self.coordinator.replicas.write_id(attempt)[:_REQUEST_BYTES]
        source_id = _digest(_identify(source.version))
        write_id = request_id + source_id
        old_writes = {version.write for version in target.record.siblings()} - {write_id}
        is_earlier_copy = self.resumes and all(write.endswith(source_id) for write in old_writes)
        if old_writes and not (self.overwrites or is_earlier_copy):
            raise self._make_refusal()

        def is_replaceable(version: Version) -> bool:
            return version.write == write_id or version.write in old_writes

        async def require_unchanged_target(received: ReceivedContent) -> None:
            if not all(map(is_replaceable, (await self._read_target()).record.siblings())):
                raise self._make_refusal()

        may_replace = self.overwrites and access.write_guard(copier.bucket, copier.key) is None
        if not may_replace and self._has_conditional_writes(target.bucket):
            order_stamp = 0
        upload = await copier.describe_moved_file(source)
        result = await self.coordinator.put(
            replace(
                self._make_put(upload, target, Attempt(write_id, first=attempt is None)),
                condition=PermissionGuard(is_replaceable, self._make_refusal, order_stamp),
                before_write=require_unchanged_target,
            )
        )
        if result.version is None or not result.version.counter:
            raise ResultReplaced
        if target.bucket.properties.conflicts == "siblings":
            return await self._merge_duplicates(source, result.version), result.version_id
        return result.version, result.version_id

    def _make_refusal(self) -> CallersFault:
        copier = self.copier
        return TargetChanged() if self.overwrites else FileExists(copier.bucket, copier.key)

    def _has_conditional_writes(self, bucket: Bucket) -> bool:
        writer = self.coordinator.extensions.conditional
        return writer is not None and writer.is_supported(bucket)

    def _make_put(self, upload: Upload, target: ReadResult, attempt: Attempt) -> PutRequest:
        keeps_siblings = target.bucket.properties.conflicts == "siblings"
        return PutRequest(
            self.copier.bucket,
            self.copier.key,
            upload,
            options=_OPTIONS,
            context=target.record.context if keeps_siblings else None,
            attempt=attempt,
            client_left=self.request.check_client_left,
            author=access_of(self.request).author(),
        )

    async def _merge_duplicates(self, source: CopySource, copy: Version) -> Version:
        """Replace the target's siblings with one, if all are copies of the same source version.

        Moves that read the same siblings choose the same write id, and count as one write.
        Deleting all but one sibling instead could lose all, if two moves choose differently.
        """
        copier = self.copier
        source_id = copy.write[_REQUEST_BYTES:]
        for _ in range(_MERGES_MAX):
            target = await self.coordinator.get(copier.bucket, copier.key, options=_OPTIONS)
            siblings = target.record.siblings()
            if len(siblings) < 2 or not all(v.write.endswith(source_id) for v in siblings):
                break
            sibling = attrs.evolve(source, read_result=target, version=siblings[0])
            upload = replace(await copier.describe_moved_file(sibling), is_counted=True)
            context = sorted(target.record.context.items())
            write_id = _digest(msgspec.msgpack.encode(context)) + source_id
            attempt = Attempt(write_id, accepts_replaced=True)
            result = await self.coordinator.put(self._make_put(upload, target, attempt))
            if result.version is not None and result.version.counter:
                copy = result.version
        return copy

    async def _delete_source(self, copied: Version, attempt: Attempt | None) -> bool:
        """Delete the copied version. Return False if the file has changed, and therefore stays."""
        coordinator = self.coordinator
        client_left = require_recent_read(coordinator.clock, self.request.check_client_left)
        read_result = await coordinator.get(self.bucket, self.key, options=_BRIEF_READ)
        siblings = read_result.record.siblings()
        if [_identify(sibling) for sibling in siblings] != [_identify(copied)]:
            return not siblings
        bucket = read_result.bucket
        with self.request.record_deletion(self.bucket, self.key):
            try:
                if has_versions(bucket.properties):
                    return await self._add_marker(read_result, attempt, client_left)
                removal = None
                if bucket.properties.conflicts == "latest":
                    replicas = coordinator.replicas
                    author = access_of(self.request).author()
                    removal = siblings[0].removal(
                        replicas.write_id(attempt), replicas.stamp(), author
                    )
                await replace_version(
                    coordinator,
                    read_result,
                    removal,
                    options=_OPTIONS,
                    attempt=attempt,
                    client_left=client_left,
                )
            except ResultReplaced:  # A concurrent write has superseded the delete.
                return False
        return True

    async def _add_marker(
        self, read_result: ReadResult, attempt: Attempt | None, client_left: Callable[[], bool]
    ) -> bool:
        properties = read_result.bucket.properties
        sorter = VersionSorter(latest_null=max_null_stamp(properties))
        files = sorter.add(record_key(self.key, read_result.version_id), read_result.record)
        (file,) = files + sorter.finish()
        return await add_marker_after(
            self.coordinator,
            read_result.bucket,
            file,
            # An older null version has not been copied, so it stays.
            replaces_null=file.id == NULL and versioning_of(properties) == "Suspended",
            author=access_of(self.request).author(),
            meta={},
            client_left=client_left,
            write_id=self.coordinator.replicas.write_id(attempt),
        )


def _require_own_file(access: RequestAccess, file: ReadResult) -> None:
    """Enforce an ACL under which the client may replace or delete only its own files."""
    guard = access.write_guard(file.bucket.name, file.key)
    if guard is not None and not all(map(guard.allows, file.record.siblings())):
        raise guard.error()


def _identify(version: Version) -> bytes:
    """Return a value that changes with each write of a file or of its tags."""
    return msgspec.msgpack.encode([version.write, version.stamp, version.etag, version.notes])


def _digest(data: bytes) -> bytes:
    """Return one half of a write id."""
    return blake3(data).digest(_REQUEST_BYTES)
