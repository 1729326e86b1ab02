"""The `/v1` routes that copy and move a file within the store."""

from typing import Annotated, Literal

import attrs
import msgspec
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import asdict, replace

from dynamo.errors import FileExists, NoSuchFile, NoSuchVersion
from dynamo.features.encryption.service import Encryption
from dynamo.features.file_operations.copies import FileCopier
from dynamo.features.file_operations.moves import Move, TargetChanged
from dynamo.features.file_operations.permissions import prepare_write_check
from dynamo.features.file_operations.slow_responses import (
    KEEPALIVE,
    SLOW_RESPONSE,
    respond_patiently,
)
from dynamo.features.versioning.version_changes import ConcurrentVersions
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import FILE_DELETE, FILE_WRITE, ParameterTypes, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import Upload
from dynamo.kernel.model.formats.metadata import HTTP_HEADER_PREFIX
from dynamo.kernel.model.names import check_bucket, check_key, decode_bucket, decode_key
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import (
    CONTENT_TYPE_CHARS_MAX,
    IDEMPOTENCY_HEADER,
    WRITE_OPTIONS,
    read_query,
    read_request_options,
)
from dynamo.rest.v1.file_writes import (
    STORED_RESPONSE,
    WRITE_ERRORS,
    StoredFileJson,
    describe_put,
    describe_stored_file,
    make_put_request,
    stored_file_response,
)
from dynamo.rest.write_headers import CONTEXT_HEADERS, SUPPORTED_ON_DELETE
from dynamo.text.cache_control import is_stored_cache_control

_BODY_BYTES_MAX = 16 * 1024
_COPY_QUERY: ParameterTypes = {**WRITE_OPTIONS, **KEEPALIVE}
_ERRORS = (NoSuchFile, FileExists, ConcurrentVersions, *WRITE_ERRORS)
_HeaderValue = Annotated[str, Meta(max_length=CONTENT_TYPE_CHARS_MAX, pattern="^[ -~]+$")]


class _Source(msgspec.Struct, forbid_unknown_fields=True):
    bucket: str
    key: str
    overwrite: bool = True
    """False refuses a target that exists. For a copy, this check is not atomic."""


class _MoveSource(_Source):
    """The file to move."""

    resume: bool = False
    """Do not refuse a target that an unfinished move has copied from this version."""


class _CopySource(_Source):
    """The file to copy."""

    version: Annotated[str, Meta(min_length=1)] | None = None
    """The id of a version or of a sibling. The default is the current version."""

    tags: bool | Literal["keep"] = True
    """False leaves the tags out, and needs no permission for them. `keep` needs none either, and
    leaves them out unless the file is copied onto itself."""

    content_type: _HeaderValue | None = None
    """The type of the copy. The default is that of the source."""

    cache_control: _HeaderValue | None = None
    """The `Cache-Control` of the copy. The default is that of the source."""


class _CopiedFile(StoredFileJson, kw_only=True):
    """The ID, size and ETag of the target."""

    warnings: list[str] | UnsetType = UNSET
    """What a move, or a copy of a file onto itself, has not kept."""


class _MovedFile(_CopiedFile):
    """The ID, size and ETag of the target."""

    source_deleted: bool
    """False if the source stays, because it was written during the move."""


@attrs.define(eq=False, repr=False)
class CopiesApi:
    coordinator: Coordinator
    encryption: Encryption

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/copy/<rest:key>", methods=["POST"])
    @describe(
        "Files",
        needs="handler",
        balancing="keepalive",
        query=_COPY_QUERY,
        headers={**CONTEXT_HEADERS, **IDEMPOTENCY_HEADER},
        body=_CopySource,
        needs_signed_body=True,
        responses={200: attrs.evolve(STORED_RESPONSE, body=_CopiedFile), 202: SLOW_RESPONSE},
        errors=(*_ERRORS, NoSuchVersion),
        unaudited=FILE_WRITE,
    )
    async def copy_file(self, request: Request, bucket: str, key: str) -> HttpResponse | None:
        """Copy a file to this name, with its type, metadata and tags.

        The context and the conditions apply to the target. A copy onto itself also keeps the
        encryption, the ACL and the locks.
        """
        copier = await self._make_copier(request, bucket, key)
        query = read_query(request, _COPY_QUERY)
        options = read_request_options(query)
        body = await read_json(
            request, _CopySource, _BODY_BYTES_MAX, query=query, headers=SUPPORTED_ON_DELETE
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
            return stored_file_response(_CopiedFile(**asdict(file), warnings=warnings), result)

        return await respond_patiently(request, query, copy)

    @app.route("/v1/buckets/<bucket>/move/<rest:key>", methods=["POST"])
    @describe(
        "Files",
        needs="handler",
        balancing="keepalive",
        query=KEEPALIVE,
        headers=IDEMPOTENCY_HEADER,
        body=_MoveSource,
        needs_signed_body=True,
        responses={200: _MovedFile, 202: SLOW_RESPONSE},
        errors=(*_ERRORS, TargetChanged),
        unaudited=FILE_DELETE,
    )
    async def move_file(self, request: Request, bucket: str, key: str) -> HttpResponse | None:
        """Copy a file to this name, then delete the version that was copied.

        This is not atomic. After a failure both files may exist, and a repeat finishes the move.
        """
        copier = await self._make_copier(request, bucket, key)
        query = read_query(request, KEEPALIVE)
        body = await read_json(request, _MoveSource, _BODY_BYTES_MAX, query=query)
        source_name = check_bucket(body.bucket), check_key(body.key)
        move = Move(self.coordinator, request, copier, *source_name, body.overwrite, body.resume)

        async def run_move() -> HttpResponse:
            result = await move.run()
            file = describe_stored_file(
                self.coordinator, copier.bucket, result.version, result.version_id
            )
            return json_response(
                _MovedFile(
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


def _with_headers(upload: Upload, body: _CopySource) -> Upload:
    # The pattern of these fields lets a final line break pass.
    if body.content_type:
        upload = replace(upload, content_type=body.content_type.strip())
    if body.cache_control and is_stored_cache_control(body.cache_control.strip()):
        header = {HTTP_HEADER_PREFIX + "cache-control": body.cache_control.strip()}
        upload = replace(upload, meta={**upload.meta, **header})
    return upload
