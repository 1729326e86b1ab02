"""DeleteObject and DeleteObjects.

In a versioned bucket, a delete adds a delete marker. With a version ID, it permanently removes that
version unless it is locked.
"""

from functools import partial
from xml.etree import ElementTree

import attrs

from dynamo.api.files import LISTED_FILES_MAX
from dynamo.errors import DynamoError, NoSuchFile, ResultReplaced
from dynamo.features.access.request_values import normalize_etags
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.s3.call import S3Call, check_object_key
from dynamo.features.s3.delete_conditions import (
    DeletePrecondition,
    parse_condition_element,
    parse_condition_headers,
)
from dynamo.features.s3.errors import S3Error, malformed_xml, status_and_code_of
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store, version_headers
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, text_elements, xml_response
from dynamo.features.versioning.origin_ids import resolve_version_id
from dynamo.features.versioning.version_deletion import VersionDeletion, delete_precondition_failed
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_DELETE
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.conditions import with_guard
from dynamo.kernel.model.formats.versions import (
    is_delete_marker,
    is_version_id,
)
from dynamo.rest.deletion import LIST_BYTES_MAX, delete_file, delete_listed_files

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
    headers = version_headers(call.unknown_version_id or deletion.marker_id or deletion.version_id)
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
        request = self.call.request
        coordinator = self.store.coordinator
        try:
            write_result = await delete_file(
                request, coordinator, self.call.bucket, self.key, STRICT, condition
            )
        except ResultReplaced:  # An earlier attempt succeeded, and the object was rewritten since.
            return DeletionResult()
        except NoSuchFile:
            if precondition is None or precondition.etags is not None:
                raise
            # As on AWS, size and time preconditions pass if the object is missing.
            read_result = await coordinator.get(self.call.bucket, self.key, options=STRICT)
            if any(map(is_delete_marker, read_result.record.versions)):
                raise delete_precondition_failed() from None
            return DeletionResult()
        return DeletionResult(marker_id=write_result.version_id)

    async def _delete_version(self) -> DeletionResult:
        deletion = VersionDeletion(
            self.store.coordinator,
            self.call.request,
            self.call.bucket,
            self.key,
            self.version_id,
            require_unlocked=partial(self.store.locks.require_unlocked, bypass=self.bypass),
            condition=None if self.precondition is None else self.precondition.check_version,
        )
        was_marker = await deletion.run()
        return DeletionResult(self.version_id, self.version_id if was_marker else "")


@operations.route("POST /bucket?delete", "DeleteObject", unaudited=FILE_DELETE)
async def delete_objects(store: S3Store, call: S3Call) -> HttpResponse:
    """Handle DeleteObjects, reporting a result for each object.

    If any delete misses its quorum, the whole request fails after the others finish. Clients then
    retry, whereas many ignore errors inside a 200 response.
    """
    body = await read_verified_body(store, call, LIST_BYTES_MAX, needs_digest=True)
    root = parse_xml(body, "Delete", call)
    object_elements = root.findall("Object")
    if not 0 < len(object_elements) <= LISTED_FILES_MAX:
        raise malformed_xml(f"Name 1 to {LISTED_FILES_MAX} objects to delete.")
    for object_element in object_elements:
        if not child_text(object_element, "Key"):
            raise malformed_xml("Each Object needs a Key.")
    await store.coordinator.find_bucket(call.bucket)
    is_quiet = (child_text(root, "Quiet") or "").lower() == "true"
    bypass = store.locks.authorize_bypass(call)
    objects = [_ListedObject(store, call, source, bypass) for source in object_elements]
    outcomes = await delete_listed_files(call.request, call.bucket, objects)
    for outcome in outcomes:
        if isinstance(outcome, DynamoError) and status_and_code_of(outcome)[0] in (500, 503, 507):
            raise outcome
    elements = [
        listed_object.render(outcome)
        for listed_object, outcome in zip(objects, outcomes, strict=True)
        if not is_quiet or isinstance(outcome, DynamoError)
    ]
    return xml_response("DeleteResult", elements)


class _ListedObject:
    """An Object element of DeleteObjects. Implements `dynamo.rest.deletion.ListedFile`."""

    def __init__(
        self, store: S3Store, call: S3Call, source: ElementTree.Element, bypass: bool
    ) -> None:
        self._store = store
        self._call = call
        self._source = source
        self._bypass = bypass
        version_id = child_text(source, "VersionId")
        self._has_version = version_id is not None  # An empty id does not mean "no id".
        self.version_id = version_id or ""
        self.key = child_text(source, "Key") or ""

    async def delete(self) -> DeletionResult:
        call = self._call
        key = self.key
        action = "DeleteObjectVersion" if self.version_id else "DeleteObject"
        await call.access.load_file_owner(call.bucket, check_object_key(key))
        coordinator = self._store.coordinator
        version_id = await resolve_version_id(coordinator, call.bucket, key, self.version_id)
        etags = normalize_etags((child_text(self._source, "ETag") or "").encode())
        arguments = Arguments(version_id=version_id or None, if_match=etags)
        call.access.require(action, call.bucket, key, None, arguments)
        if self._bypass:
            call.access.require("BypassGovernanceRetention", call.bucket, key, None, arguments)
        if self._has_version and not is_version_id(version_id):
            raise S3Error(404, "NoSuchVersion", "The specified version does not exist.")
        precondition = parse_condition_element(self._source)
        deletion = _DeleteOperation(self._store, call, key, version_id, precondition, self._bypass)
        return await deletion.run()

    def render(self, outcome: DeletionResult | DynamoError) -> str:
        elements = [element("Key", self.key)]
        if self._has_version:
            elements.append(element("VersionId", self.version_id))
        if isinstance(outcome, DynamoError):
            _, code = status_and_code_of(outcome)
            return element("Error", None, *elements, text_elements(Code=code, Message=str(outcome)))
        if marker_id := outcome.marker_id:
            elements.append(text_elements(DeleteMarker=True, DeleteMarkerVersionId=marker_id))
        return element("Deleted", None, *elements)
