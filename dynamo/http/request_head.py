"""Parses the HTTP/1 request line and headers (the "head") with llhttp, through httptools.

Parsing is strict, to prevent request smuggling. It rejects a bare CR or LF, whitespace before the
colon, duplicate Content-Length, and Content-Length with Transfer-Encoding (RFC 9112 §2.2, §5,
§6.3).
"""

import re
from functools import lru_cache

import msgspec
from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from dynamo.errors import BadRequest

SAFE_METHODS = frozenset((b"GET", b"HEAD", b"OPTIONS"))
"""Read-only methods (RFC 9110 §9.2.1)."""

FIELDS_MAX = 200
"""Maximum number of header lines."""
BYTES_MAX = 32 * 1024
"""Maximum combined size of the request line and headers."""
HOST_BYTES_MAX = 515
"""Maximum Host header size: a bucket name (255), a dot, a host name (253) and a port.

Virtual-host matching tries every dot, which would take seconds with thousands of dots.
"""
CACHED_BYTES_MAX = 128
"""Maximum size of a cached head. Longer ones have a digest or a signature, and do not recur."""
END = b"\r\n\r\n"
_NON_ASCII = re.compile(rb"[\x80-\xff]")
_CLOSE = re.compile(rb"(?:^|,)\s*close\s*(?:,|$)", re.IGNORECASE)
_URL = re.compile(rb"[^:/]+://(?P<host>[^/?]*)/?(?P<rest>.*)", re.DOTALL)
_HOST = re.compile(
    rb"(?:\[[0-9A-Za-z:.%~_-]+\]|(?:[0-9A-Za-z._~!$&'()*+;=-]|%[0-9A-Fa-f]{2})*)(?::[0-9]*)?"
)
"""Matches a host with an optional port, or nothing (RFC 3986 §3.2.2). A comma is not allowed,
because it would mean that the request had two Host headers."""

BAD_LINE = "The request line must have the form METHOD TARGET HTTP/1.1, without spaces in TARGET."
BAD_LENGTH = "Content-Length must be one whole number of bytes."
BAD_ENCODING = "The only supported Transfer-Encoding is chunked."
REASONS = (
    ("present with", "A request may have Content-Length or Transfer-Encoding, but not both."),
    ("content-length", BAD_LENGTH),
    ("transfer-encoding", BAD_ENCODING),
    ("method", "The request must begin with a method in capitals, such as GET, and a space."),
    ("url", "The path must begin with a slash. Percent-encode its control characters."),
    ("after version", "The request line must end with CR LF, directly after HTTP/1.1."),
    ("expected (cr|lf)", "Each header line must end with CR LF, and have no other CR or LF."),
    ("header|start line", "Each header must be one line, Name: value, without control characters."),
)
"""Maps patterns in llhttp's errors to client-facing messages. The first match wins."""


class RequestHead(msgspec.Struct, kw_only=True):
    """The request line and the headers of a request."""

    method: bytes

    path: bytes
    """The path as the client sent it, percent-encoded."""

    query: bytes
    """The part of the URI after the question mark, percent-encoded."""

    http10: bool

    fields: dict[bytes, bytes]
    """The headers by lower-case name. Values of a repeated header are joined by a comma."""

    length: int | None
    """The Content-Length, or None for a chunked body."""

    keep_alive: bool
    """True if the connection may serve another request. With HTTP/1.0 it never does."""

    expects_continue: bool = False
    """True if the client waits for "100 Continue" before it sends the body."""


class BadHead(BadRequest):
    """The request line or headers are malformed."""

    def __init__(self, detail: str) -> None:
        super().__init__("bad_request", detail)


class HeadCollector:
    """Collects the URL and headers from the parser's callbacks."""

    __slots__ = ("fields", "line_count", "target")

    def __init__(self) -> None:
        self.target = b""
        self.fields: dict[bytes, bytes] = {}
        self.line_count = 0

    def on_url(self, part: bytes) -> None:
        self.target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        self.line_count += 1
        if self.line_count > FIELDS_MAX:
            raise BadRequest(
                "headers_too_large", f"The request has more than {FIELDS_MAX} header lines.", 431
            )
        name = name.lower()
        previous_value = self.fields.get(name)
        # Join repeated headers with commas (RFC 9110 §5.3), as S3 signatures also do.
        self.fields[name] = value if previous_value is None else previous_value + b"," + value


def parse(block: bytes) -> RequestHead:
    """Parse a request line and headers, given without the final empty line.

    Raise `BadHead`, or another `BadRequest` if there are too many headers.
    """
    collector = HeadCollector()
    parser = HttpRequestParser(collector)
    if not block.isascii():
        request_line, separator, header_lines = block.partition(b"\r\n")
        block = _escape_non_ascii(request_line) + separator + header_lines
    feed_parser(parser, block + END)
    target = collector.target
    fields = collector.fields
    version = parser.get_http_version()
    if not target or not version.startswith("1."):
        raise BadHead(BAD_LINE)
    http10 = version == "1.0"
    host = fields.get(b"host")
    if host is None:
        if not http10:
            raise BadHead("An HTTP/1.1 request needs a Host header.")
    elif not is_valid_host(host):
        raise BadHead("The Host header must be one host, with or without a port.")
    encoding = fields.get(b"transfer-encoding")
    if encoding is not None and http10:
        raise BadHead("HTTP/1.0 has no transfer encodings.")
    if encoding is not None and encoding.lower() != b"chunked":
        raise BadHead(BAD_ENCODING)
    if target[:1] != b"/" and (url := _URL.fullmatch(target)):
        # In an absolute-form target, the host overrides the Host header (RFC 9112 §3.2.2).
        if not url["host"] or not is_valid_host(url["host"]):
            raise BadHead("The URL must have one host, with or without a port, and no user name.")
        fields[b"host"] = url["host"]
        target = b"/" + url["rest"]
    try:
        length = int(fields.get(b"content-length", 0)) if encoding is None else None
    except ValueError:
        raise BadHead(BAD_LENGTH) from None
    path, _, query = target.partition(b"?")
    return RequestHead(
        method=parser.get_method(),
        path=path,
        query=query,
        http10=http10,
        fields=fields,
        length=length,
        keep_alive=not (http10 or _CLOSE.search(fields.get(b"connection", b""))),
        expects_continue=not http10 and fields.get(b"expect", b"").lower() == b"100-continue",
    )


def parse_cached(block: bytes) -> RequestHead:
    """Like `parse`, but cached. The result is shared, so the caller must not change it.

    The heads of peers' batches differ only in Content-Length.
    """
    return _parse_cached(block) if len(block) <= CACHED_BYTES_MAX else parse(block)


_parse_cached = lru_cache(maxsize=1024)(parse)


def is_valid_host(value: bytes) -> bool:
    """Return True if `value` is valid as a Host header."""
    return len(value) <= HOST_BYTES_MAX and _has_host_syntax(value)


@lru_cache(maxsize=1024)
def _has_host_syntax(value: bytes) -> bool:
    return _HOST.fullmatch(value) is not None


class PartialHead:
    """Incomplete request headers, validated incrementally so that the cost stays linear."""

    def __init__(self) -> None:
        self.data = bytearray()
        self._parser = HttpRequestParser(HeadCollector())
        self._in_target = True

    def feed(self, piece: bytes) -> bool:
        """Append bytes. Return True once the headers are complete; raise `BadHead` if invalid."""
        data = self.data
        search_start = max(0, len(data) - len(END) + 1)
        data += piece
        if data.find(END, search_start, BYTES_MAX + len(END)) >= 0:
            return True
        if len(data) > BYTES_MAX:
            if data.find(b"\r\n", 0, BYTES_MAX) < 0:
                raise BadRequest("uri_too_long", f"The URI is longer than {BYTES_MAX} bytes.", 414)
            detail = f"The request headers are larger than {BYTES_MAX} bytes."
            raise BadRequest("headers_too_large", detail, 431)
        if self._in_target:
            line, separator, rest = piece.partition(b"\r")
            self._in_target = not separator
            piece = _escape_non_ascii(line) + separator + rest
        feed_parser(self._parser, piece)
        return False


def guess_path(block: bytes) -> bytes:
    """Extract the path from a malformed request if possible, or return "/"."""
    words = block.partition(b"\r\n")[0].split(b" ")
    return words[1] if len(words) > 1 and words[1].startswith(b"/") else b"/"


def _escape_non_ascii(line: bytes) -> bytes:
    """Percent-encode non-ASCII bytes in a request line. Clients send them; llhttp rejects them."""
    return _NON_ASCII.sub(lambda byte: b"%%%02X" % byte[0][0], line)


def feed_parser(parser: HttpRequestParser, data: bytes) -> None:
    try:
        parser.feed_data(data)
    except HttpParserUpgrade:
        pass  # Ignore the Upgrade header.
    except HttpParserError as error:
        if isinstance(error.__context__, BadRequest):
            raise error.__context__ from None  # Raised by `on_header`.
        reasons = (reason for pattern, reason in REASONS if re.search(pattern, str(error).lower()))
        raise BadHead(next(reasons, BAD_LINE)) from None
