"""The query parameters of links: download names, upload limits, and those that other sites add.

A signature covers the whole query, so the holder of a presigned URL cannot change them.
"""

import re
from urllib.parse import quote

from msgspec.structs import replace

from dynamo.api.files import GetQuery, LimitedPutQuery
from dynamo.api.limits import CONTENT_TYPE_CHARS_MAX, DOWNLOAD_NAME_CHARS_MAX
from dynamo.errors import BadRequest, TooLarge
from dynamo.http.browser_guard import is_from_browser
from dynamo.http.query import has_signature
from dynamo.http.request import Request
from dynamo.http.request_body import LimitedBody
from dynamo.kernel.coordinator.requests import Upload
from dynamo.kernel.model.record import Version
from dynamo.rest.object_response import NO_OVERRIDES, ResponseOverrides, meta_headers
from dynamo.rest.permissions import permissions_of
from dynamo.rest.queries import read_query
from dynamo.rest.write_headers import META_PREFIX, STORED_HEADERS

UPLOAD_LIMITS = frozenset(("content_type", "max_bytes"))
WRONG_TYPE = BadRequest("bad_content_type", "The Content-Type differs from `content_type`.", 415)

_MEDIA_TYPE = re.compile(r"[\w!#$&^.+-]+/[\w!#$&^.+-]+( *;[ -~]*)?", re.ASCII)
_CHARSET = re.compile(r'; *charset=("?)([\w.:+-]{1,40})\1 *(;|\Z)', re.ASCII | re.IGNORECASE)
_UNSAFE_IN_PLAIN_NAME = re.compile(r"[^\w .,()+-]", re.ASCII)
_TRACKING_NAME = re.compile(rb"utm_.*|.*clid")
_FOREIGN_NAME = re.compile(rb"(?!version[-_]?id\Z|x-amz-).*", re.IGNORECASE | re.DOTALL)
"""Matches all but S3's name for a version, and the remains of a damaged presigned URL."""


def read_download_query(request: Request) -> GetQuery:
    """Return the parameters of a download, without those that others added to a public link."""
    if not request.head.query:
        return {}
    params = read_query(request, GetQuery, _choose_ignored_names(request))
    if "download_name" in params:
        if request.access.kind == "nobody":  # A crafted URL could disguise a public file.
            raise BadRequest("bad_parameter", "download_name needs a key or a presigned URL.")
        check_download_name(params["download_name"])
    return params


def is_link(request: Request, params: GetQuery) -> bool:
    """Return True if a download's client follows a URL, and would save any response as the file."""
    return (
        has_signature(request.head.query)
        or permissions_of(request).link_headers is not None
        or "download_name" in params
    )


def _choose_ignored_names(request: Request) -> re.Pattern[bytes] | None:
    """Ignore less for a client that may be a program, which must learn of a misspelled quorum."""
    fields = request.head.fields
    if request.access.kind == "nobody":
        return _FOREIGN_NAME
    if request.access.kind == "everybody":
        return _FOREIGN_NAME if is_from_browser(fields) else _TRACKING_NAME
    # A browser also sends a remembered password when it opens a public link.
    has_password = fields.get(b"authorization", b"").startswith(b"Basic ")
    return _FOREIGN_NAME if has_password and is_from_browser(fields) else None


def check_download_name(name: str) -> str:
    if not 0 < len(name) <= DOWNLOAD_NAME_CHARS_MAX or "\0" in name:
        raise BadRequest(
            "bad_parameter",
            f"download_name must have 1 to {DOWNLOAD_NAME_CHARS_MAX} characters, and no NUL.",
        )
    return name


def download_overrides(version: Version, params: GetQuery) -> ResponseOverrides:
    """Apply `download_name` (RFC 6266). curl reads only the plain `filename`."""
    name = params.get("download_name")
    if name is None:
        return NO_OVERRIDES
    plain_name = _UNSAFE_IN_PLAIN_NAME.sub("_", name)
    disposition = f"attachment; filename=\"{plain_name}\"; filename*=UTF-8''{quote(name, safe='')}"
    headers = dict(meta_headers(version))
    headers[b"Content-Disposition"] = disposition.encode()
    return ResponseOverrides(stored_headers=list(headers.items()))


def check_content_type(content_type: str) -> str:
    if len(content_type) > CONTENT_TYPE_CHARS_MAX or not _MEDIA_TYPE.fullmatch(content_type):
        raise BadRequest("bad_parameter", "content_type must be one media type, such as image/png.")
    return content_type


def drop_unsigned_headers(request: Request, params: LimitedPutQuery) -> None:
    """Stop the holder of a link with `UPLOAD_LIMITS` from choosing how the file is served."""
    if UPLOAD_LIMITS.isdisjoint(params):
        return
    signed_names = permissions_of(request).link_headers
    if signed_names is not None:
        request.head.fields = {
            name: value
            for name, value in request.head.fields.items()
            if name in signed_names or not (name in STORED_HEADERS or name.startswith(META_PREFIX))
        }


def apply_upload_limits(upload: Upload, params: LimitedPutQuery) -> Upload:
    """Enforce `UPLOAD_LIMITS`. A body of unknown length fails as soon as it exceeds its limit."""
    if "content_type" in params:
        content_type = check_content_type(params["content_type"])
        sent_type = _strip_type_parameters(upload.content_type)
        if sent_type and sent_type != _strip_type_parameters(content_type):
            detail = f"This URL accepts only the Content-Type {content_type}."
            raise BadRequest(WRONG_TYPE.code, detail, WRONG_TYPE.http_status)
        upload = replace(upload, content_type=_add_charset(content_type, upload.content_type))
    if "max_bytes" in params:
        max_bytes = params["max_bytes"]
        error = TooLarge("file", max_bytes, "this URL")
        upload = replace(upload, body=LimitedBody(upload.body, max_bytes, error))
    return upload


def _add_charset(content_type: str, sent_type: str) -> str:
    """Return `content_type` with the charset of `sent_type`, unless it has its own."""
    charset = _CHARSET.search(sent_type)
    if charset is None or "charset=" in content_type.lower():
        return content_type
    full_type = f"{content_type}; charset={charset[2]}"
    return full_type if len(full_type) <= CONTENT_TYPE_CHARS_MAX else content_type


def _strip_type_parameters(content_type: str) -> str:
    return content_type.partition(";")[0].strip().lower()
