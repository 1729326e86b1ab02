"""CreateMultipartUpload."""

from typing import get_args

from dynamo.features.encryption.service import default_key
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksums import (
    DEFAULT_ALGORITHM,
    ChecksumType,
    is_valid_for_multipart,
    read_algorithm,
)
from dynamo.features.s3.encryption import encryption_headers, read_encryption_key
from dynamo.features.s3.errors import invalid_request
from dynamo.features.s3.multipart.pending import CHECKSUM_META, start_upload
from dynamo.features.s3.multipart.permissions import authorize_creation
from dynamo.features.s3.mutable_metadata import read_upload_attributes
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.redirects import redirect_meta
from dynamo.features.s3.storage_classes import (
    storage_class_meta,
)
from dynamo.features.s3.store import S3Store, headers_to_meta
from dynamo.features.s3.uploads import DEFAULT_TYPE
from dynamo.features.s3.xml import text_elements, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.http.request_body import BufferedBody
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload
from dynamo.rest.parameters import read_idempotent_attempt

operations = Operations()


@operations.route("POST /bucket/key?uploads", "PutObject", unaudited=FILE_WRITE)
async def create_upload(store: S3Store, call: S3Call) -> HttpResponse:
    """Start a multipart upload. A retry of the same request returns the same upload id."""
    meta = authorize_creation(call.access, call.known_bucket, call.key, call.fields)
    encryption_key = read_encryption_key(call)
    checksum_choice = _read_checksum_choice(call)
    bucket = call.known_bucket
    meta |= headers_to_meta(call.fields) | redirect_meta(call) | storage_class_meta(call)
    if checksum_choice is not None:
        meta[CHECKSUM_META] = " ".join(checksum_choice)
    attributes = Upload(
        body=BufferedBody(b""),
        content_type=call.header("content-type") or DEFAULT_TYPE,
        meta=meta,
        notes=read_upload_attributes(store, call, bucket),
        key=default_key(bucket) if encryption_key is None else encryption_key,
    )
    file = PutRequest(
        call.bucket,
        call.key,
        attributes,
        options=STRICT,
        attempt=read_idempotent_attempt(call.request),
        client_left=call.request.check_client_left,
    )
    initiated_ms = store.coordinator.wall_ms()
    upload = await start_upload(store.coordinator, file, store.new_id)
    headers = [*store.expiry.abort_headers(bucket.properties, call.key, initiated_ms)]
    if checksum_choice is not None:
        headers.append((b"X-Amz-Checksum-Algorithm", checksum_choice[0].upper().encode()))
        headers.append((b"X-Amz-Checksum-Type", checksum_choice[1].encode()))
    headers += encryption_headers(call, upload.version)
    elements = text_elements(Bucket=call.bucket, Key=call.key, UploadId=upload.id)
    return xml_response("InitiateMultipartUploadResult", [elements], headers)


def _read_checksum_choice(call: S3Call) -> tuple[str, ChecksumType] | None:
    """Return the checksum algorithm and type that the client requests, or None."""
    name = call.header("x-amz-checksum-algorithm")
    requested_type = call.header("x-amz-checksum-type")
    if name is None:
        if requested_type is not None:
            raise invalid_request("x-amz-checksum-type needs x-amz-checksum-algorithm as well.")
        return None
    algorithm = read_algorithm(name)
    if requested_type is None:
        requested_type = "FULL_OBJECT" if algorithm == DEFAULT_ALGORITHM else "COMPOSITE"
    for checksum_type in get_args(ChecksumType):
        if requested_type == checksum_type and is_valid_for_multipart(algorithm, checksum_type):
            return algorithm, checksum_type
    raise invalid_request(
        f"The checksum type {requested_type} cannot be used with the algorithm {algorithm}."
    )
