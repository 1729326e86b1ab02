"""The request and the response of the `/v1` routes that store a file."""

from dynamo.api.files import LimitedPutQuery, StoredFileJson
from dynamo.errors import PreconditionFailed, ResultReplaced, TooManyVersions
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload, WriteResult
from dynamo.kernel.model.formats.versions import public_version_id
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import Version
from dynamo.rest.conditional_requests import parse_write_precondition
from dynamo.rest.contexts import read_context
from dynamo.rest.object_response import NODE_HEADERS, node_headers
from dynamo.rest.parameters import ETAG_HEADER, read_idempotent_attempt, read_request_options
from dynamo.rest.permissions import permissions_of
from dynamo.rest.v1.kept_attributes import keep_attributes
from dynamo.rest.v1.link_parameters import apply_upload_limits, drop_unsigned_headers
from dynamo.rest.write_headers import SUPPORTED_ON_PUT, read_upload, reject_unsupported_headers

WRITE_ERRORS = (ResultReplaced, TooManyVersions, PreconditionFailed)


STORED_RESPONSE = ResponseSpec(headers={**ETAG_HEADER, **NODE_HEADERS})


async def read_put_request(
    request: Request,
    coordinator: Coordinator,
    raw_bucket: str,
    raw_key: str,
    query: LimitedPutQuery,
) -> PutRequest:
    """Parse the path, query and headers of a request whose body is a file."""
    bucket = decode_bucket(raw_bucket)
    key = decode_key(raw_key)
    options = read_request_options(query)
    drop_unsigned_headers(request, query)
    reject_unsupported_headers(request.head.fields, SUPPORTED_ON_PUT)
    upload = apply_upload_limits(read_upload(request, coordinator.bodies.in_thread), query)
    request.foreground = True
    if query.get("keep_attributes"):
        upload = await keep_attributes(request, coordinator, bucket, key, upload, options)
    return await make_put_request(request, coordinator, bucket, key, upload, options)


async def make_put_request(
    request: Request,
    coordinator: Coordinator,
    bucket: str,
    key: str,
    upload: Upload,
    options: RequestOptions,
) -> PutRequest:
    """Return a write of `upload` with the request's context, conditions and idempotency key."""
    return PutRequest(
        bucket,
        key,
        upload,
        context=await read_context(request, coordinator, bucket, key),
        options=options,
        condition=await parse_write_precondition(request, bucket, key),
        attempt=read_idempotent_attempt(request),
        client_left=request.check_client_left,
        author=permissions_of(request).author(),
    )


def describe_stored_file(
    coordinator: Coordinator, bucket: str, version: Version, version_id: str
) -> StoredFileJson:
    properties = coordinator.buckets.table.get(bucket).properties
    public_id = public_version_id(properties, version_id, version)
    return StoredFileJson(public_id, version.size, version.etag)


def put_response(coordinator: Coordinator, put: PutRequest, result: WriteResult) -> HttpResponse:
    return stored_file_response(describe_put(coordinator, put, result), result)


def describe_put(coordinator: Coordinator, put: PutRequest, result: WriteResult) -> StoredFileJson:
    assert result.version is not None, "a put makes a version"
    return describe_stored_file(coordinator, put.bucket_name, result.version, result.version_id)


def stored_file_response(file: StoredFileJson, result: WriteResult) -> HttpResponse:
    replica_headers = node_headers(result.coordinator, result.replicas)
    return json_response(file, 200, [(b"ETag", b'"%s"' % file.etag.encode()), *replica_headers])
