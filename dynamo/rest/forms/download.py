"""The download route `/file/{bucket}/{key}`, whose URL `/read/file/` returns."""

from __future__ import annotations

import attrs

from dynamo.errors import NoSuchFile
from dynamo.http.errors import Answer
from dynamo.http.request import Request
from dynamo.http.route_description import Returned, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.rest.contexts import partial_context_token
from dynamo.rest.forms.fields import reject_v1_query
from dynamo.rest.object_response import (
    FOUND,
    READ_ERRORS,
    READ_HEADERS,
    UNTYPED,
    Binary,
    describe_content,
    found_headers,
    node_headers,
    serve_despite_replacement,
    serve_version,
)
from dynamo.rest.permissions import permissions_of
from dynamo.rest.siblings import (
    MIXED,
    SIBLING_COUNT,
    is_multipart_preferred,
    serve_multipart,
    sibling_headers,
)
from dynamo.rest.write_headers import CONTENT_ENCODING
from dynamo.text.media_types import guess_media_type

_OPTIONS = RequestOptions(brief=True)
_PACKED = {
    "gzip": "application/gzip",
    "bzip2": "application/x-bzip2",
    "xz": "application/x-xz",
    "compress": "application/x-compress",
}
"""Media types of compressed files, by the name that `mimetypes` gives the compression."""


@attrs.define(eq=False)
class FileDownload:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/file/<bucket>/<rest:key>", methods=["GET"])
    @describe(
        "Forms",
        needs="read",
        headers=READ_HEADERS,
        answers={
            **describe_content({**FOUND, **SIBLING_COUNT}),
            300: Returned(
                {MIXED: Binary},
                "All siblings, for `Accept: multipart/mixed`.",
                {**FOUND, **SIBLING_COUNT},
            ),
        },
        errors=(NoSuchFile, *READ_ERRORS),
        has_head=True,
    )
    async def download_file(self, request: Request, bucket: str, key: str) -> Answer | None:
        """Download a file. With siblings, return the newest; its context excludes the others."""
        name = decode_bucket(bucket)
        path = decode_key(key)
        reject_v1_query(request)
        request.foreground = True
        return await serve_despite_replacement(lambda: self._serve(request, name, path))

    async def _serve(self, request: Request, name: str, path: str) -> Answer | None:
        found = await self.coordinator.get(name, path, options=_OPTIONS)
        live = found.record.siblings()
        if not live:
            raise NoSuchFile(name, path)
        newest = live[0]
        if len(live) == 1:
            headers = found_headers(self.coordinator, found)
        elif is_multipart_preferred(request):
            headers = found_headers(self.coordinator, found) + sibling_headers(len(live))
            await serve_multipart(request, self.coordinator, found, headers)
            return None
        else:
            context = partial_context_token(self.coordinator, found, newest)
            headers = [
                *node_headers(found.coordinator, found.replicas),
                (b"X-Dynamo-Context", context.encode()),
                *sibling_headers(len(live)),
            ]
        permissions_of(request).require_stored(name, path, newest)
        kind = newest.content_type
        if not kind or kind == UNTYPED:
            kind = _guess_type(
                path.rpartition("/")[2], newest.meta.get(CONTENT_ENCODING, "").lower()
            )
        return await serve_version(request, self.coordinator, found, newest, kind, headers)


def _guess_type(name: str, encoding: str) -> str:
    """Guess a media type from a file name and its stored Content-Encoding.

    `a.tar.gz` is a tar file with `Content-Encoding: gzip`, and a gzip file without it.
    """
    kind, packed = guess_media_type(name)
    if packed is not None and packed != encoding:
        return _PACKED.get(packed, UNTYPED)
    return kind or UNTYPED
