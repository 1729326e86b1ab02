"""Store, read and delete a file under `/v1`."""

from typing import Protocol

import attrs
import msgspec

from dynamo.api import files as api
from dynamo.api.fields import Binary, WriteQuery
from dynamo.errors import NoSuchFile, NoSuchVersion
from dynamo.http.errors import PROBLEM_JSON, HttpResponse, error_response
from dynamo.http.request import Request
from dynamo.http.route_description import (
    FILE_DELETE,
    FILE_WRITE,
    ParameterTypes,
    ResponseSpec,
    describe,
    documented,
)
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest
from dynamo.kernel.model.formats.versions import (
    has_versions,
    is_delete_marker,
    is_version_id,
    public_version_id,
)
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import EMPTY
from dynamo.rest.conditional_requests import parse_write_precondition
from dynamo.rest.contexts import context_token, read_context
from dynamo.rest.deletion import delete_file
from dynamo.rest.object_response import (
    NODE_HEADERS,
    OCTET_STREAM,
    READ_ERRORS,
    READ_HEADERS,
    READ_RESULT_HEADERS,
    download_response_specs,
    encode_header_value,
    node_headers,
    read_result_headers,
    serve_retrying_overwrites,
    serve_version,
)
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_request_options
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import serve, serve_raw
from dynamo.rest.siblings import (
    MULTIPART_MIXED,
    SIBLING_COUNT,
    find_sibling,
    is_multipart_preferred,
    list_siblings,
    newest_sibling_headers,
    serve_multipart,
    sibling_headers,
)
from dynamo.rest.v1.file_writes import STORED_RESPONSE, WRITE_ERRORS, put_response, read_put_request
from dynamo.rest.v1.link_parameters import (
    WRONG_TYPE,
    download_overrides,
    is_link,
    read_download_query,
)
from dynamo.rest.v1.listing import ListingApi
from dynamo.rest.write_headers import (
    CONTEXT_HEADERS,
    FILE_HEADERS,
    SUPPORTED_ON_DELETE,
    reject_unsupported_headers,
)

_VERSION: ParameterTypes = {"X-Dynamo-Version": documented(str, "The id of this version.")}


class StreamWriter(Protocol):
    async def write_stream(self, request: Request, put: PutRequest) -> HttpResponse:
        """Carry out a PUT, which begins a multipart upload if its body is too long."""


@attrs.define(eq=False)
class FilesApi:
    coordinator: Coordinator
    streams: StreamWriter | None = None

    app = ApiRoutes()

    @serve(app, api.put_object)
    @describe(
        "Files",
        needs="write",
        balancing="stream",
        headers={**CONTEXT_HEADERS, **IDEMPOTENCY_HEADER, **FILE_HEADERS},
        body={OCTET_STREAM: Binary},
        responses={200: STORED_RESPONSE},
        errors=(NoSuchFile, WRONG_TYPE, *WRITE_ERRORS),
        unaudited=FILE_WRITE,
    )
    async def put_object(
        self, request: Request, bucket: str, key: str, query: api.LimitedPutQuery
    ) -> HttpResponse:
        put = await read_put_request(request, self.coordinator, bucket, key, query)
        # Streams also have a route of their own, which older balancer files do not resend.
        if self.streams is not None and request.head.fields.get(b"prefer") == b"multipart":
            return await self.streams.write_stream(request, put)
        return put_response(self.coordinator, put, await self.coordinator.put(put))

    @serve(app, api.delete_object)
    @describe(
        "Files",
        needs="DeleteObject",
        balancing="repeat",
        headers={**CONTEXT_HEADERS, **IDEMPOTENCY_HEADER},
        responses={
            204: ResponseSpec(None, "The file was deleted, or did not exist.", NODE_HEADERS)
        },
        errors=(NoSuchFile, *WRITE_ERRORS),
        unaudited=FILE_DELETE,
    )
    async def delete_object(
        self, request: Request, bucket: str, key: str, query: WriteQuery
    ) -> HttpResponse:
        bucket_name = decode_bucket(bucket)
        object_key = decode_key(key)
        options = read_request_options(query)
        reject_unsupported_headers(request.head.fields, SUPPORTED_ON_DELETE)
        request.foreground = True
        context = await read_context(request, self.coordinator, bucket_name, object_key)
        with request.record_deletion(bucket_name, object_key):
            condition = await parse_write_precondition(request, bucket_name, object_key)
            write_result = await delete_file(
                request, self.coordinator, bucket_name, object_key, options, condition, context
            )
        return HttpResponse(
            204, list(node_headers(write_result.coordinator, write_result.replicas))
        )

    @serve_raw(app, api.get_object)
    @describe(
        "Files",
        needs="read",
        balancing="repeat",
        headers=READ_HEADERS,
        responses={
            **download_response_specs({**_VERSION, **READ_RESULT_HEADERS, **SIBLING_COUNT}),
            300: ResponseSpec(
                {MULTIPART_MIXED: Binary},
                "The contents of all siblings, newest first, for `Accept: multipart/mixed`.",
                {**READ_RESULT_HEADERS, **SIBLING_COUNT},
            ),
            409: ResponseSpec(
                {PROBLEM_JSON.decode(): api.SiblingsJson},
                "`siblings`: The file has several siblings. The body lists them, newest first.",
                {**READ_RESULT_HEADERS, **SIBLING_COUNT},
            ),
        },
        errors=(NoSuchFile, NoSuchVersion, *READ_ERRORS),
        error_headers={404: READ_RESULT_HEADERS},
        has_head=True,
    )
    async def get_object(self, request: Request, bucket: str, key: str) -> HttpResponse | None:
        if not key:
            # The path ended in `/objects/`.
            listing: HttpResponse = await ListingApi(self.coordinator).list_objects(
                request, bucket=bucket
            )
            return listing
        bucket_name = decode_bucket(bucket)
        object_key = decode_key(key)
        params = read_download_query(request)
        request.foreground = True
        return await serve_retrying_overwrites(
            lambda: self._serve_file(request, bucket_name, object_key, params)
        )

    async def _serve_file(
        self, request: Request, bucket: str, key: str, params: api.GetQuery
    ) -> HttpResponse | None:
        version_id = params.get("version")
        if version_id is not None and is_version_id(version_id):
            return await self._serve_object_version(request, bucket, key, params)
        options = msgspec.structs.replace(read_request_options(params), brief=True)
        read_result = await self.coordinator.get(bucket, key, options=options)
        headers = read_result_headers(self.coordinator, read_result)
        siblings = read_result.record.siblings()
        if not siblings:
            # A deleted file still has a context, which the client can send with its next write.
            not_found = error_response(NoSuchFile(bucket, key), request.path)
            return msgspec.structs.replace(not_found, headers=[*not_found.headers, *headers])
        if len(siblings) > 1:
            headers += sibling_headers(len(siblings))
        if version_id is not None:
            version = find_sibling(siblings, version_id)
        elif len(siblings) == 1:
            version = siblings[0]
        elif is_multipart_preferred(request):
            await serve_multipart(request, self.coordinator, read_result, headers)
            return None
        elif is_link(request, params):
            version = siblings[0]
            headers = newest_sibling_headers(self.coordinator, read_result)
        else:
            for sibling in siblings:
                permissions_of(request).require_version_readable(bucket, key, sibling)
            context = context_token(self.coordinator, read_result)
            body = msgspec.json.encode(api.SiblingsJson(list_siblings(siblings), context))
            return HttpResponse(409, [(b"Content-Type", PROBLEM_JSON), *headers], body)
        permissions_of(request).require_version_readable(bucket, key, version)
        version_id = version_id or public_version_id(
            read_result.bucket.properties, read_result.version_id, version
        )
        headers.append((b"X-Dynamo-Version", encode_header_value(version_id)))
        content_type = version.content_type or OCTET_STREAM
        overrides = download_overrides(version, params)
        return await serve_version(
            request, self.coordinator, read_result, version, content_type, headers, overrides
        )

    async def _serve_object_version(
        self, request: Request, bucket: str, key: str, params: api.GetQuery
    ) -> HttpResponse | None:
        """Serve a specific object version from a versioned bucket."""
        version_id = params["version"]
        options = msgspec.structs.replace(read_request_options(params), brief=True)
        read_result = await self.coordinator.get(
            bucket, key, options=options, version_id=version_id
        )
        version = next(iter(read_result.record.siblings()), None)
        if version is None or is_delete_marker(version):
            raise NoSuchVersion(
                f"The version {version_id!r} does not exist, or is a delete marker."
            )
        permissions_of(request).require_version_readable(bucket, key, version)
        # Each version has a record of its own, whose context must not reach another one.
        # Without versioning, `null` is the file itself.
        record = read_result.record
        if has_versions(read_result.bucket.properties) or len(record.siblings()) > 1:
            record = EMPTY
        headers = read_result_headers(
            self.coordinator, msgspec.structs.replace(read_result, record=record)
        )
        headers.append((b"X-Dynamo-Version", encode_header_value(version_id)))
        content_type = version.content_type or OCTET_STREAM
        overrides = download_overrides(version, params)
        return await serve_version(
            request, self.coordinator, read_result, version, content_type, headers, overrides
        )
