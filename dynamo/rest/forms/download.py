"""The download route `/file/{bucket}/{key}`, whose URL `/read/file/` returns."""

import attrs

from dynamo.api.fields import Binary
from dynamo.errors import NoSuchFile
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.rest.forms.fields import reject_v1_query
from dynamo.rest.object_response import (
    OCTET_STREAM,
    READ_ERRORS,
    READ_HEADERS,
    READ_RESULT_HEADERS,
    download_response_specs,
    read_result_headers,
    serve_retrying_overwrites,
    serve_version,
)
from dynamo.rest.permissions import permissions_of
from dynamo.rest.siblings import (
    MULTIPART_MIXED,
    SIBLING_COUNT,
    is_multipart_preferred,
    newest_sibling_headers,
    serve_multipart,
    sibling_headers,
)
from dynamo.rest.write_headers import CONTENT_ENCODING
from dynamo.text.media_types import guess_media_type

_OPTIONS = RequestOptions(brief=True)
_COMPRESSED_TYPES = {
    "gzip": "application/gzip",
    "bzip2": "application/x-bzip2",
    "xz": "application/x-xz",
    "compress": "application/x-compress",
}
"""Media types of compressed files, by the name that `mimetypes` gives the compression."""


@attrs.define(eq=False)
class FileDownloadRoutes:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/file/<bucket>/<rest:key>", methods=["GET"])
    @describe(
        "Forms",
        needs="read",
        balancing="repeat",
        headers=READ_HEADERS,
        responses={
            **download_response_specs({**READ_RESULT_HEADERS, **SIBLING_COUNT}),
            300: ResponseSpec(
                {MULTIPART_MIXED: Binary},
                "All siblings, for `Accept: multipart/mixed`.",
                {**READ_RESULT_HEADERS, **SIBLING_COUNT},
            ),
        },
        errors=(NoSuchFile, *READ_ERRORS),
        has_head=True,
    )
    async def download_file(self, request: Request, bucket: str, key: str) -> HttpResponse | None:
        """Download a file. With siblings, return the newest; its context excludes the others."""
        bucket_name = decode_bucket(bucket)
        object_key = decode_key(key)
        reject_v1_query(request)
        request.foreground = True
        return await serve_retrying_overwrites(
            lambda: self._serve_file(request, bucket_name, object_key)
        )

    async def _serve_file(self, request: Request, bucket: str, key: str) -> HttpResponse | None:
        read_result = await self.coordinator.get(bucket, key, options=_OPTIONS)
        siblings = read_result.record.siblings()
        if not siblings:
            raise NoSuchFile(bucket, key)
        newest = siblings[0]
        if len(siblings) == 1:
            headers = read_result_headers(self.coordinator, read_result)
        elif is_multipart_preferred(request):
            headers = read_result_headers(self.coordinator, read_result) + sibling_headers(
                len(siblings)
            )
            await serve_multipart(request, self.coordinator, read_result, headers)
            return None
        else:
            headers = newest_sibling_headers(self.coordinator, read_result)
        permissions_of(request).require_version_readable(bucket, key, newest)
        content_type = newest.content_type
        if not content_type or content_type == OCTET_STREAM:
            content_type = _guess_type(
                key.rpartition("/")[2], newest.meta.get(CONTENT_ENCODING, "").lower()
            )
        return await serve_version(
            request, self.coordinator, read_result, newest, content_type, headers
        )


def _guess_type(name: str, encoding: str) -> str:
    """Guess a media type from a file name and its stored Content-Encoding.

    `a.tar.gz` is a tar file with `Content-Encoding: gzip`, and a gzip file without it.
    """
    content_type, compression = guess_media_type(name)
    if compression is not None and compression != encoding:
        return _COMPRESSED_TYPES.get(compression, OCTET_STREAM)
    return content_type or OCTET_STREAM
