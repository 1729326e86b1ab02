"""The form routes that create, update, delete and read a file."""

from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from typing import Literal

import attrs
import msgspec

from dynamo.api.fields import Binary, BucketName, FileName
from dynamo.api.files import LinkedSibling
from dynamo.errors import FileExists, NoSuchBucket, NoSuchFile, ResultReplaced, TooManyVersions
from dynamo.http.errors import HttpResponse
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import FILE_DELETE, FILE_WRITE, READ_ONLY
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.actors import short_names
from dynamo.kernel.model.names import encode_key, encode_segment
from dynamo.kernel.model.record import Context
from dynamo.rest.contexts import context_token, decode_context_token
from dynamo.rest.forms.fields import (
    Fields,
    Success,
    describe_form,
    form_response,
    read_form,
    require_bucket_and_key,
)
from dynamo.rest.forms.upload import read_upload_form
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.rest.permissions import permissions_of
from dynamo.rest.siblings import siblings_with_urls

_OPTIONS = RequestOptions()
_WRITE_ERRORS = (NoSuchBucket, ResultReplaced, TooManyVersions)


class _FileForm(msgspec.Struct):
    name: FileName
    bucket: BucketName


class _DeleteForm(_FileForm):
    context: str = ""
    """The causal context from `/read/file/`. Writes that the read did not see are kept."""


class _CreateForm(_FileForm):
    file: Binary
    """The content, as a part with a file name. Send it last, so that it can be streamed."""


class _UpdateForm(_DeleteForm, kw_only=True):
    file: Binary
    """The content, as a part with a file name. Send it last, so that it can be streamed."""


class _WrittenJson(Success):
    """The file is stored."""

    vector_clocks: dict[str, dict[str, int]]
    """The file's vector clock on each replica that responded."""


class _FoundFileJson(Success):
    """The file exists."""

    url: str
    """The download path of the file, or of its newest sibling."""

    context: str
    """The causal context. Send it with an update or delete to replace only what you have read."""

    vector_clocks: dict[str, dict[str, int]]
    """The file's vector clock on each replica that responded."""

    siblings: list[LinkedSibling] | msgspec.UnsetType = msgspec.UNSET
    """All siblings, newest first, if there are several. `context` covers them all, so merge their
    contents before an update."""


_describe_upload = partial(
    describe_form, response=_WrittenJson, balancing="stream", unaudited=FILE_WRITE
)


@attrs.define(eq=False)
class FileFormRoutes:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/create/file/", methods=["POST"])
    @_describe_upload(_CreateForm, errors=(FileExists, *_WRITE_ERRORS))
    async def create_file(self, request: Request) -> HttpResponse:
        """Store a file that does not exist yet."""
        return await self._store_file(request, "absent")

    @app.route("/update/file/", methods=["POST"])
    @_describe_upload(_UpdateForm, errors=(*_WRITE_ERRORS, NoSuchFile))
    async def update_file(self, request: Request) -> HttpResponse:
        """Replace a file that exists."""
        return await self._store_file(request, "present")

    @app.route("/delete/file/", methods=["POST"])
    @describe_form(_DeleteForm, errors=(*_WRITE_ERRORS, NoSuchFile), unaudited=FILE_DELETE)
    async def delete_file(self, request: Request) -> HttpResponse:
        """Delete a file that exists."""
        fields = await read_form(request)
        bucket, key = require_bucket_and_key(fields)
        request.audit_note = AuditNote(target=f"{bucket}/{key}")
        await permissions_of(request).load_and_require("DeleteObject", bucket, key)
        request.foreground = True
        context = await self._read_context(fields, bucket, key)
        with request.record_deletion(bucket, key):
            write_result = await self.coordinator.delete(
                bucket,
                key,
                context=context,
                options=_OPTIONS,
                expect="present",
                condition=permissions_of(request).write_guard(bucket, key),
                attempt=read_idempotent_attempt(request),
                client_left=request.check_client_left,
                author=permissions_of(request).author(),
            )
        return form_response(Success("Success", host_of(write_result.coordinator)))

    @app.route("/read/file/", methods=["POST"])
    @describe_form(
        _FileForm,
        _FoundFileJson,
        headers={},
        errors=(NoSuchBucket, NoSuchFile),
        unaudited=READ_ONLY,
    )
    async def read_file(self, request: Request) -> HttpResponse:
        """Get the context, the vector clocks and the URL of a file, and list its siblings."""
        bucket, key = require_bucket_and_key(await read_form(request))
        request.audit_note = AuditNote(target=f"{bucket}/{key}")
        await permissions_of(request).load_and_require("read", bucket, key)
        request.foreground = True
        read_result = await self.coordinator.get(bucket, key, options=_OPTIONS)
        siblings = read_result.record.siblings()
        if not siblings:
            raise NoSuchFile(bucket, key)
        for version in siblings:
            permissions_of(request).require_version_readable(bucket, key, version)
        content = _FoundFileJson(
            status="Success",
            node=host_of(read_result.coordinator),
            url=f"/file/{encode_segment(bucket)}/{encode_key(key)}",
            context=context_token(self.coordinator, read_result),
            vector_clocks=_format_clocks(read_result.clocks),
        )
        if len(siblings) > 1:
            content.siblings = siblings_with_urls(bucket, key, siblings)
        return form_response(content)

    async def _store_file(
        self, request: Request, expect: Literal["absent", "present"]
    ) -> HttpResponse:
        """Store the file of a form. `expect` says if the file must be new or must exist."""
        is_new = expect == "absent"
        with ExitStack() as scope:
            fields, upload = await read_upload_form(request, self.coordinator, scope)
            bucket, key = require_bucket_and_key(fields)
            request.audit_note = AuditNote(target=f"{bucket}/{key}")
            await permissions_of(request).load_and_require("write", bucket, key)
            write_result = await self.coordinator.put(
                PutRequest(
                    bucket,
                    key,
                    upload,
                    context={} if is_new else await self._read_context(fields, bucket, key),
                    before_write=None
                    if is_new
                    else lambda received: self._read_context(fields, bucket, key),
                    options=_OPTIONS,
                    expect=expect,
                    condition=permissions_of(request).write_guard(bucket, key),
                    attempt=read_idempotent_attempt(request),
                    client_left=request.check_client_left,
                    author=permissions_of(request).author(),
                )
            )
        clocks = _format_clocks(write_result.clocks)
        return form_response(_WrittenJson("Success", host_of(write_result.coordinator), clocks))

    async def _read_context(self, fields: Fields, bucket: str, key: str) -> Context | None:
        token = fields.get("context", b"").decode("latin-1")
        return await decode_context_token(self.coordinator, token, bucket, key) if token else None


def _format_clocks(clocks: Mapping[str, Context]) -> dict[str, dict[str, int]]:
    """Return each replica's vector clock, with abbreviated actor names."""
    names = short_names({actor for clock in clocks.values() for actor in clock})
    return {
        replica: {names[actor]: count for actor, count in clock.items()}
        for replica, clock in clocks.items()
    }
