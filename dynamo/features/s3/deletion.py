"""Deleting objects, one by one and many at once.

If the bucket keeps all versions, a delete adds a delete marker. A delete that names a version
removes it for good, unless a lock protects it.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from xml.etree import ElementTree

import attrs
from msgspec.structs import replace

from dynamo.errors import NoSuchFile, PreconditionFailed, QuorumNotMet, Replaced
from dynamo.features.access.condition_values import show_to_policy
from dynamo.features.s3.call import S3Call, check_object_key
from dynamo.features.s3.delete_conditions import (
    ELEMENTS,
    HEADERS,
    Expected,
    expected_by_element,
    expected_by_headers,
)
from dynamo.features.s3.errors import S3Error, code_of, malformed_xml, not_implemented
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store, version_headers
from dynamo.features.s3.unsupported_headers import refuse_unsupported
from dynamo.features.s3.uploads import read_document
from dynamo.features.s3.xml import child_text, element, parse, require_only, xml_answer
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.version_changes import remove_version
from dynamo.http.errors import Answer
from dynamo.kernel.coordinator.client_left import require_recent_read
from dynamo.kernel.coordinator.requests import STRICT, ReadResult
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.conditions import with_guard
from dynamo.kernel.model.formats.versions import NULL, can_lock, is_delete_marker, is_id
from dynamo.rest.parameters import read_attempt
from dynamo.runtime.outcomes import results_in_batches

DELETE_MAX = 1000
"""Objects that one request can delete."""

_DELETE_BYTES_MAX = 4 * 1024 * 1024

operations = Operations()


@attrs.frozen
class Deleted:
    """The outcome of a delete."""

    version_id: str = ""
    """Id of the version that was deleted, "" if the request named none."""

    marker_id: str = ""
    """Id of the delete marker that was made or deleted, "" if there was none."""


@operations.route("DELETE /bucket/key", "DeleteObject", takes_version=True)
async def delete(store: S3Store, call: S3Call) -> Answer:
    """Delete an object or one of its versions. It is no error if there is none."""
    call.access.require("write", call.bucket, call.key)
    refuse_unsupported(call, heeded=HEADERS)
    expected, bypass = expected_by_headers(call), store.locks.may_bypass(call)
    done = await _delete(store, call, call.key, call.version_id, expected, bypass=bypass)
    headers = version_headers(done.marker_id or done.version_id)
    if done.marker_id:
        headers.append((b"X-Amz-Delete-Marker", b"true"))
    return Answer(204, headers)


async def _delete(
    store: S3Store,
    call: S3Call,
    key: str,
    version_id: str,
    expected: Expected | None,
    *,
    bypass: bool,
) -> Deleted:
    if expected is not None and expected.tells_of_content:
        action = "GetObjectVersion" if version_id else "GetObject"
        call.access.require(action, call.bucket, key)
    if version_id:
        return await _delete_version(store, call, key, version_id, expected, bypass=bypass)
    guard = call.access.guard_of(call.bucket, key)
    try:
        written = await store.coordinator.delete(
            call.bucket,
            key,
            options=STRICT,
            condition=with_guard(None if expected is None else expected.judge, guard),
            attempt=read_attempt(call.request),
            client_left=call.request.has_client_left,
        )
    except Replaced:  # An earlier try deleted the object, and it was stored anew since.
        return Deleted()
    except NoSuchFile:
        if expected is None or expected.etags is not None:
            raise
        # As on AWS, a size or a time is no reason to fail if there is nothing to delete.
        found = await store.coordinator.get(call.bucket, key, options=STRICT)
        if any(map(is_delete_marker, found.record.versions)):
            raise _not_as_expected() from None
        return Deleted()
    return Deleted(marker_id=written.version_id)


async def _delete_version(
    store: S3Store,
    call: S3Call,
    key: str,
    version_id: str,
    expected: Expected | None,
    *,
    bypass: bool,
) -> Deleted:
    """Delete a version for good. Its content never changes, so a read can test a condition."""
    if expected is not None and _is_replaceable(call.known_bucket.properties, version_id):
        raise not_implemented(
            "A condition cannot name the version null, as writes replace it. Leave out the id."
        )
    attempt = read_attempt(call.request)
    client_left = require_recent_read(store.coordinator.clock, call.request.has_client_left)
    try:
        found = await _find_version(store, call.bucket, key, version_id)
    except QuorumNotMet as error:
        if expected is not None:
            raise
        return await _delete_unread(store, call, key, version_id, error)
    live = found.record.siblings()
    if not live:
        return Deleted(version_id)
    if expected is not None and (is_delete_marker(live[0]) or expected.judge(live[0])):
        raise _not_as_expected()
    store.locks.require_unlocked(live[0], bypass=bypass)
    properties = found.bucket.properties
    with suppress(Replaced):  # As in `_delete`.
        if expected is None and _is_replaceable(properties, version_id):
            # Nobody can lock this version. A write may replace it, and a late try of this request
            # must not delete that one.
            await store.coordinator.delete(
                call.bucket,
                key,
                options=STRICT,
                version_id=version_id,
                attempt=attempt,
                client_left=client_left,
            )
        else:
            await remove_version(
                store.coordinator,
                found,
                live[0],
                options=STRICT,
                attempt=attempt,
                client_left=client_left,
            )
    if is_delete_marker(live[0]):
        return Deleted(version_id, version_id)
    if can_lock(properties):
        await _require_gone(store, call.bucket, key, version_id, bypass=bypass)
    return Deleted(version_id)


async def _find_version(store: S3Store, bucket: str, key: str, version_id: str) -> ReadResult:
    """Read a version that is to be deleted. Raise `QuorumNotMet` if it may be on a silent owner.

    A listing may have shown a version that only one owner has, because its write is under way or
    has failed. If the delete missed it, the version would come back.
    """
    get = partial(store.coordinator.get, bucket, key, version_id=version_id)
    found = await get(options=STRICT)
    owners = store.coordinator.replicas.quorum_for(found.bucket, STRICT, "read").n
    if found.record.has_history() or version_id == NULL or len(found.replicas) >= owners:
        return found
    return await get(options=replace(STRICT, r=owners))


def _is_replaceable(properties: BucketProperties, version_id: str) -> bool:
    """Return True if a write can make another version with this id."""
    return version_id == NULL and versioning_of(properties) != "Enabled"


def _not_as_expected() -> PreconditionFailed:
    return PreconditionFailed(
        "The version is not as the request's condition expects, so it was not deleted."
    )


async def _delete_unread(
    store: S3Store, call: S3Call, key: str, version_id: str, error: QuorumNotMet
) -> Deleted:
    """Delete a version that cannot be read, because maybe nobody can ever read it again.

    Raise `error`, which the read has met, if the version may have a lock.
    """
    bucket = await store.coordinator.find_bucket(call.bucket)
    if can_lock(bucket.properties):
        raise error
    with suppress(Replaced):  # As in `_delete`.
        await store.coordinator.delete(
            call.bucket,
            key,
            options=STRICT,
            version_id=version_id,
            attempt=read_attempt(call.request),
            client_left=call.request.has_client_left,
        )
    return Deleted(version_id)


async def _require_gone(
    store: S3Store, bucket: str, key: str, version_id: str, *, bypass: bool
) -> None:
    """Raise `S3Error` if a version is still there, because a client locked it during its delete."""
    found = await store.coordinator.get(bucket, key, options=STRICT, version_id=version_id)
    for version in found.record.siblings():
        store.locks.require_unlocked(version, bypass=bypass)
        raise S3Error(
            409, "OperationAborted", "The lock of this version was changed meanwhile. Try again."
        )


@operations.route("POST /bucket?delete", "DeleteObject")
async def delete_many(store: S3Store, call: S3Call) -> Answer:
    """Delete the objects that the body lists, and tell for each if it worked.

    If too few nodes could delete one, the whole request fails when all others are done. Clients
    then try again by themselves. Many do not look for errors in an answer with status 200.
    """
    refuse_unsupported(call)
    data = await read_document(store, call, _DELETE_BYTES_MAX, needs_digest=True)
    root = parse(data, "Delete")
    asked = root.findall("Object")
    if not 0 < len(asked) <= DELETE_MAX:
        raise malformed_xml(f"Name 1 to {DELETE_MAX} objects to delete.")
    for each in asked:
        if not child_text(each, "Key"):
            raise malformed_xml("Each Object needs a Key.")
        require_only(each, "Key", "VersionId", *ELEMENTS)
    await store.coordinator.find_bucket(call.bucket)
    is_quiet, bypass = (
        (child_text(root, "Quiet") or "").lower() == "true",
        store.locks.may_bypass(call),
    )
    missed: list[Exception] = []
    elements = await results_in_batches(
        _delete_one(store, call, each, is_quiet, bypass, missed) for each in asked
    )
    if missed:
        raise missed[0]
    return xml_answer("DeleteResult", elements)


async def _delete_one(
    store: S3Store,
    call: S3Call,
    asked: ElementTree.Element,
    is_quiet: bool,
    bypass: bool,
    missed: list[Exception],
) -> str:
    """Delete an object. Return the element that tells of it, or "" if there is nothing to tell.

    If it could work later, add the error to `missed`.
    """
    key, named = child_text(asked, "Key") or "", child_text(asked, "VersionId")
    version_id, elements = named or "", [element("Key", key)]
    if named is not None:
        elements.append(element("VersionId", version_id))
    try:
        action = "DeleteObjectVersion" if version_id else "DeleteObject"
        await call.access.look_at_file(call.bucket, check_object_key(key))
        etag = child_text(asked, "ETag")
        show_to_policy(call.request, {b"if-match": None if etag is None else etag.encode()})
        call.access.require(action, call.bucket, key)
        if named is not None and not is_id(version_id):  # An empty id does not mean "no id".
            raise S3Error(404, "NoSuchVersion", "The specified version does not exist.")
        done = await _delete(
            store, call, key, version_id, expected_by_element(asked), bypass=bypass
        )
    except Exception as error:
        status, code = code_of(error)
        if code == "NoSuchBucket" or status == 500:
            raise
        if status in (503, 507):
            missed.append(error)
        return element(
            "Error", None, *elements, element("Code", code), element("Message", str(error))
        )
    if is_quiet:
        return ""
    if done.marker_id:
        elements += [
            element("DeleteMarker", True),
            element("DeleteMarkerVersionId", done.marker_id),
        ]
    return element("Deleted", None, *elements)
