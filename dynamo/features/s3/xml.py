"""Parses and generates S3 XML. String building is seven times faster than an XML library."""

import re
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Literal, Protocol
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from dynamo.features.s3.errors import XML_CONTENT_TYPE, XML_DECLARATION, S3Error
from dynamo.features.s3.validation.documents import strip_unknown_elements
from dynamo.http.errors import HttpResponse
from dynamo.text.xml_tree import parse_xml_tree

NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
_ILLEGAL_CHAR = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
"""Matches characters that XML 1.0 cannot contain."""

_NEEDS_ESCAPE = re.compile("[^ -%'-;=?-\ud7ff]")
"""Matches a superset of the characters that `escape_text` escapes."""

XML_ITEMS_MAX = 50_000
"""Maximum XML tags and attributes per request, to bound parse time. Enough for 1000 deletes."""


class IgnoredElementLog(Protocol):
    """Implemented by `S3Call`, which the command line and nodes without an S3 port do not load."""

    def record_ignored(self, kind: Literal["element"], name: str, /) -> None: ...


class ListedKey(str):
    """An object key in a listing, which must be escaped losslessly so that clients can request
    it."""

    __slots__ = ()


def element(name: str, value: object = None, *children: str) -> str:
    """Return an element with text, or with children. A value of None stands for no text."""
    if value is None and not children:
        return f"<{name}/>"
    return f"<{name}>{'' if value is None else escape_text(value)}{''.join(children)}</{name}>"


def text_elements(**values: object) -> str:
    """Return one element with text for each argument, in their order."""
    return "".join([element(name, value) for name, value in values.items()])


def escape_text(value: object) -> str:
    """Escape a value for XML, replacing illegal characters with question marks.

    In a `ListedKey` they become character references, as on AWS, although some parsers reject
    those.
    """
    if isinstance(value, bool):
        return "true" if value else "false"
    string = str(value)
    if not _NEEDS_ESCAPE.search(string):  # Fast path: a listing has thousands of values.
        return string
    # A parser would read a bare carriage return as a line feed.
    string = escape(string, {"\r": "&#13;"})
    return _ILLEGAL_CHAR.sub(_char_reference if isinstance(value, ListedKey) else "?", string)


def _char_reference(match: re.Match[str]) -> str:
    return f"&#{ord(match[0])};"


def xml_response(
    root_tag: str, children: Iterable[str], headers: Iterable[tuple[bytes, bytes]] = ()
) -> HttpResponse:
    """Return a response with one element of the S3 namespace."""
    body = f'<{root_tag} xmlns="{NAMESPACE}">{"".join(children)}</{root_tag}>'
    return HttpResponse(200, [XML_CONTENT_TYPE, *headers], XML_DECLARATION + body.encode())


def parse_xml(
    body: bytes,
    root_tag: str,
    call: IgnoredElementLog | None = None,
    *,
    error_code: str = "MalformedXML",
    max_items: int = XML_ITEMS_MAX,
) -> ElementTree.Element:
    """Parse and validate an XML body, and return its root element without namespaces.

    Raise `S3Error` with the code `error_code` for malformed XML, a wrong root, too many elements, a
    DTD or a schema violation (`validation.documents`). Unknown elements are recorded for `call`.
    """
    # Estimate attributes by quotes too, because object keys may contain many `=`.
    quotes = body.count(b'"') + body.count(b"'")
    if body.count(b"<") + min(body.count(b"="), quotes // 2) > max_items:
        raise S3Error(400, error_code, "The body has too many elements.")
    try:
        root = parse_xml_tree(body)
    except ValueError as parse_error:
        raise S3Error(400, error_code, f"The body is not valid XML. It {parse_error}.") from None
    if root.tag != root_tag:
        raise S3Error(400, error_code, f"The body must be a {root_tag} element.")
    ignored_tags = strip_unknown_elements(root, error_code)
    if call is not None:
        for name in ignored_tags:
            call.record_ignored("element", name)
    return root


def child_text(parent: ElementTree.Element, name: str) -> str | None:
    return parent.findtext(name)


def read_date(text: str, code: str) -> int:
    """Parse an ISO 8601 date into epoch milliseconds, or raise `S3Error` with `code`."""
    try:
        # XML allows only the form with hyphens, and Python also reads the one without.
        moment = datetime.fromisoformat(text.strip() if "-" in text[:5] else "")
        moment = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
        return int(moment.timestamp() * 1000)
    except ValueError, OverflowError:
        raise S3Error(400, code, "A date must have the format ISO 8601.") from None
