"""Store, read and delete a file under `/v1`."""

from __future__ import annotations

from collections.abc import Mapping

import attrs
import msgspec

from dynamo.errors import NoSuchFile, NoSuchVersion, PreconditionFailed, Replaced, TooManyVersions
from dynamo.http.errors import Answer, answer_error, json_answer
from dynamo.http.request import Request
from dynamo.http.route_description import Named, Returned, about, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.formats.versions import is_delete_marker, is_id
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import Context, Version
from dynamo.rest.conditional_requests import read_condition
from dynamo.rest.contexts import context_token, read_context
from dynamo.rest.object_response import (
    FOUND,
    NODES,
    READ_ERRORS,
    READ_HEADERS,
    UNTYPED,
    Binary,
    describe_content,
    found_headers,
    header_value,
    node_headers,
    serve_despite_replacement,
    serve_version,
)
from dynamo.rest.parameters import (
    READ_OPTIONS,
    RETRY,
    VERSION_TAG,
    WRITE_OPTIONS,
    read_attempt,
    read_options,
    read_query,
)
from dynamo.rest.permissions import permissions_of
from dynamo.rest.siblings import (
    MIXED,
    SIBLING_COUNT,
    SiblingJson,
    is_multipart_preferred,
    list_siblings,
    serve_multipart,
    sibling_headers,
)
from dynamo.rest.v1.kept_attributes import PUT_PARAMETERS, keep_attributes
from dynamo.rest.v1.listing import ListingApi
from dynamo.rest.write_headers import (
    CONTEXT,
    CONTEXT_HEADERS,
    FILE_HEADERS,
    PUT,
    read_upload,
    reject_unsupported_headers,
)

_GET_PARAMETERS: Named = {
    "version": about(str, "The ID of a sibling or of an object version."),
    **READ_OPTIONS,
}
_WRITE_ERRORS = (Replaced, TooManyVersions, PreconditionFailed)
_VERSION: Named = {"X-Dynamo-Version": about(str, "The id of this version.")}


class _StoredFile(msgspec.Struct):
    """The ID, size and ETag of the stored file."""

    id: str
    size: int
    etag: str


class _Siblings(msgspec.Struct):
    """The siblings of a file, newest first."""

    versions: list[SiblingJson]
    context: str
    """The causal context. A write that sends it as `X-Dynamo-Context` replaces all siblings."""


@attrs.define(eq=False)
class FilesApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["PUT"])
    @describe(
        "Files",
        needs="write",
        query=PUT_PARAMETERS,
        headers={**CONTEXT_HEADERS, **RETRY, **FILE_HEADERS},
        body={UNTYPED: Binary},
        answers={200: Returned(_StoredFile, headers={**VERSION_TAG, **NODES})},
        errors=(NoSuchFile, *_WRITE_ERRORS),
    )
    async def put_object(self, request: Request, bucket: str, key: str) -> Answer:
        """Store a file.

        Without a context or a precondition, the write replaces all siblings known to the
        coordinator. Content-Type and any `X-Dynamo-Meta-NAME` headers are stored with the file.
        """
        bucket_name = decode_bucket(bucket)
        object_key = decode_key(key)
        query = read_query(request, PUT_PARAMETERS)
        options = read_options(query)
        reject_unsupported_headers(request.head.fields, PUT)
        upload = read_upload(request, self.coordinator.bodies.in_thread)
        request.foreground = True
        if "keep_attributes" in query:
            upload = await keep_attributes(
                request, self.coordinator, bucket_name, object_key, upload, query
            )
        context = await self._context(request, bucket_name, object_key)
        write_result = await self.coordinator.put(
            bucket_name,
            object_key,
            upload,
            context=context,
            options=options,
            condition=await read_condition(request, bucket_name, object_key),
            attempt=read_attempt(request),
            client_left=request.has_client_left,
            author=permissions_of(request).author(),
        )
        version = write_result.version
        replica_headers = node_headers(write_result.coordinator, write_result.replicas)
        assert version is not None, "a put makes a version"
        headers = [(b"ETag", b'"%s"' % version.etag.encode()), *replica_headers]
        return json_answer(_StoredFile(version.id, version.size, version.etag), 200, headers)

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["DELETE"])
    @describe(
        "Files",
        needs="DeleteObject",
        query=WRITE_OPTIONS,
        headers={**CONTEXT_HEADERS, **RETRY},
        answers={204: Returned(None, "The file was deleted, or did not exist.", NODES)},
        errors=(NoSuchFile, *_WRITE_ERRORS),
    )
    async def delete_object(self, request: Request, bucket: str, key: str) -> Answer:
        """Delete a file."""
        bucket_name = decode_bucket(bucket)
        object_key = decode_key(key)
        options = read_options(read_query(request, WRITE_OPTIONS))
        reject_unsupported_headers(request.head.fields, CONTEXT)
        request.foreground = True
        context = await self._context(request, bucket_name, object_key)
        with request.deleting(bucket_name, object_key):
            write_result = await self.coordinator.delete(
                bucket_name,
                object_key,
                context=context,
                options=options,
                condition=await read_condition(request, bucket_name, object_key),
                attempt=read_attempt(request),
                client_left=request.has_client_left,
                author=permissions_of(request).author(),
            )
        return Answer(204, list(node_headers(write_result.coordinator, write_result.replicas)))

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["GET"])
    @describe(
        "Files",
        needs="read",
        query=_GET_PARAMETERS,
        headers=READ_HEADERS,
        answers={
            **describe_content({**_VERSION, **FOUND, **SIBLING_COUNT}),
            300: Returned(
                {"application/json": _Siblings, MIXED: Binary},
                "The siblings, newest first. With `Accept: multipart/mixed`, their contents.",
                {**FOUND, **SIBLING_COUNT},
            ),
        },
        errors=(NoSuchFile, NoSuchVersion, *READ_ERRORS),
        error_headers={404: FOUND},
        has_head=True,
    )
    async def get_object(self, request: Request, bucket: str, key: str) -> Answer | None:
        """Read a file.

        The 404 for a file that is missing or deleted has an `X-Dynamo-Context` too.
        """
        if not key:
            # The path ended in `/objects/`.
            return await ListingApi(self.coordinator).list_objects(request, bucket)
        bucket_name = decode_bucket(bucket)
        object_key = decode_key(key)
        params = read_query(request, _GET_PARAMETERS)
        request.foreground = True
        return await serve_despite_replacement(
            lambda: self._answer(request, bucket_name, object_key, params)
        )

    async def _answer(
        self, request: Request, bucket: str, key: str, params: Mapping[str, str]
    ) -> Answer | None:
        version_id = params.get("version")
        if version_id is not None and is_id(version_id):
            return await self._answer_old(request, bucket, key, params)
        options = msgspec.structs.replace(read_options(params), brief=True)
        read_result = await self.coordinator.get(bucket, key, options=options)
        headers = found_headers(self.coordinator, read_result)
        siblings = read_result.record.siblings()
        if not siblings:
            # A deleted file still has a context, which the client can send with its next write.
            not_found = answer_error(NoSuchFile(bucket, key), request.path)
            return Answer(not_found.status, [*not_found.headers, *headers], not_found.body)
        if len(siblings) > 1:
            headers += sibling_headers(len(siblings))
        if version_id is not None:
            version = _pick(siblings, version_id)
        elif len(siblings) == 1:
            version = siblings[0]
        elif is_multipart_preferred(request):
            await serve_multipart(request, self.coordinator, read_result, headers)
            return None
        else:
            for sibling in siblings:
                permissions_of(request).require_stored(bucket, key, sibling)
            context = context_token(self.coordinator, read_result)
            return json_answer(_Siblings(list_siblings(siblings), context), 300, headers)
        permissions_of(request).require_stored(bucket, key, version)
        headers.append((b"X-Dynamo-Version", header_value(version.id)))
        content_type = version.content_type or UNTYPED
        return await serve_version(
            request, self.coordinator, read_result, version, content_type, headers
        )

    async def _answer_old(
        self, request: Request, bucket: str, key: str, params: Mapping[str, str]
    ) -> Answer | None:
        """Serve a specific object version from a versioned bucket."""
        version_id = params["version"]
        options = msgspec.structs.replace(read_options(params), brief=True)
        read_result = await self.coordinator.get(
            bucket, key, options=options, version_id=version_id
        )
        version = next(iter(read_result.record.siblings()), None)
        if version is None or is_delete_marker(version):
            raise NoSuchVersion(
                f"The version {version_id!r} does not exist, or is a delete marker."
            )
        permissions_of(request).require_stored(bucket, key, version)
        headers = [(b"X-Dynamo-Version", header_value(version_id))]
        content_type = version.content_type or UNTYPED
        return await serve_version(
            request, self.coordinator, read_result, version, content_type, headers
        )

    async def _context(self, request: Request, bucket: str, key: str) -> Context | None:
        token = request.header(b"x-dynamo-context")
        return None if token is None else await read_context(self.coordinator, token, bucket, key)


def _pick(siblings: tuple[Version, ...], version_id: str) -> Version:
    for version in siblings:
        if version.id == version_id:
            return version
    raise NoSuchVersion(f"The file has no sibling {version_id!r}. It may have been replaced.")
