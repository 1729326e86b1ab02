"""Routes for zip downloads. They require permission to list the prefix and read each file."""

import re
from collections.abc import Sequence
from typing import Annotated
from urllib.parse import quote

import attrs
import msgspec

from dynamo.errors import BadRequest, DynamoError, NoSuchFile, Overloaded
from dynamo.features.access.permissions import access_of
from dynamo.features.zips.service import ZipStreamer, folder_name
from dynamo.http.chunked_response import ChunkedResponse
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import (
    READ_ONLY,
    ParameterTypes,
    ResponseSpec,
    describe,
    documented,
)
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.names import check_key, check_prefix, decode_bucket, encode_segment
from dynamo.log import make_logger
from dynamo.rest.object_response import Binary
from dynamo.rest.parameters import parse_urlencoded, read_query
from dynamo.rest.write_headers import read_small_body

ZIPS_MAX = 32
"""Maximum concurrent zip downloads per process. Each uses a few megabytes of memory."""

NAMES_MAX = 1000
_STRAY_PERCENT = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_STRAY_PERCENTS_MAX = 10_000

FORM_BYTES_MAX = 1024 * 1024
LINK_TTL_S = 300

_Names = Annotated[list[str], msgspec.Meta(min_length=1, max_length=NAMES_MAX)]
_FOLDER: ParameterTypes = {
    "prefix": documented(str, "The folder, such as `2026/`. By default the whole bucket.")
}
_ZIP = ResponseSpec({"application/zip": Binary}, "The zip file, with chunked transfer encoding.")

log = make_logger()


class _ZipChoiceJson(msgspec.Struct):
    names: str = ""
    """A JSON list of names relative to the prefix, such as `["a.txt", "may/"]`. A trailing slash
    selects a folder. By default, everything is included."""


class _ZipLink(msgspec.Struct):
    """A presigned URL for an HTML form, which cannot send credentials."""

    url: str
    """The path and query to submit the form to. Valid for five minutes."""


@attrs.define(eq=False, repr=False)
class ZipsApi:
    coordinator: Coordinator
    _active_downloads: int = 0

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/zip", methods=["GET"])
    @describe(
        "Files",
        needs="list",
        balancing="slow",
        query=_FOLDER,
        responses={200: _ZIP},
        errors=(NoSuchFile,),
    )
    async def zip_folder(self, request: Request, bucket: str) -> None:
        """Download a folder as a zip file.

        Omitted and renamed files are listed in the archive's `NOTES.txt`. If an error occurs during
        the download, the connection is aborted.
        """
        await self._send_zip(request, decode_bucket(bucket), _read_prefix(request), None)

    @app.route("/v1/buckets/<bucket>/zip", methods=["POST"])
    @describe(
        "Files",
        needs="list",
        balancing="slow",
        query=_FOLDER,
        body={"application/x-www-form-urlencoded": _ZipChoiceJson},
        responses={200: _ZIP},
        errors=(NoSuchFile,),
        unaudited=READ_ONLY,
    )
    async def zip_files(self, request: Request, bucket: str) -> None:
        """Download selected files and subfolders as a zip file."""
        prefix = _read_prefix(request)
        names = _read_names(await read_small_body(request, FORM_BYTES_MAX), prefix)
        await self._send_zip(request, decode_bucket(bucket), prefix, names)

    @app.route("/v1/buckets/<bucket>/zip/link", methods=["GET"])
    @describe("Files", needs="list", balancing="repeat", query=_FOLDER, responses={200: _ZipLink})
    async def get_zip_link(self, request: Request, bucket: str) -> HttpResponse:
        """Get a presigned URL for downloading a zip file with POST."""
        name = decode_bucket(bucket)
        access = access_of(request)
        await self.coordinator.find_bucket(name)
        path = f"/v1/buckets/{encode_segment(name)}/zip"
        params = [(b"prefix", _read_prefix(request).encode())]
        query = access.presign(b"POST", path.encode(), params, LINK_TTL_S)[0].decode()
        return json_response(_ZipLink(f"{path}?{query}"), headers=[(b"Cache-Control", b"no-store")])

    async def _send_zip(
        self, request: Request, bucket: str, prefix: str, names: Sequence[str] | None
    ) -> None:
        await self.coordinator.find_bucket(bucket)
        access_of(request).require("list", bucket, prefix)
        response = ChunkedResponse(request, _download_headers(f"{folder_name(bucket, prefix)}.zip"))
        if request.method == b"HEAD":
            await response.end()
            return
        if self._active_downloads >= ZIPS_MAX:
            raise Overloaded("pool of zip downloads")
        streamer = ZipStreamer(self.coordinator, response, bucket, prefix)
        self._active_downloads += 1
        try:
            await streamer.send(names)
        except DynamoError as error:
            if request.startedWriting:  # Too late to send an error response.
                log.warn(
                    "A zip download was aborted at {file!r}. {reason}",
                    file=f"{bucket}/{streamer.key}",
                    reason=str(error),
                )
            raise
        finally:
            self._active_downloads -= 1


def _read_prefix(request: Request) -> str:
    return check_prefix(read_query(request, _FOLDER).get("prefix", ""))


def _read_names(form: bytes, prefix: str) -> list[str] | None:
    """Parse the selected names, or return None for all. JSON stops browsers altering newlines."""
    # Decoding a percent sign that starts no escape is slow.
    if _STRAY_PERCENT.subn(b"", form, _STRAY_PERCENTS_MAX)[1] == _STRAY_PERCENTS_MAX:
        raise BadRequest("bad_form", "The form is not URL-encoded. Write each % of a name as %25.")
    fields = list(parse_urlencoded(form, "bad_form"))
    if fields in ([], [(b"names", b"")]):
        return None
    try:
        if [field for field, _ in fields] != [b"names"]:
            raise ValueError
        names: list[str] = msgspec.json.decode(fields[0][1], type=_Names)
    except ValueError:
        raise BadRequest(
            "bad_form",
            f"Send a URL-encoded form with the one field names: a list of 1 to {NAMES_MAX} names "
            'in JSON, such as ["a.txt", "may/"].',
        ) from None
    for name in names:
        check_key(prefix + name)
    return names


def _download_headers(name: str) -> list[tuple[bytes, bytes]]:
    return [
        (b"Content-Type", b"application/zip"),
        (b"Content-Disposition", b"attachment; filename*=UTF-8''" + quote(name, safe="").encode()),
        (b"Cache-Control", b"no-store"),
        (b"X-Content-Type-Options", b"nosniff"),
    ]
