"""Permanently deletes the version that a client names, for S3 and `/v1` alike."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import attrs
from msgspec.structs import replace

from dynamo.errors import (
    LockChanged,
    PreconditionFailed,
    QuorumNotMet,
    ResultReplaced,
    UnsupportedFeature,
)
from dynamo.features.versioning.intact_successors import has_intact_successor
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.version_changes import (
    name_erased_version,
    remove_version,
    replace_version,
)
from dynamo.http.request import Request
from dynamo.kernel.coordinator.client_disconnects import require_recent_read
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult, RequestOptions, WriteResult
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.conditions import Condition
from dynamo.kernel.model.formats.authors import with_author
from dynamo.kernel.model.formats.versions import NULL, is_delete_marker, supports_object_lock
from dynamo.kernel.model.record import Version, make_draft
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.rest.permissions import permissions_of


@attrs.frozen
class VersionDeletion:
    """An authorized request to delete one version."""

    coordinator: Coordinator
    request: Request
    bucket: str
    key: str
    version_id: str
    require_unlocked: Callable[[Version], None]
    """Raises an error if object lock protects the version from this request."""

    condition: Condition | None = None
    """The client's precondition. A version is immutable, so a read can check it."""

    only_if_old: bool = attrs.field(default=False, kw_only=True)
    """If True, raise `PreconditionFailed` unless a recent read has found a newer version."""

    async def run(self) -> bool:
        """Delete the version, if it exists. Return True if it was a delete marker."""
        coordinator = self.coordinator
        precondition = self.condition
        self._check_condition_supported()
        attempt = read_idempotent_attempt(self.request)
        client_left = require_recent_read(coordinator.clock, self.request.check_client_left)
        try:
            read_result = await self._find_version()
        except QuorumNotMet:
            # The version may be permanently unreadable. Delete it unless it could be locked.
            if precondition or supports_object_lock(
                (await coordinator.find_bucket(self.bucket)).properties
            ):
                raise
            await self._delete_unreadable()
            return False
        version = next(iter(read_result.record.siblings()), None)
        if version is None:
            return False
        if precondition is not None and (is_delete_marker(version) or precondition(version)):
            raise delete_precondition_failed()
        if self.only_if_old:
            await self._require_old(version)
        self.require_unlocked(version)
        properties = read_result.bucket.properties
        is_conditional = precondition is not None or self.only_if_old
        with suppress(ResultReplaced):
            if not is_conditional and self._is_mutable_null_version(properties):
                # The null version cannot be locked here, but can be overwritten. A delayed attempt
                # of this request must not delete its replacement.
                await self._delete_mutable_null(read_result, version, client_left)
            else:  # This deletes only the version that was checked, and spares an overwrite.
                await remove_version(
                    coordinator,
                    read_result,
                    version,
                    options=STRICT,
                    attempt=attempt,
                    client_left=client_left,
                )
        if is_delete_marker(version):
            return True
        if supports_object_lock(properties):
            await self._verify_deleted()
        return False

    def _check_condition_supported(self) -> None:
        if self.condition is not None and self._is_mutable_null_version(
            self.coordinator.buckets.table.get(self.bucket).properties
        ):
            raise UnsupportedFeature(
                "A conditional delete cannot target the null version, which writes can replace. "
                "Omit the version ID."
            )

    async def _delete_mutable_null(
        self, read_result: ReadResult, version: Version, client_left: Callable[[], bool]
    ) -> None:
        properties = read_result.bucket.properties
        if not versioning_of(properties) or properties.conflicts != "latest":
            await self._send_delete(client_left)
            return
        attempt = read_idempotent_attempt(self.request)
        write_id = self.coordinator.replicas.write_id(attempt)
        tombstone = make_draft(write=write_id, size=0, etag="", deleted=True)
        tombstone = with_author(tombstone, permissions_of(self.request).author())
        await replace_version(
            self.coordinator,
            read_result,
            name_erased_version(tombstone, version),
            options=STRICT,
            attempt=attempt,
            client_left=client_left,
        )

    async def _delete_unreadable(self) -> None:
        client_left: Callable[[], bool] = self.request.check_client_left
        if self.only_if_old:
            client_left = require_recent_read(self.coordinator.clock, client_left)
            await self._require_old(None)
        with suppress(ResultReplaced):  # An earlier attempt succeeded.
            await self._send_delete(client_left)

    async def _find_version(self) -> ReadResult:
        """Read the version. Raise `QuorumNotMet` if it may exist only on an unresponsive owner.

        A listing can show an in-flight or failed write that reached one owner. If the delete missed
        that version, it would reappear.
        """
        read_result = await self._read_record()
        owner_count = self.coordinator.replicas.quorum_for(read_result.bucket, STRICT, "read").n
        if (
            read_result.record.has_history()
            or self.version_id == NULL
            or len(read_result.replicas) >= owner_count
        ):
            return read_result
        return await self._read_record(replace(STRICT, r=owner_count))

    async def _require_old(self, version: Version | None) -> None:
        """Raise `PreconditionFailed` unless the file has a newer version. None is unreadable."""
        bucket = await self.coordinator.find_bucket(self.bucket)
        if not await has_intact_successor(
            self.coordinator, bucket, self.key, self.version_id, version
        ):
            raise current_version_error()

    async def _verify_deleted(self) -> None:
        """Raise an error if a concurrent lock change prevented the deletion."""
        for version in (await self._read_record()).record.siblings():
            self.require_unlocked(version)
            raise LockChanged("The lock of this version was changed meanwhile. Try again.")

    def _is_mutable_null_version(self, properties: BucketProperties) -> bool:
        """Return True if the target is the null version and a write could overwrite it."""
        return self.version_id == NULL and versioning_of(properties) != "Enabled"

    def _read_record(self, options: RequestOptions = STRICT) -> Awaitable[ReadResult]:
        get = self.coordinator.get
        options = replace(options, brief=True)
        return get(self.bucket, self.key, options=options, version_id=self.version_id)

    def _send_delete(self, client_left: Callable[[], bool]) -> Awaitable[WriteResult]:
        return self.coordinator.delete(
            self.bucket,
            self.key,
            options=STRICT,
            version_id=self.version_id,
            attempt=read_idempotent_attempt(self.request),
            client_left=client_left,
            author=permissions_of(self.request).author(),
        )


def current_version_error() -> PreconditionFailed:
    return PreconditionFailed(
        "The file has no newer readable version, so this one is not old, and was not deleted."
    )


def delete_precondition_failed() -> PreconditionFailed:
    return PreconditionFailed("The version does not match the precondition, so it was not deleted.")
