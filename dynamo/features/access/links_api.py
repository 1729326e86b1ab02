"""The REST route that creates presigned URLs."""

import re

import msgspec

from dynamo.api import access as api
from dynamo.errors import AccessDenied, BadRequest
from dynamo.features.access.permissions import access_of
from dynamo.http.query import Parameters
from dynamo.http.request import Request
from dynamo.http.route_description import READ_ONLY, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.names import check_bucket, check_key, encode_key, encode_segment
from dynamo.rest.json_body import json_up_to
from dynamo.rest.object_response import OCTET_STREAM
from dynamo.rest.serving import serve
from dynamo.rest.v1.link_parameters import check_content_type, check_download_name
from dynamo.text.timestamps import timestamp

_UNSIGNED = b"X-Amz-Signature=none"
"""Tells an open node's link from a plain GET, which would list a file's siblings."""

_LINK_BYTES_MAX = 16 * 1024
"""Enough for the longest key and download name, also if JSON escapes each character."""

_PUBLIC_URL = re.compile(
    r"(https?)://([a-z0-9._-]{1,253}|\[[0-9a-f:.]{2,45}\])(?::([0-9]{1,5}))?/?"
)
_DEFAULT_PORTS = {"http": 80, "https": 443}


class LinksApi:
    app = ApiRoutes()

    @serve(app, api.create_link, json_up_to(_LINK_BYTES_MAX))
    @describe(
        "Keys", needs="signer", balancing="repeat", needs_signed_body=True, unaudited=READ_ONLY
    )
    async def create_link(self, request: Request, body: api.NewLinkJson) -> api.LinkJson:
        bucket = check_bucket(body.bucket)
        key = check_key(body.key)
        if body.method not in ("GET", "PUT"):
            raise BadRequest("bad_parameter", "method must be GET or PUT.")
        path = f"/v1/buckets/{encode_segment(bucket)}/objects/{encode_key(key)}".encode()
        query = _build_query(body)
        origin, host = _choose_address(request, body.public_url)
        url = origin.encode("latin-1") + path
        if request.access.is_limited:
            if body.method == "PUT":
                await access_of(request).load_and_require("write", bucket, key)
            else:
                version_id = body.version if body.version and is_version_id(body.version) else ""
                await access_of(request).require_readable(bucket, key, version_id)
            if not request.access.key_id:
                raise AccessDenied(
                    "access_denied", "Only an access key can create a presigned URL."
                )
        method = body.method.encode()
        signed_query, until_ms = access_of(request).presign(method, path, query, body.seconds, host)
        if until_ms is None and body.method == "GET" and not query:
            signed_query = _UNSIGNED
        url += b"?" + signed_query if signed_query else b""
        expires_at = None if until_ms is None else timestamp(until_ms)
        warning = "" if host is None else _review_host(request, host)
        return api.LinkJson(url.decode("latin-1"), body.method, expires_at, warning)


def _review_host(request: Request, host: bytes) -> str:
    """Return a warning if this node refuses a Host header. Other nodes may accept it."""
    try:
        request.site.guard(msgspec.structs.replace(request.head, fields={b"host": host}))
    except BadRequest as error:
        return f"Requests to the link's public address will get status 421. {error}"
    return ""


def _build_query(link: api.NewLinkJson) -> Parameters:
    if link.download_name is not None:
        check_download_name(link.download_name)
    content_type = link.content_type
    if content_type is not None:
        content_type = check_content_type(content_type or OCTET_STREAM)
    query = []
    for name, value, method in (
        ("version", link.version, "GET"),
        ("download_name", link.download_name, "GET"),
        ("content_type", content_type, "PUT"),
        ("max_bytes", link.max_bytes, "PUT"),
    ):
        if value is None:
            continue
        if link.method != method:
            raise BadRequest("bad_parameter", f"{name} is only for the method {method}.")
        query.append((name.encode(), str(value).encode()))
    return query


def _choose_address(request: Request, public_url: str | None) -> tuple[str, bytes | None]:
    """Return a link's origin, and the Host header to sign if it is not that of this request."""
    if public_url is None:
        return request.source.origin, None
    match = _PUBLIC_URL.fullmatch(public_url.lower())
    if match is None or int(match[3] or 0) > 65535:
        raise BadRequest(
            "bad_parameter",
            "public_url must be an address in ASCII without a path, such as "
            "https://files.example.com.",
        )
    scheme, host, port = match.groups()
    if port and int(port) != _DEFAULT_PORTS[scheme]:  # Browsers omit a default port.
        host = f"{host}:{int(port)}"
    origin = f"{scheme}://{host}"
    # A proxy that has rewritten this request's Host header will do the same for the link.
    return origin, None if origin == request.source.origin else host.encode()
