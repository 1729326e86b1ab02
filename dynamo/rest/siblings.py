"""The siblings of a file in a response: as a JSON list, or with their contents as multipart."""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from hashlib import blake2b
from typing import Any
from urllib.parse import quote

import msgspec
from werkzeug.http import parse_accept_header

from dynamo.api.files import LinkedSibling, SiblingJson
from dynamo.errors import NoSuchVersion
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, documented
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.actors import node_of, short_names
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.formats.versions import PRIVATE_DOT
from dynamo.kernel.model.names import encode_key, encode_segment
from dynamo.kernel.model.record import Version
from dynamo.rest.contexts import context_token, partial_context_token
from dynamo.rest.object_response import (
    NO_SNIFFING,
    OCTET_STREAM,
    SANDBOX,
    Headers,
    encode_header_value,
    http_date,
    meta_headers,
    node_headers,
    stream_body,
)
from dynamo.rest.permissions import permissions_of
from dynamo.text.timestamps import timestamp

MULTIPART_MIXED = "multipart/mixed"
SIBLING_COUNT: ParameterTypes = {
    "X-Dynamo-Siblings": documented(int, "The number of siblings, if above 1.")
}

_BUFFER_BYTES = 64 * 1024
"""Small parts are sent together. An error before the first write still gets a proper status."""


def list_siblings(versions: tuple[Version, ...]) -> list[SiblingJson]:
    names = short_names(version.actor for version in versions)
    return [
        SiblingJson(
            id=version.id,
            node=host_of(node_of(version.actor)),
            modified=timestamp(date_ms_of(version)),
            size=version.size,
            etag=version.etag,
            clock={names[version.actor]: version.counter},
        )
        for version in versions
    ]


def siblings_with_urls(bucket: str, key: str, versions: tuple[Version, ...]) -> list[LinkedSibling]:
    path = f"/v1/buckets/{encode_segment(bucket)}/objects/{encode_key(key)}?version="
    return [
        LinkedSibling(**msgspec.structs.asdict(sibling), url=path + quote(sibling.id, safe=""))
        for sibling in list_siblings(versions)
    ]


def sibling_headers(count: int) -> Headers:
    """Return the extra headers of a GET for a file with several siblings."""
    return [(b"X-Dynamo-Siblings", b"%d" % count), (b"Vary", b"Accept")]


def newest_sibling_headers(coordinator: Coordinator, read_result: ReadResult) -> Headers:
    """Return the headers for serving only the newest sibling. Its context spares the others."""
    siblings = read_result.record.siblings()
    context = partial_context_token(coordinator, read_result, siblings[0])
    return [
        *node_headers(read_result.coordinator, read_result.replicas),
        (b"X-Dynamo-Context", context.encode()),
        *sibling_headers(len(siblings)),
    ]


def is_multipart_preferred(request: Request) -> bool:
    """Return True if Accept names multipart/mixed, and does not rank JSON higher."""
    media_ranges = parse_accept_header(request.header(b"accept"))
    quality = {media_type.partition(";")[0].lower(): weight for media_type, weight in media_ranges}
    return 0 < quality.get(MULTIPART_MIXED, 0) >= quality.get("application/json", 0)


async def serve_multipart(
    request: Request, coordinator: Coordinator, read_result: ReadResult, extra_headers: Headers
) -> None:
    """Stream all siblings, newest first, as one response with status 300 (RFC 2046 §5.1)."""
    versions = read_result.record.siblings()
    for version in versions:
        permissions_of(request).require_version_readable(
            read_result.bucket.name, read_result.key, version
        )
    # No sibling can contain the boundary, because it depends on the digests of all of them.
    seed = context_token(coordinator, read_result) + "".join(version.etag for version in versions)
    boundary = blake2b(seed.encode(), digest_size=20).hexdigest().encode()
    parts = [(_format_part_head(boundary, version), version) for version in versions]
    closing_boundary = b"--%b--\r\n" % boundary
    size = sum(len(head) + version.size + 2 for head, version in parts) + len(closing_boundary)
    headers = [
        *extra_headers,
        (b"Content-Type", b"%b; boundary=%b" % (MULTIPART_MIXED.encode(), boundary)),
        (b"Content-Length", b"%d" % size),
        NO_SNIFFING,
        SANDBOX,
    ]
    if request.method == b"HEAD":
        request.begin(300, headers)
    else:
        await stream_body(
            request,
            300,
            headers,
            _stream_parts(coordinator, read_result, parts, closing_boundary),
            size,
        )


async def _stream_parts(
    coordinator: Coordinator,
    read_result: ReadResult,
    parts: list[tuple[bytes, Version]],
    closing_boundary: bytes,
) -> AsyncIterator[bytes]:
    buffer = b""
    for head, version in parts:
        buffer += head
        if version.size:
            pieces: Any = coordinator.stream(read_result, version, 0, version.size)
            async with aclosing(pieces):
                async for piece in pieces:
                    buffer += piece
                    if len(buffer) >= _BUFFER_BYTES:
                        yield buffer
                        buffer = b""
        buffer += b"\r\n"
    yield buffer + closing_boundary


def _format_part_head(boundary: bytes, version: Version) -> bytes:
    headers = [
        (b"Content-Type", encode_header_value(version.content_type or OCTET_STREAM)),
        (b"Content-Length", b"%d" % version.size),
        (b"ETag", b'"%b"' % version.etag.encode()),
        (b"Last-Modified", http_date(date_ms_of(version) // 1000).encode()),
        (b"X-Dynamo-Version", encode_header_value(version.id)),
        *meta_headers(version),
    ]
    return b"--%b\r\n%b\r\n" % (boundary, b"".join(b"%b: %b\r\n" % header for header in headers))


def find_sibling(siblings: Sequence[Version], sibling_id: str) -> Version:
    """Return the sibling that a client names by its dot, or raise `NoSuchVersion`."""
    for version in siblings:
        if version.id == sibling_id and (len(siblings) > 1 or PRIVATE_DOT not in version.meta):
            return version
    raise NoSuchVersion(f"The file has no sibling {sibling_id!r}. It may have been replaced.")
