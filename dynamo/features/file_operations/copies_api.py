"""The `/v1` routes that copy and move a file within the store."""

import attrs
from msgspec import UNSET
from msgspec.structs import asdict, replace

from dynamo.api import copies as api
from dynamo.api.fields import Keepalive
from dynamo.errors import FileExists, NoSuchFile, NoSuchVersion
from dynamo.features.encryption.service import Encryption
from dynamo.features.file_operations.copies import FileCopier
from dynamo.features.file_operations.moves import Move, TargetChanged
from dynamo.features.file_operations.permissions import prepare_write_check
from dynamo.features.file_operations.slow_responses import SLOW_RESPONSE, respond_patiently
from dynamo.features.versioning.version_changes import ConcurrentVersions
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import FILE_DELETE, FILE_WRITE, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import Upload
from dynamo.kernel.model.formats.metadata import HTTP_HEADER_PREFIX
from dynamo.kernel.model.names import check_bucket, check_key, decode_bucket, decode_key
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_request_options
from dynamo.rest.queries import read_query
from dynamo.rest.serving import serve_raw
from dynamo.rest.v1.file_writes import (
    STORED_RESPONSE,
    WRITE_ERRORS,
    describe_put,
    describe_stored_file,
    make_put_request,
    stored_file_response,
)
from dynamo.rest.write_headers import CONTEXT_HEADERS, SUPPORTED_ON_DELETE
from dynamo.text.cache_control import is_stored_cache_control

_BODY_BYTES_MAX = 16 * 1024
_ERRORS = (NoSuchFile, FileExists, ConcurrentVersions, *WRITE_ERRORS)


@attrs.define(eq=False, repr=False)
class CopiesApi:
    coordinator: Coordinator
    encryption: Encryption

    app = ApiRoutes()

    @serve_raw(app, api.copy_file)
    @describe(
        "Files",
        needs="handler",
        balancing="keepalive",
        headers={**CONTEXT_HEADERS, **IDEMPOTENCY_HEADER},
        needs_signed_body=True,
        responses={200: attrs.evolve(STORED_RESPONSE, body=api.CopiedFile), 202: SLOW_RESPONSE},
        errors=(*_ERRORS, NoSuchVersion),
        unaudited=FILE_WRITE,
    )
    async def copy_file(self, request: Request, bucket: str, key: str) -> HttpResponse | None:
        copier = await self._make_copier(request, bucket, key)
        query = read_query(request, api.CopyQuery)
        options = read_request_options(query)
        body = await read_json(
            request, api.CopySourceJson, _BODY_BYTES_MAX, headers=SUPPORTED_ON_DELETE
        )
        source = await copier.find_source(
            check_bucket(body.bucket),
            check_key(body.key),
            body.version or "",
            replace(options, n=None, w=None),
            copies_tags=body.tags is True,
        )

        async def copy() -> HttpResponse:
            if (body.bucket, body.key) == (copier.bucket, copier.key):
                upload = await copier.describe_self_copy(source, keeps_tags=bool(body.tags))
            else:
                upload = await copier.describe_copy(source, copies_tags=body.tags is True)
            upload = _with_headers(upload, body)
            put = await make_put_request(
                request, self.coordinator, copier.bucket, copier.key, upload, options
            )
            if not body.overwrite:
                # Where siblings are kept, a concurrent write becomes one.
                put = replace(put, expect="absent", context=put.context or {})
            result = await self.coordinator.put(put)
            file = describe_put(self.coordinator, put, result)
            warnings = copier.warnings or UNSET
            return stored_file_response(api.CopiedFile(**asdict(file), warnings=warnings), result)

        return await respond_patiently(request, query, copy)

    @serve_raw(app, api.move_file)
    @describe(
        "Files",
        needs="handler",
        balancing="keepalive",
        headers=IDEMPOTENCY_HEADER,
        needs_signed_body=True,
        responses={202: SLOW_RESPONSE},
        errors=(*_ERRORS, TargetChanged),
        unaudited=FILE_DELETE,
    )
    async def move_file(self, request: Request, bucket: str, key: str) -> HttpResponse | None:
        copier = await self._make_copier(request, bucket, key)
        query = read_query(request, Keepalive)
        body = await read_json(request, api.MoveSource, _BODY_BYTES_MAX)
        source_name = check_bucket(body.bucket), check_key(body.key)
        move = Move(self.coordinator, request, copier, *source_name, body.overwrite, body.resume)

        async def run_move() -> HttpResponse:
            result = await move.run()
            file = describe_stored_file(
                self.coordinator, copier.bucket, result.version, result.version_id
            )
            return json_response(
                api.MovedFile(
                    **asdict(file),
                    source_deleted=result.is_source_deleted,
                    warnings=copier.warnings or UNSET,
                )
            )

        return await respond_patiently(request, query, run_move)

    async def _make_copier(self, request: Request, bucket: str, key: str) -> FileCopier:
        """Refuse a client that may not write the target, whatever the source is."""
        target = decode_bucket(bucket), decode_key(key)
        access = await prepare_write_check(request, *target)
        access.require("write", *target, scope="unread")
        return FileCopier(self.coordinator, self.encryption, request, *target)


def _with_headers(upload: Upload, body: api.CopySourceJson) -> Upload:
    # The pattern of these fields lets a final line break pass.
    if body.content_type:
        upload = replace(upload, content_type=body.content_type.strip())
    if body.cache_control and is_stored_cache_control(body.cache_control.strip()):
        header = {HTTP_HEADER_PREFIX + "cache-control": body.cache_control.strip()}
        upload = replace(upload, meta={**upload.meta, **header})
    return upload
