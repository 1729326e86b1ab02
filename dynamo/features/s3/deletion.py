"""DeleteObject and DeleteObjects.

In a versioned bucket, a delete adds a delete marker. With a version ID, it permanently removes that
version unless it is locked.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from xml.etree import ElementTree

import attrs
from msgspec.structs import replace

from dynamo.errors import NoSuchFile, PreconditionFailed, QuorumNotMet, ResultReplaced
from dynamo.features.access.request_values import normalize_etags
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.s3.call import S3Call, check_object_key
from dynamo.features.s3.delete_conditions import (
    DeletePrecondition,
    parse_condition_element,
    parse_condition_headers,
)
from dynamo.features.s3.errors import S3Error, malformed_xml, not_implemented, status_and_code_of
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store, version_headers
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, xml_response
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.version_changes import remove_version
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_DELETE
from dynamo.kernel.coordinator.client_disconnects import require_recent_read
from dynamo.kernel.coordinator.requests import STRICT, ReadResult, RequestOptions, WriteResult
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.conditions import Condition, with_guard
from dynamo.kernel.model.formats.versions import (
    NULL,
    is_delete_marker,
    is_version_id,
    supports_object_lock,
)
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.runtime.outcomes import gather_in_batches

DELETE_MAX = 1000
"""Maximum objects per DeleteObjects request."""

_DELETE_BYTES_MAX = 4 * 1024 * 1024

operations = Operations()


@attrs.frozen
class DeletionResult:
    version_id: str = ""
    """Id of the version that was deleted, "" if the request named none."""

    marker_id: str = ""
    """Id of the delete marker that was made or deleted, "" if there was none."""


@operations.route("DELETE /bucket/key", "DeleteObject", takes_version=True, unaudited=FILE_DELETE)
async def delete_object(store: S3Store, call: S3Call) -> HttpResponse:
    """Delete an object or a version. Deleting a missing one succeeds."""
    call.access.require("write", call.bucket, call.key)
    precondition = parse_condition_headers(call)
    bypass = store.locks.authorize_bypass(call)
    with call.request.record_deletion(call.bucket, call.key, call.version_id):
        deletion = await _DeleteOperation(
            store, call, call.key, call.version_id, precondition, bypass
        ).run()
    headers = version_headers(deletion.marker_id or deletion.version_id)
    if deletion.marker_id:
        headers.append((b"X-Amz-Delete-Marker", b"true"))
    return HttpResponse(204, headers)


@attrs.frozen
class _DeleteOperation:
    """Deletes one object, or one version if `version_id` is set."""

    store: S3Store
    call: S3Call
    key: str
    version_id: str
    precondition: DeletePrecondition | None
    bypass: bool
    """True if the client requested, and is allowed, to bypass governance retention."""

    async def run(self) -> DeletionResult:
        """Run the delete. Preconditions that reveal content also require read permission."""
        if self.precondition is not None and self.precondition.reveals_content:
            await self.call.access.require_readable(self.call.bucket, self.key, self.version_id)
        return await (self._delete_version() if self.version_id else self._delete_object())

    async def _delete_object(self) -> DeletionResult:
        precondition = self.precondition
        guard = self.call.access.write_guard(self.call.bucket, self.key)
        condition = with_guard(None if precondition is None else precondition.check_version, guard)
        try:
            write_result = await self._send_delete(self.call.request.check_client_left, condition)
        except ResultReplaced:  # An earlier attempt succeeded, and the object was rewritten since.
            return DeletionResult()
        except NoSuchFile:
            if precondition is None or precondition.etags is not None:
                raise
            # As on AWS, size and time preconditions pass if the object is missing.
            if any(map(is_delete_marker, (await self._read_record()).record.versions)):
                raise _precondition_failed() from None
            return DeletionResult()
        return DeletionResult(marker_id=write_result.version_id)

    async def _delete_version(self) -> DeletionResult:
        """Permanently delete a version. It is immutable, so a read can check preconditions."""
        call = self.call
        coordinator = self.store.coordinator
        precondition = self.precondition
        if precondition is not None and self._is_mutable_null_version(call.known_bucket.properties):
            raise not_implemented(
                "A conditional delete cannot target the null version, which writes can replace. "
                "Omit the version ID."
            )
        attempt = read_idempotent_attempt(call.request)
        client_left = require_recent_read(coordinator.clock, call.request.check_client_left)
        try:
            read_result = await self._find_version()
        except QuorumNotMet:
            # The version may be permanently unreadable. Delete it unless it could be locked.
            if precondition or supports_object_lock(
                (await coordinator.find_bucket(call.bucket)).properties
            ):
                raise
            with suppress(ResultReplaced):  # As in `_delete_object`.
                await self._send_delete(call.request.check_client_left)
            return DeletionResult(self.version_id)
        version = next(iter(read_result.record.siblings()), None)
        if version is None:
            return DeletionResult(self.version_id)
        if precondition is not None and (
            is_delete_marker(version) or precondition.check_version(version)
        ):
            raise _precondition_failed()
        self.store.locks.require_unlocked(version, bypass=self.bypass)
        properties = read_result.bucket.properties
        with suppress(ResultReplaced):
            if precondition is None and self._is_mutable_null_version(properties):
                # The null version cannot be locked here, but can be overwritten. A delayed attempt
                # of this request must not delete its replacement.
                await self._send_delete(client_left)
            else:
                await remove_version(
                    coordinator,
                    read_result,
                    version,
                    options=STRICT,
                    attempt=attempt,
                    client_left=client_left,
                )
        if is_delete_marker(version):
            return DeletionResult(self.version_id, self.version_id)
        if supports_object_lock(properties):
            await self._verify_deleted()
        return DeletionResult(self.version_id)

    async def _find_version(self) -> ReadResult:
        """Read the version. Raise `QuorumNotMet` if it may exist only on an unresponsive owner.

        A listing can show an in-flight or failed write that reached one owner. If the delete missed
        that version, it would reappear.
        """
        read_result = await self._read_record()
        owner_count = self.store.coordinator.replicas.quorum_for(
            read_result.bucket, STRICT, "read"
        ).n
        if (
            read_result.record.has_history()
            or self.version_id == NULL
            or len(read_result.replicas) >= owner_count
        ):
            return read_result
        return await self._read_record(replace(STRICT, r=owner_count))

    async def _verify_deleted(self) -> None:
        """Raise `S3Error` if a concurrent lock change prevented the deletion."""
        for version in (await self._read_record()).record.siblings():
            self.store.locks.require_unlocked(version, bypass=self.bypass)
            message = "The lock of this version was changed meanwhile. Try again."
            raise S3Error(409, "OperationAborted", message)

    def _is_mutable_null_version(self, properties: BucketProperties) -> bool:
        """Return True if the target is the null version and a write could overwrite it."""
        return self.version_id == NULL and versioning_of(properties) != "Enabled"

    def _read_record(self, options: RequestOptions = STRICT) -> Awaitable[ReadResult]:
        get = self.store.coordinator.get
        return get(self.call.bucket, self.key, options=options, version_id=self.version_id)

    def _send_delete(
        self, client_left: Callable[[], bool], condition: Condition | None = None
    ) -> Awaitable[WriteResult]:
        return self.store.coordinator.delete(
            self.call.bucket,
            self.key,
            options=STRICT,
            version_id=self.version_id,
            condition=condition,
            attempt=read_idempotent_attempt(self.call.request),
            client_left=client_left,
            author=self.call.access.author(),
        )


def _precondition_failed() -> PreconditionFailed:
    return PreconditionFailed("The version does not match the precondition, so it was not deleted.")


@operations.route("POST /bucket?delete", "DeleteObject", unaudited=FILE_DELETE)
async def delete_objects(store: S3Store, call: S3Call) -> HttpResponse:
    """Handle DeleteObjects, reporting a result for each object.

    If any delete misses its quorum, the whole request fails after the others finish. Clients then
    retry, whereas many ignore errors inside a 200 response.
    """
    body = await read_verified_body(store, call, _DELETE_BYTES_MAX, needs_digest=True)
    root = parse_xml(body, "Delete", call)
    object_elements = root.findall("Object")
    if not 0 < len(object_elements) <= DELETE_MAX:
        raise malformed_xml(f"Name 1 to {DELETE_MAX} objects to delete.")
    for object_element in object_elements:
        if not child_text(object_element, "Key"):
            raise malformed_xml("Each Object needs a Key.")
    await store.coordinator.find_bucket(call.bucket)
    is_quiet = (child_text(root, "Quiet") or "").lower() == "true"
    bypass = store.locks.authorize_bypass(call)
    retryable_errors: list[Exception] = []
    elements = await gather_in_batches(
        _delete_listed_object(store, call, object_element, is_quiet, bypass, retryable_errors)
        for object_element in object_elements
    )
    if retryable_errors:
        raise retryable_errors[0]
    return xml_response("DeleteResult", elements)


async def _delete_listed_object(
    store: S3Store,
    call: S3Call,
    object_element: ElementTree.Element,
    is_quiet: bool,
    bypass: bool,
    retryable_errors: list[Exception],
) -> str:
    """Delete one object and return its result element. Append to `retryable_errors`."""
    key = child_text(object_element, "Key") or ""
    requested_version = child_text(object_element, "VersionId")
    version_id = requested_version or ""
    elements = [element("Key", key)]
    if requested_version is not None:
        elements.append(element("VersionId", version_id))
    try:
        with call.request.record_deletion(call.bucket, key, version_id):
            action = "DeleteObjectVersion" if version_id else "DeleteObject"
            await call.access.load_file_owner(call.bucket, check_object_key(key))
            etags = normalize_etags((child_text(object_element, "ETag") or "").encode())
            arguments = Arguments(version_id=version_id or None, if_match=etags)
            call.access.require(action, call.bucket, key, None, arguments)
            if bypass:
                call.access.require("BypassGovernanceRetention", call.bucket, key, None, arguments)
            # An empty id does not mean "no id".
            if requested_version is not None and not is_version_id(version_id):
                raise S3Error(404, "NoSuchVersion", "The specified version does not exist.")
            deletion = await _DeleteOperation(
                store, call, key, version_id, parse_condition_element(object_element), bypass
            ).run()
    except Exception as error:
        status, code = status_and_code_of(error)
        if code == "NoSuchBucket" or status == 500:
            raise
        if status in (503, 507):
            retryable_errors.append(error)
        return element(
            "Error", None, *elements, element("Code", code), element("Message", str(error))
        )
    if is_quiet:
        return ""
    if deletion.marker_id:
        elements += [
            element("DeleteMarker", True),
            element("DeleteMarkerVersionId", deletion.marker_id),
        ]
    return element("Deleted", None, *elements)
