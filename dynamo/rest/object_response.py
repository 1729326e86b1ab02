"""Builds GET and HEAD responses for a file, with preconditions and byte ranges.

Large files are streamed with backpressure. Headers are delayed until the first data is available,
so early errors get a proper status. A later error aborts the connection, so that the client detects
the truncation.
"""

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import lru_cache
from typing import Any
from wsgiref.handlers import format_date_time

import msgspec

from dynamo.api.fields import Binary
from dynamo.errors import MissingChunks, PreconditionFailed, QuorumNotMet, UnreadableContent
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, documented
from dynamo.http.shared_caches import FOR_ONE_REQUEST
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult
from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.model.dates import DateValidator, date_ms_of
from dynamo.kernel.model.formats.metadata import (
    HTTP_HEADER_PREFIX,
    KEY_META,
    SYSTEM_META_PREFIX,
    list_unsendable_names,
)
from dynamo.kernel.model.record import Version
from dynamo.rest.conditional_requests import (
    READ_PRECONDITIONS,
    evaluate_preconditions,
    unquote_star,
)
from dynamo.rest.contexts import context_token
from dynamo.rest.parameters import ETAG_HEADER, IF_NONE_MATCH_HEADER, NOT_MODIFIED
from dynamo.rest.permissions import permissions_of
from dynamo.rest.ranges import RangeNotSatisfiable, matches_if_range, parse_range
from dynamo.rest.write_headers import STORED_HEADERS
from dynamo.text.quantities import DAY_S

OCTET_STREAM = "application/octet-stream"

READ_ATTEMPTS_MAX = 3
"""Maximum read attempts for a file that is being overwritten concurrently."""

_META_PREFIX = b"X-Dynamo-Meta-"
_NOT_MODIFIED_HEADERS = (b"Cache-Control", b"Expires", b"X-Amz-Version-Id")
"""Headers to include in a 304 response (RFC 9110 §15.4.5)."""
_ACCEPT_RANGES = (b"Accept-Ranges", b"bytes")
# These headers stop browsers from running uploaded HTML's scripts in this node's origin.
NO_SNIFFING = (b"X-Content-Type-Options", b"nosniff")
SANDBOX = (b"Content-Security-Policy", b"sandbox")
_NO_SCRIPTS = (b"Content-Security-Policy", b"script-src 'none'; form-action 'none'")
_VIEWER_TYPE = re.compile(
    r"((audio|video)/[\w.-]+|application/(pdf|ogg|x-mpegurl|vnd\.apple\.mpegurl))\s*(;[^/]*)?",
    re.ASCII | re.IGNORECASE,
)
"""Matches the types that a browser opens in a player or viewer, which `SANDBOX` would break.

It excludes those that a browser may render as a page: `video/a+xml`, or `video/mp4;a, text/html`.
"""

Headers = list[tuple[bytes, bytes]]

ANY_CONTENT = {OCTET_STREAM: Binary, "*/*": Any}
"""The OpenAPI body type for file content."""

COORDINATOR_HEADER: ParameterTypes = {
    "X-Dynamo-Coordinator": documented(str, "The node that coordinated the request.")
}
NODE_HEADERS: ParameterTypes = {
    **COORDINATOR_HEADER,
    "X-Dynamo-Replicas": documented(str, "The replicas that responded, separated by commas."),
}
READ_RESULT_HEADERS: ParameterTypes = {
    **NODE_HEADERS,
    "X-Dynamo-Context": documented(
        str, "The causal context. Send it with a write to replace only what you have read."
    ),
}
READ_HEADERS: ParameterTypes = {
    "Range": documented(
        str, "A single byte range, such as `bytes=0-1023`. Other forms are ignored."
    ),
    "If-Range": documented(str, "Send the whole file unless it has this ETag."),
    **IF_NONE_MATCH_HEADER,
    "If-Match": documented(str, "Return 412 unless the ETag is one of these."),
    "If-Modified-Since": documented(str, "Return 304 unless the file is newer than this date."),
    "If-Unmodified-Since": documented(str, "Return 412 if the file is newer than this date."),
}
READ_ERRORS = (PreconditionFailed, RangeNotSatisfiable)


def download_response_specs(extra_headers: ParameterTypes) -> dict[int, ResponseSpec]:
    """Return the OpenAPI responses of `serve_version`, with `extra_headers`."""
    headers = {
        **ETAG_HEADER,
        "Last-Modified": documented(str, "The time of the write."),
        **extra_headers,
    }
    range_header = {"Content-Range": documented(str, "`bytes FIRST-LAST/SIZE`")}
    description = "The file, with the Content-Type and the other headers that were stored with it."
    return {
        200: ResponseSpec(ANY_CONTENT, description, headers),
        206: ResponseSpec(ANY_CONTENT, "The requested byte range.", headers | range_header),
        304: ResponseSpec(None, NOT_MODIFIED.description, headers),
    }


class ObjectReplaced(UnreadableContent):
    """A version's chunks were missing before the response started.

    The usual cause is a concurrent overwrite, so the read is retried before this reaches a client.
    """


async def serve_retrying_overwrites(
    serve: Callable[[], Awaitable[HttpResponse | None]],
) -> HttpResponse | None:
    """Call `serve` to look up and send a file, retrying if it is overwritten in between."""
    for _ in range(READ_ATTEMPTS_MAX - 1):
        try:
            return await serve()
        except ObjectReplaced:
            continue
    return await serve()


class ResponseOverrides(msgspec.Struct, frozen=True, kw_only=True):
    """API-specific overrides for a GET or HEAD response."""

    etag: str = ""
    """The ETag to send instead of the stored one."""

    stored_headers: Headers | None = None
    """The headers to send instead of those that were stored with the file."""

    part: tuple[int, int] | None = None
    """The half-open byte range of the requested multipart part, if any."""

    head_has_ranges: bool = False
    """True if HEAD honours the Range header."""

    customer_key: bytes | None = None
    """The SSE-C key, if any."""

    is_sandboxed: bool = True
    """True to block scripts in HTML files, which would share an origin with other files."""

    status: int = 200
    """The HTTP status for a non-range response."""


NO_OVERRIDES = ResponseOverrides()


async def serve_version(
    request: Request,
    coordinator: Coordinator,
    read_result: ReadResult,
    version: Version,
    content_type: str,
    extra_headers: Headers,
    overrides: ResponseOverrides = NO_OVERRIDES,
) -> HttpResponse | None:
    """Answer a GET or HEAD with `version`.

    Return None if the response was streamed. Raise `PreconditionFailed`, `RangeNotSatisfiable`, or
    `ObjectReplaced` if the version was replaced before anything was sent.
    """
    _mark_for_caches(request, read_result, version, overrides)
    etag = f'"{overrides.etag or version.etag}"'
    stored_headers = overrides.stored_headers
    last_modified = http_date(date_ms_of(version) // 1000)
    headers = [
        (b"ETag", etag.encode()),
        (b"Last-Modified", last_modified.encode()),
        *extra_headers,
    ]
    fields = request.head.fields
    if not READ_PRECONDITIONS.isdisjoint(fields) and _check_preconditions(
        request, etag, DateValidator.from_version(version, coordinator.wall_ms())
    ):
        return HttpResponse(304, headers + _select_304_headers(version, stored_headers))
    headers += meta_headers(version) if stored_headers is None else stored_headers
    headers += ((b"Content-Type", encode_header_value(content_type)), _ACCEPT_RANGES, NO_SNIFFING)
    if overrides.is_sandboxed:
        headers.append(_NO_SCRIPTS if _VIEWER_TYPE.fullmatch(content_type) else SANDBOX)
    start = 0
    stop = version.size
    status = overrides.status
    byte_range = overrides.part
    has_range = b"range" in fields and (request.method == b"GET" or overrides.head_has_ranges)
    if has_range and matches_if_range(request.header(b"if-range"), etag):
        byte_range = parse_range(request.header(b"range") or "", version.size)
    if byte_range is not None:
        start, stop = byte_range
        status = 206
        if start < stop:  # No range can describe an empty part.
            content_range = b"bytes %d-%d/%d" % (start, stop - 1, version.size)
            headers.append((b"Content-Range", content_range))
    if not version.stripped and not version.chunks and KEY_META not in version.meta:
        body = version.body if byte_range is None else version.body[start:stop]
        return HttpResponse(status, headers, body)
    headers.append((b"Content-Length", b"%d" % (stop - start)))
    if request.method == b"HEAD" or start == stop:
        request.begin(status, headers)
        return None
    pieces = coordinator.stream(read_result, version, start, stop, overrides.customer_key)
    await stream_body(request, status, headers, pieces, stop - start)
    return None


async def stream_body(
    request: Request, status: int, headers: Headers, pieces: AsyncIterator[bytes], size: int
) -> None:
    """Send `size` bytes to the client. The headers go out with the first piece."""
    remaining_bytes = size
    is_closing = False
    try:
        async for piece in pieces:
            is_first = remaining_bytes == size
            remaining_bytes = remaining_bytes - len(piece)
            if remaining_bytes < 0:
                break
            await request.send(piece, request.make_head(status, headers) if is_first else b"")
    except MissingChunks as error:
        if remaining_bytes == size:
            raise ObjectReplaced(error.digests) from error
        raise
    except GeneratorExit:
        # A coroutine that is being closed cannot await, so leave `pieces` to garbage collection.
        is_closing = True
        raise
    finally:
        close: Any = getattr(pieces, "aclose", None)
        if close is not None and not is_closing:
            await close()
    if remaining_bytes:
        raise QuorumNotMet("read", 0, 1, "the data read does not match the declared length")


def _mark_for_caches(
    request: Request, read_result: ReadResult, version: Version, overrides: ResponseOverrides
) -> None:
    """Let shared caches keep only public files, for which a browser may send a password too."""
    if overrides.customer_key is None and permissions_of(request).is_public(
        read_result.bucket, read_result.key, version
    ):
        request.private_headers = ()
    elif not request.private_headers:
        request.private_headers = FOR_ONE_REQUEST


def _check_preconditions(request: Request, etag: str, dates: DateValidator) -> bool:
    """Evaluate read preconditions: return True for 304, or raise `PreconditionFailed`."""
    outcome = evaluate_preconditions(
        etag,
        dates,
        if_match=unquote_star(request.header(b"if-match")),
        if_unmodified_since=request.header(b"if-unmodified-since"),
        if_none_match=unquote_star(request.header(b"if-none-match")),
        if_modified_since=request.header(b"if-modified-since"),
    )
    if outcome == "failed":
        raise PreconditionFailed("The file does not match the request's precondition.")
    return outcome == "not_modified"


def _select_304_headers(version: Version, stored_headers: Headers | None) -> Headers:
    """Select the stored headers for a 304. `stored_headers` overrides the version's own."""
    return [
        (name, value)
        for name, value in (meta_headers(version) if stored_headers is None else stored_headers)
        if name in _NOT_MODIFIED_HEADERS or name.startswith(_META_PREFIX)
    ]


def meta_headers(version: Version, prefix: bytes = _META_PREFIX) -> Headers:
    """Return a file's stored headers, adding `prefix` to user metadata names.

    An invalid header name would make clients reject the response, so it is only counted, as by AWS.
    """
    omitted_names = list_unsendable_names(version.meta)
    headers = [(b"X-Amz-Missing-Meta", b"%d" % len(omitted_names))] if omitted_names else []
    for name, value in version.meta.items():
        if name in omitted_names:
            continue
        if not name.startswith(HTTP_HEADER_PREFIX):
            headers.append((prefix + name.encode(), encode_header_value(value)))
        elif not name.startswith(SYSTEM_META_PREFIX):
            headers.append((STORED_HEADERS[name[1:].encode()], encode_header_value(value)))
    return headers


def read_result_headers(coordinator: Coordinator, read_result: ReadResult) -> Headers:
    """Return the coordinator, replica and causal context headers of a read."""
    return [
        *node_headers(read_result.coordinator, read_result.replicas),
        (b"X-Dynamo-Context", context_token(coordinator, read_result).encode()),
    ]


@lru_cache(maxsize=1024)
def node_headers(coordinator: str, replicas: tuple[str, ...]) -> tuple[tuple[bytes, bytes], ...]:
    """Return the X-Dynamo-Coordinator and X-Dynamo-Replicas headers."""
    return (
        (b"X-Dynamo-Coordinator", encode_header_value(host_of(coordinator))),
        (b"X-Dynamo-Replicas", encode_header_value(", ".join(hosts_of(replicas)))),
    )


def http_date(seconds: int) -> str:
    """Format Unix time as an HTTP date (RFC 9110 §5.6.7).

    This runs on every GET, and is several times faster than Python's or Werkzeug's formatter.
    """
    day, second = divmod(seconds, DAY_S)
    return f"{_format_day(day)} {second // 3600:02}:{second // 60 % 60:02}:{second % 60:02} GMT"


@lru_cache(maxsize=1000)
def _format_day(day: int) -> str:
    return format_date_time(day * DAY_S)[: len("Sun, 06 Nov 1994")]


def encode_header_value(text: str) -> bytes:
    """Encode a header value, replacing CR, LF and NUL with spaces to prevent header injection."""
    if text.isprintable():
        return text.encode()
    return text.encode().translate(_LINE_ENDS)


_LINE_ENDS = bytes(32 if byte in (0, 10, 13) else byte for byte in range(256))
