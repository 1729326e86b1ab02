"""Streaming parser for HTML forms (RFC 7578).

`MultipartFormReader` yields parts in order, and the caller must read each before requesting the
next. Backpressure keeps memory use constant for files of any size. The part count and text field
size are limited.
"""

import re
from collections import deque
from collections.abc import AsyncIterator, Iterable, Mapping
from email.utils import decode_rfc2231
from urllib.parse import unquote

import attrs
from multipart import (
    MultipartError,
    MultipartSegment,
    ParserLimitReached,
    PushMultipartParser,
    parse_options_header,
)

from dynamo.api.fields import WriteQuery
from dynamo.errors import BadRequest, TooLarge
from dynamo.http.request import Request
from dynamo.http.request_body import SMALL_READ, StreamingBody, read_all
from dynamo.rest.digests import with_signed_hash_check
from dynamo.rest.queries import parse_urlencoded
from dynamo.rest.write_headers import SUPPORTED_ON_PART, read_small_body, reject_unsupported_headers
from dynamo.runtime.byte_source import ByteSource

V1_OPTIONS = frozenset((*WriteQuery.__annotations__, "version"))
"""Query parameters of `/v1`, which forms reject instead of silently ignoring."""
PARTS_MAX = 32
FIELD_BYTES_MAX = 20 * 1024
URLENCODED_BYTES_MAX = 256 * 1024
BOUNDARY_CHARS_MAX = 200
_READ_BYTES = 64 * 1024
_OPTION = re.compile(r';\s*([\w*]+)=("[^"]*"|[^;]*)')


@attrs.define(eq=False)
class FormPart:
    """A part of a form: a plain field or a file. Its bytes are read as from a `ByteSource`."""

    name: str

    filename: str | None
    """The file's name as the client sent it, None for a plain field."""

    fields: dict[bytes, bytes]
    """The part's headers by lower-case name, without Content-Disposition, which names the part."""

    _form: MultipartFormReader

    length: int | None = None
    """Always None, because a part's length is unknown until its closing boundary."""
    _buffer: deque[bytes] = attrs.field(factory=deque, init=False)
    _ended: bool = attrs.field(default=False, init=False)

    async def read(self, size: int) -> bytes:
        body = self._form.body
        if isinstance(body, StreamingBody) and size > SMALL_READ:
            return await body.gather(size, self._read_piece)
        pieces: list[bytes] = []
        while size and (piece := await self._read_piece(size)):
            pieces.append(piece)
            size -= len(piece)
        return b"".join(pieces)

    async def _read_piece(self, bytes_max: int) -> bytes:
        """Return the next bytes of the part, or b"" at its end."""
        while self._buffer or await self._fill_buffer():
            piece = self._buffer.popleft()
            if len(piece) > bytes_max:
                self._buffer.appendleft(piece[bytes_max:])
            if piece:
                return piece[:bytes_max]
        return b""

    async def skip(self) -> None:
        self._buffer.clear()
        while await self._fill_buffer():
            self._buffer.clear()

    async def _fill_buffer(self) -> bool:
        """Wait for more bytes of the part. Return False at its end."""
        if self._ended:
            return False
        event = await self._form.next_event()
        if event is None:
            self._ended = True
            return False
        assert isinstance(event, bytes | bytearray)
        self._buffer.append(bytes(event))
        return True


class MultipartFormReader:
    """The parts of one multipart body."""

    def __init__(
        self,
        body: ByteSource,
        boundary: str,
        parts_max: int = PARTS_MAX,
        supported: frozenset[bytes] = SUPPORTED_ON_PART,
        request_headers: Mapping[bytes, bytes] = frozendict(),
    ) -> None:
        """`supported` lists the headers that a part may have (see `reject_unsupported_headers`).

        If `request_headers` have a signed SHA-256, a mismatch fails the final read.
        """
        self.body = body
        self._checked_body = with_signed_hash_check(body, request_headers)
        self._events: deque[MultipartSegment | bytes | None] = deque()
        self._finished = False
        self._supported = supported
        try:
            self._parser = PushMultipartParser(boundary, max_segment_count=parts_max)
        except MultipartError:
            raise _malformed_form_error() from None

    async def parts(self) -> AsyncIterator[FormPart]:
        """Yield the parts in order. Skip what the caller has not read of the previous one."""
        while not await self._read_until_event():
            segment = await self.next_event()
            assert isinstance(segment, MultipartSegment)
            part = FormPart(*_parse_name_and_filename(segment), _parse_headers(segment), self)
            reject_unsupported_headers(part.fields, self._supported)
            yield part
            await part.skip()

    async def next_event(self) -> MultipartSegment | bytes | None:
        """Return the next event: the headers of a part, some of its bytes, or None at its end."""
        if await self._read_until_event():
            raise BadRequest("bad_form", "The form ended in the middle of a part.")
        return self._events.popleft()

    async def _read_until_event(self) -> bool:
        """Read until the parser has an event. Return True if the form has ended instead."""
        while not self._events and not self._finished:
            data = await self._checked_body.read(_READ_BYTES)
            try:
                if data:
                    self._events.extend(self._parser.parse(data))
                else:
                    self._finished = True
                    self._parser.close()
            except ParserLimitReached:
                detail = "The form has too many parts, or a part has too many or too long headers."
                raise BadRequest("bad_form", detail) from None
            except MultipartError:
                raise _malformed_form_error() from None
        return not self._events


def multipart_boundary(request: Request) -> str | None:
    """Return the boundary of a multipart form, or None if the request has another type."""
    content_type, options = parse_options_header(request.header(b"content-type") or "")
    if content_type != "multipart/form-data":
        return None
    boundary = options.get("boundary", "")
    if not boundary or len(boundary) > BOUNDARY_CHARS_MAX:
        raise BadRequest("bad_form", "The multipart Content-Type has no usable boundary.")
    return str(boundary)


async def read_field(part: FormPart) -> bytes:
    """Return the value of a plain field. Raise `TooLarge` above `FIELD_BYTES_MAX`."""
    return await read_all(part, FIELD_BYTES_MAX, f"form field {part.name!r}")


async def read_fields(request: Request) -> dict[str, bytes]:
    """Read a multipart or URL-encoded form and return its plain fields. Skip files."""
    fields: dict[str, bytes] = {}
    boundary = multipart_boundary(request)
    if boundary is not None:
        form = MultipartFormReader(request.body, boundary, request_headers=request.head.fields)
        async for part in form.parts():
            if part.filename is None:
                add_field(fields, part.name, await read_field(part))
        return fields
    body = await read_small_body(request, URLENCODED_BYTES_MAX, "form")
    content_type, _ = parse_options_header(request.header(b"content-type") or "")
    # `curl -d` calls JSON a form too, and a file's name can lead a copy here, with `&name=` in it.
    is_json = b"{" in body.partition(b"&")[0].partition(b"=")[0]
    if body and (content_type != "application/x-www-form-urlencoded" or is_json):
        raise BadRequest(
            "bad_form", "Send multipart/form-data or application/x-www-form-urlencoded."
        )
    for name, value in parse_urlencoded(body, "bad_form"):
        if len(value) > FIELD_BYTES_MAX:
            raise TooLarge("form field", FIELD_BYTES_MAX)
        add_field(fields, name.decode("utf-8", "replace"), value)
    return fields


def add_field(fields: dict[str, bytes], name: str, value: bytes) -> None:
    """Add a form field, rejecting duplicates and `/v1` parameters."""
    reject_v1_options((name,))
    if name in fields:
        raise BadRequest("bad_form", f"The form has the field {name!r} twice.")
    fields[name] = value


def reject_v1_options(names: Iterable[str]) -> None:
    """Reject `/v1` parameters such as `w`, so that no client relies on an ignored quorum.

    Other unknown names, such as a submit button's, are harmless.
    """
    for name in names:
        if name in V1_OPTIONS:
            raise BadRequest(
                "bad_form",
                f"The parameter {name!r} has no effect here. Only requests under `/v1` support it.",
            )


def _parse_name_and_filename(segment: MultipartSegment) -> tuple[str, str | None]:
    """Return the name of a part, and that of its file.

    RFC 7578 forbids `filename*=` and `name*=` (RFC 2231), so `multipart` ignores them. But urllib3
    before 1.25 sends only these for a name that is not ASCII, and .NET sends both forms.
    """
    options = _OPTION.findall(segment.header("Content-Disposition", ""))
    encoded = {
        name.lower(): _decode_rfc8187_value(value) for name, value in options if name[-1] == "*"
    }
    return encoded.get("name*", segment.name or ""), encoded.get("filename*") or segment.filename


def _decode_rfc8187_value(value: str) -> str:
    """Return the text in a value such as `utf-8''b%C3%BCro` (RFC 8187)."""
    charset, _, text = decode_rfc2231(value.strip().strip('"'))
    return unquote(text, "latin-1" if (charset or "").lower() == "iso-8859-1" else "utf-8")


def _parse_headers(segment: MultipartSegment) -> dict[bytes, bytes]:
    """Return a part's headers by lower-case name, without Content-Disposition."""
    fields = {name.lower().encode(): value.strip().encode() for name, value in segment.headerlist}
    fields.pop(b"content-disposition", None)
    return fields


def _malformed_form_error() -> BadRequest:
    return BadRequest(
        "bad_form",
        "The form is not valid multipart. It may be truncated, or its boundary may not match its "
        "Content-Type. Let the client set that header itself, as `curl -F` does.",
    )
