"""CompleteMultipartUpload and AbortMultipartUpload."""

import re
from functools import partial
from itertools import pairwise
from xml.etree import ElementTree

from dynamo.api.limits import PARTS_MAX
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksum_sizes import CHECKSUM_SIZES
from dynamo.features.s3.checksums import (
    checksums_of,
    claimed_checksums,
)
from dynamo.features.s3.copying import checksum_elements
from dynamo.features.s3.encryption import encryption_headers
from dynamo.features.s3.errors import S3Error, invalid_request, malformed_xml
from dynamo.features.s3.multipart.assembly import Completion, ListedPart, abort_upload
from dynamo.features.s3.multipart.parts import authorize_call, require_customer_key
from dynamo.features.s3.multipart.pending import PendingUpload
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store, new_version_headers
from dynamo.features.s3.uploads import read_condition, read_verified_body
from dynamo.features.s3.xml import child_text, parse_xml, text_elements, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.model.record import Version
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.runtime.worker_threads import run_inline

_NUMBER = re.compile("[0-9]{1,9}")

_BODY_BYTES_MAX = 4 * 1024 * 1024
_INLINE_BYTES_MAX = 64 * 1024
"""A longer body is parsed outside the reactor thread. 10,000 parts take a fifth of a second."""

_XML_ITEMS_PER_PART = 30
"""Maximum number of XML tags and attributes per listed part."""

operations = Operations()


@operations.route("POST /bucket/key?uploadId", "PutObject", unaudited=FILE_WRITE)
async def complete_upload(store: S3Store, call: S3Call) -> HttpResponse:
    """Assemble the object from the listed parts."""
    await authorize_call(store, call, makes_object=True)
    claimed_checksums(call.fields)  # Reject a malformed checksum before reading the parts.
    body = await read_verified_body(store, call, _BODY_BYTES_MAX, has_checksum=False)
    run = store.in_thread if len(body) > _INLINE_BYTES_MAX else run_inline
    listed_parts = await run(partial(parse_part_list, body, call))
    completion = Completion(
        coordinator=store.coordinator,
        request=call.request,
        name=call.upload_name,
        listed_parts=listed_parts,
        verify=partial(_verify_object, store, call),
        condition=read_condition(call),
    )
    return await _completion_response(store, call, *await completion.run())


@operations.route("DELETE /bucket/key?uploadId", "AbortMultipartUpload", unaudited=FILE_WRITE)
async def abort_multipart_upload(store: S3Store, call: S3Call) -> HttpResponse:
    """Delete an upload and its parts. A retry of the same request succeeds again."""
    call.access.require("write", call.bucket, call.key)
    await abort_upload(store.coordinator, call.upload_name, read_idempotent_attempt(call.request))
    return HttpResponse(204, [])


def parse_part_list(body: bytes, call: S3Call | None = None) -> list[ListedPart]:
    """Parse and validate the part list of a CompleteMultipartUpload request."""
    root = parse_xml(
        body, "CompleteMultipartUpload", call, max_items=PARTS_MAX * _XML_ITEMS_PER_PART
    )
    listed_parts = [_read_listed_part(child) for child in root.findall("Part")]
    if not listed_parts:
        raise malformed_xml("List at least one part.")
    if any(part.number <= previous_part.number for previous_part, part in pairwise(listed_parts)):
        raise S3Error(400, "InvalidPartOrder", "The parts must be listed by ascending numbers.")
    return listed_parts


def _read_listed_part(part: ElementTree.Element) -> ListedPart:
    number = (child_text(part, "PartNumber") or "").strip()
    if _NUMBER.fullmatch(number) is None or not 1 <= int(number) <= PARTS_MAX:
        raise malformed_xml(f"Each part has a PartNumber from 1 to {PARTS_MAX}.")
    texts = {name: child_text(part, f"Checksum{name.upper()}") for name in CHECKSUM_SIZES}
    checksums = {name: value.strip() for name, value in texts.items() if value}
    return ListedPart(int(number), (child_text(part, "ETag") or "").strip().strip('"'), checksums)


def _verify_object(
    store: S3Store, call: S3Call, upload: PendingUpload, size: int, checksum: str
) -> None:
    """Raise `S3Error` if the request's headers contradict the object that the parts make."""
    require_customer_key(store, call, upload)
    _verify_checksum(call, upload, checksum)
    expected = call.header("x-amz-mp-object-size")
    if expected is not None and expected.strip() != str(size):
        raise invalid_request(
            f"The parts have {size} bytes, but x-amz-mp-object-size is {expected}."
        )


def _verify_checksum(call: S3Call, upload: PendingUpload, checksum: str) -> None:
    algorithm, checksum_type = upload.checksum_method
    requested_type = call.header("x-amz-checksum-type")
    if requested_type not in (None, checksum_type):
        raise invalid_request(
            f"The upload was created with checksum type {checksum_type}, not {requested_type}."
        )
    for name, value in claimed_checksums(call.fields).items():
        if name != algorithm:
            raise invalid_request(f"The upload has the checksum {algorithm}, not {name}.")
        if value.partition("-")[0] != checksum.partition("-")[0]:
            raise S3Error(400, "BadDigest", f"The {name.upper()} does not match the object.")


async def _completion_response(
    store: S3Store, call: S3Call, version: Version, version_id: str
) -> HttpResponse:
    bucket = await store.coordinator.find_bucket(call.bucket)
    elements = [
        text_elements(
            Location=call.request.source.origin + call.request.path.decode("latin-1"),
            Bucket=call.bucket,
            Key=call.key,
            ETag=f'"{version.etag}"',
        ),
        *checksum_elements(checksums_of(version)),
    ]
    headers = encryption_headers(call, version) + new_version_headers(version_id)
    headers += store.expiry.expiration_headers(bucket.properties, call.key, version)
    return xml_response("CompleteMultipartUploadResult", elements, headers)
