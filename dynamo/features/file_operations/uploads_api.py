"""The `/v1` routes for multipart uploads. They are the same uploads as those of S3."""

from collections.abc import Mapping
from functools import partial
from typing import cast

import attrs
from msgspec.structs import replace

from dynamo.api import uploads as api
from dynamo.api.fields import Binary, PartOptions
from dynamo.api.files import KeepAttributes, LimitedPutQuery, PutQuery
from dynamo.api.limits import PARTS_MAX
from dynamo.errors import BadRequest, NoSuchFile, ResultReplaced
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.encryption.service import Encryption
from dynamo.features.file_operations.permissions import prepare_write_check
from dynamo.features.file_operations.slow_responses import SLOW_RESPONSE, respond_patiently
from dynamo.features.file_operations.streams import StreamContinues, make_id_suffix, store_stream
from dynamo.features.s3.access.arguments import parse_arguments
from dynamo.features.s3.digests import ChecksummedBody, DeclaredDigests
from dynamo.features.s3.multipart.assembly import (
    PART_BYTES_MIN,
    Completion,
    ListedPart,
    abort_upload,
)
from dynamo.features.s3.multipart.errors import InvalidPart, NoSuchUpload, PartTooSmall
from dynamo.features.s3.multipart.part_writer import PartWriter
from dynamo.features.s3.multipart.pending import (
    PendingUpload,
    find_upload,
    iter_uploads,
    start_upload,
)
from dynamo.features.s3.multipart.permissions import authorize_continuation, authorize_creation
from dynamo.features.s3.multipart.stored_parts import UploadName, find_parts, part_number
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import FILE_WRITE, ResponseSpec, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.bodies.uploads import BODY_BYTES_MAX, CHUNK_BYTES, FILE_BYTES_MAX
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, RequestOptions, Upload
from dynamo.kernel.model.formats.upload_names import parse_marker_key
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.rest.conditional_requests import parse_write_precondition
from dynamo.rest.contexts import read_context
from dynamo.rest.digests import read_digest_claims
from dynamo.rest.json_body import read_json
from dynamo.rest.object_response import OCTET_STREAM
from dynamo.rest.parameters import (
    ETAG_HEADER,
    IDEMPOTENCY_HEADER,
    read_idempotent_attempt,
    read_page_limit,
    read_request_options,
)
from dynamo.rest.queries import read_query
from dynamo.rest.serving import serve, serve_raw
from dynamo.rest.v1.file_writes import (
    STORED_RESPONSE,
    WRITE_ERRORS,
    describe_stored_file,
    put_response,
    read_put_request,
)
from dynamo.rest.v1.kept_attributes import keep_attributes
from dynamo.rest.write_headers import (
    CONTEXT_HEADERS,
    DIGEST_HEADER_TYPES,
    DIGEST_HEADERS,
    FILE_HEADERS,
    STORED_HEADER_TYPES,
    SUPPORTED_ON_DELETE,
    SUPPORTED_ON_PART,
    read_upload,
    reject_unsupported_headers,
)
from dynamo.text.timestamps import timestamp

_PART_LIST_BYTES_MAX = 2 * 1024 * 1024


@attrs.define(eq=False, repr=False)
class UploadsApi:
    coordinator: Coordinator
    encryption: Encryption

    app = ApiRoutes()

    @serve(app, api.get_limits)
    @describe("Files", needs="identity", balancing="repeat")
    async def get_limits(self, request: Request) -> api.UploadLimitsJson:
        self.coordinator.replicas.require_joined()
        bodies = self.coordinator.bodies
        request_bytes = bodies.max_bytes
        file_bytes = request_bytes
        if request_bytes >= PART_BYTES_MIN:
            has_large_chunks = bodies.choose_chunk_bytes(request_bytes) > bodies.chunk_bytes
            # The list of parts takes one chunk.
            chunked_bytes = FILE_BYTES_MAX if has_large_chunks else BODY_BYTES_MAX - CHUNK_BYTES
            file_bytes = max(request_bytes, min(PARTS_MAX * request_bytes, chunked_bytes))
        return api.UploadLimitsJson(
            request_bytes,
            file_bytes,
            PART_BYTES_MIN,
            PARTS_MAX,
            multipart=True,
            continues_puts=True,
        )

    @serve(app, api.create_upload)
    @describe(
        "Files",
        needs="handler",
        balancing="repeat",
        headers={**IDEMPOTENCY_HEADER, **STORED_HEADER_TYPES},
        unaudited=FILE_WRITE,
    )
    async def create_upload(
        self, request: Request, bucket: str, key: str, query: KeepAttributes
    ) -> api.NewUpload:
        coordinator = self.coordinator
        bucket_name = decode_bucket(bucket)
        object_key = decode_key(key)
        access = await prepare_write_check(request, bucket_name, object_key)
        authorize_creation(access, coordinator.buckets.table.get(bucket_name), object_key, {})
        reject_unsupported_headers(request.head.fields, SUPPORTED_ON_PART - DIGEST_HEADERS)
        attributes = read_upload(request, coordinator.bodies.in_thread)
        if await attributes.body.read(1):
            raise BadRequest("bad_body", "Start the upload without a body, then send its parts.")
        if query.get("keep_attributes"):
            attributes = await keep_attributes(
                request, coordinator, bucket_name, object_key, attributes, RequestOptions()
            )
        file = PutRequest(
            bucket_name,
            object_key,
            attributes,
            options=STRICT,
            # One client must not resume the upload of another.
            attempt=read_idempotent_attempt(request, f"upload {access.key_id} ".encode()),
            client_left=request.check_client_left,
        )
        upload = await start_upload(coordinator, file, partial(make_id_suffix, coordinator))
        return api.NewUpload(upload.id)

    @serve(app, api.put_stream)
    @describe(
        "Files",
        needs="write",
        balancing="stream",
        headers={**CONTEXT_HEADERS, **IDEMPOTENCY_HEADER, **FILE_HEADERS},
        body={OCTET_STREAM: Binary},
        responses={200: STORED_RESPONSE, 202: api.ContinuedStream},
        errors=(NoSuchFile, NoSuchUpload, *WRITE_ERRORS),
        unaudited=FILE_WRITE,
    )
    async def put_stream(
        self, request: Request, bucket: str, key: str, query: PutQuery
    ) -> HttpResponse:
        put = await read_put_request(
            request, self.coordinator, bucket, key, cast(LimitedPutQuery, query)
        )
        return await self.write_stream(request, put)

    async def write_stream(self, request: Request, put: PutRequest) -> HttpResponse:
        """Implement `dynamo.rest.v1.files.StreamWriter`."""
        try:
            result = await store_stream(self.coordinator, self.encryption, request, put)
        except StreamContinues as stream:
            part = api.StoredPart(1, stream.part.size, stream.part.etag)
            return json_response(api.ContinuedStream(stream.upload_id, part), 202)
        return put_response(self.coordinator, put, result)

    @serve(app, api.list_uploads)
    @describe("Files", needs="ListBucketMultipartUploads", balancing="repeat")
    async def list_uploads(
        self, request: Request, bucket: str, query: api.UploadsQuery
    ) -> api.UploadPage:
        limit = read_page_limit(query)
        start_after = query.get("start_after", "")
        last_id, _, last_key = start_after.partition("/")
        if start_after and not (last_id and last_key):
            raise BadRequest("bad_parameter", "start_after must be the `next` of a page.")
        page = api.UploadPage([], None)
        async for key, marker in iter_uploads(
            self.coordinator, decode_bucket(bucket), query.get("prefix", ""), "", last_key, last_id
        ):
            assert marker is not None, "only a delimiter makes common prefixes"
            if len(page.uploads) == limit:
                page.next = f"{page.uploads[-1].upload}/{page.uploads[-1].key}"
                break
            _, upload_id = parse_marker_key(marker.key)
            page.uploads.append(api.UnfinishedUpload(key, upload_id, timestamp(marker.modified_ms)))
        return page

    @serve(app, api.put_part)
    @describe(
        "Files",
        needs="handler",
        balancing="stream",
        headers={**IDEMPOTENCY_HEADER, **DIGEST_HEADER_TYPES},
        body={OCTET_STREAM: Binary},
        errors=(NoSuchUpload, ResultReplaced),
        unaudited=FILE_WRITE,
    )
    async def put_part(
        self, request: Request, bucket: str, key: str, query: api.PartQuery
    ) -> api.StoredPart:
        name = await self._authorize(request, bucket, key, query, makes_object=False)
        if (number := query.get("part")) is None:
            raise BadRequest("bad_parameter", f"part must be a whole number from 1 to {PARTS_MAX}.")
        options = _read_options(query)
        reject_unsupported_headers(request.head.fields, DIGEST_HEADERS)
        digests = DeclaredDigests(read_digest_claims(request.head.fields))
        upload = await find_upload(self.coordinator, name)
        in_thread = self.coordinator.bodies.in_thread
        body = ChecksummedBody(request.body, digests, upload.algorithm, in_thread)
        writer = PartWriter(self.coordinator, self.encryption, request, upload, options)
        part = await writer.store(number, Upload(body=body, describe=partial(body.describe, None)))
        return api.StoredPart(number, part.size, part.etag)

    @serve(app, api.list_parts)
    @describe("Files", needs="ListMultipartUploadParts", balancing="repeat", errors=(NoSuchUpload,))
    async def list_parts(
        self, request: Request, bucket: str, key: str, query: api.UploadId
    ) -> api.StoredParts:
        name = _read_upload_name(bucket, key, query)
        await find_upload(self.coordinator, name)
        entries = await find_parts(self.coordinator, name)
        parts = [api.StoredPart(part_number(entry), entry.size, entry.etag) for entry in entries]
        return api.StoredParts(parts)

    @serve_raw(app, api.complete_upload)
    @describe(
        "Files",
        needs="handler",
        balancing="keepalive",
        headers={**CONTEXT_HEADERS, **IDEMPOTENCY_HEADER},
        responses={200: ResponseSpec(headers=ETAG_HEADER), 202: SLOW_RESPONSE},
        errors=(NoSuchUpload, InvalidPart, PartTooSmall, NoSuchFile, *WRITE_ERRORS),
        unaudited=FILE_WRITE,
    )
    async def complete_upload(self, request: Request, bucket: str, key: str) -> HttpResponse | None:
        query = read_query(request, api.CompletionQuery)
        name = await self._authorize(request, bucket, key, query, makes_object=True)
        choice = await read_json(
            request, api.ChosenParts, _PART_LIST_BYTES_MAX, headers=SUPPORTED_ON_DELETE
        )
        completion = Completion(
            coordinator=self.coordinator,
            request=request,
            name=name,
            listed_parts=_read_listed_parts(choice),
            verify=partial(_verify_size, choice.size),
            condition=await parse_write_precondition(request, name.bucket, name.key),
            context=await read_context(request, self.coordinator, name.bucket, name.key),
            options=_read_options(query),
            reports_replaced=True,
        )

        async def complete() -> HttpResponse:
            file = describe_stored_file(self.coordinator, name.bucket, *await completion.run())
            return json_response(file, 200, [(b"ETag", b'"%s"' % file.etag.encode())])

        return await respond_patiently(request, query, complete)

    @serve(app, api.delete_upload)
    @describe(
        "Files",
        needs="AbortMultipartUpload",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        errors=(NoSuchUpload,),
        unaudited=FILE_WRITE,
    )
    async def delete_upload(
        self, request: Request, bucket: str, key: str, query: api.UploadId
    ) -> None:
        name = _read_upload_name(bucket, key, query)
        reject_unsupported_headers(request.head.fields)
        attempt = read_idempotent_attempt(request)
        if attempt is not None:
            # Only a receipt tells a retry from a request with a wrong id.
            attempt = replace(attempt, accepts_replaced=True)
        await abort_upload(self.coordinator, name, attempt)

    async def _authorize(
        self, request: Request, bucket: str, key: str, query: api.UploadId, *, makes_object: bool
    ) -> UploadName:
        """Return the upload that a request names, if the client may continue it."""
        name = UploadName(decode_bucket(bucket), decode_key(key), query.get("upload", ""))
        access = await prepare_write_check(request, name.bucket, name.key)
        conditions = access.arguments

        def read_arguments(inherited_headers: Mapping[bytes, bytes]) -> Arguments:
            return replace(
                parse_arguments(inherited_headers),
                if_match=conditions.if_match,
                if_none_match=conditions.if_none_match,
            )

        await authorize_continuation(
            self.coordinator, request, name, read_arguments, makes_object=makes_object
        )
        return _read_upload_name(bucket, key, query)


def _read_upload_name(bucket: str, key: str, query: api.UploadId) -> UploadName:
    if not query.get("upload"):
        raise BadRequest("bad_parameter", "Add ?upload= with the id of a multipart upload.")
    return UploadName(decode_bucket(bucket), decode_key(key), query["upload"])


def _read_options(query: PartOptions) -> RequestOptions:
    return replace(read_request_options(query), quorum="strict")


def _read_listed_parts(choice: api.ChosenParts) -> list[ListedPart]:
    """Refuse a gap, which is a failed part if the client sends the listing of its parts back."""
    if not 0 < len(choice.parts) <= PARTS_MAX:
        raise InvalidPart(f"List 1 to {PARTS_MAX} parts.")
    for number, part in enumerate(choice.parts, 1):
        if part.number != number:
            raise InvalidPart(
                f"Part {part.number} is listed in place of part {number}. Upload all parts, and "
                "list them in order."
            )
    return [ListedPart(part.number, part.etag.strip('"'), {}) for part in choice.parts]


def _verify_size(expected: int | None, upload: PendingUpload, size: int, checksum: str) -> None:
    if expected not in (None, size):
        raise InvalidPart(f"The parts have {size} bytes, not {expected}. No file was stored.")
