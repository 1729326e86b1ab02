"""Routes for zip downloads. They require permission to list the prefix and read each file."""

import re
from collections.abc import Sequence
from typing import Annotated
from urllib.parse import quote

import attrs
import msgspec

from dynamo.api import zips as api
from dynamo.api.fields import Binary
from dynamo.errors import BadRequest, DynamoError, NoSuchFile, Overloaded
from dynamo.features.access.permissions import access_of
from dynamo.features.zips.service import ZipStreamer, folder_name
from dynamo.http.chunked_response import ChunkedResponse
from dynamo.http.request import Request
from dynamo.http.route_description import READ_ONLY, ResponseSpec, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.names import check_key, check_prefix, decode_bucket, encode_segment
from dynamo.log import make_logger
from dynamo.rest.queries import parse_urlencoded
from dynamo.rest.serving import NO_STORE, Reply, serve
from dynamo.rest.write_headers import read_small_body

ZIPS_MAX = 32
"""Maximum concurrent zip downloads per process. Each uses a few megabytes of memory."""

NAMES_MAX = 1000
_STRAY_PERCENT = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_STRAY_PERCENTS_MAX = 10_000

FORM_BYTES_MAX = 1024 * 1024
LINK_TTL_S = 300

_Names = Annotated[list[str], msgspec.Meta(min_length=1, max_length=NAMES_MAX)]
_ZIP = ResponseSpec({"application/zip": Binary}, "The zip file, with chunked transfer encoding.")

log = make_logger()


@attrs.define(eq=False, repr=False)
class ZipsApi:
    coordinator: Coordinator
    _active_downloads: int = 0

    app = ApiRoutes()

    @serve(app, api.zip_folder)
    @describe("Files", needs="list", balancing="slow", responses={200: _ZIP}, errors=(NoSuchFile,))
    async def zip_folder(self, request: Request, bucket: str, query: api.ZipQuery) -> None:
        await self._send_zip(
            request, decode_bucket(bucket), check_prefix(query.get("prefix", "")), None
        )

    @serve(app, api.zip_files)
    @describe(
        "Files",
        needs="list",
        balancing="slow",
        body={"application/x-www-form-urlencoded": api.ZipChoiceJson},
        responses={200: _ZIP},
        errors=(NoSuchFile,),
        unaudited=READ_ONLY,
    )
    async def zip_files(self, request: Request, bucket: str, query: api.ZipQuery) -> None:
        prefix = check_prefix(query.get("prefix", ""))
        names = _read_names(await read_small_body(request, FORM_BYTES_MAX), prefix)
        await self._send_zip(request, decode_bucket(bucket), prefix, names)

    @serve(app, api.get_zip_link)
    @describe("Files", needs="list", balancing="repeat")
    async def get_zip_link(
        self, request: Request, bucket: str, query: api.ZipQuery
    ) -> Reply[api.ZipLink]:
        name = decode_bucket(bucket)
        access = access_of(request)
        await self.coordinator.find_bucket(name)
        path = f"/v1/buckets/{encode_segment(name)}/zip"
        params = [(b"prefix", check_prefix(query.get("prefix", "")).encode())]
        signed_query = access.presign(b"POST", path.encode(), params, LINK_TTL_S)[0].decode()
        return Reply(api.ZipLink(f"{path}?{signed_query}"), NO_STORE)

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
