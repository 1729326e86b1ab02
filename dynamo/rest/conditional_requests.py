"""Conditional requests (RFC 9110 §13).

`evaluate` checks `If-Match`, `If-None-Match` and their relatives with dates, in the order of
§13.2.2. An ETag is the text of the header, with its quotes. Dates are compared in whole seconds, as
HTTP has no finer ones. A date that cannot be parsed is ignored (§13.1.3, §13.1.4).

`werkzeug.http` reads these headers in other ways. It takes ETags without quotes and dates in other
zones, loses a whole list for one broken ETag, and raises an error for a very large year.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from email.utils import parsedate_tz
from typing import Literal

from dynamo.http.request import Request

_TAG = re.compile(r'\s*(?:(W/)?("[^"]*")|\*)\s*(?:,|\Z)')

OF_WRITES = frozenset((b"if-match", b"if-none-match"))
"""The headers with conditions that a write can heed."""

OF_READS = OF_WRITES | {b"if-modified-since", b"if-unmodified-since"}
"""The headers with conditions that a read heeds."""

_QUOTES = str.maketrans("", "", "\"'\\")

Outcome = Literal["serve", "not_modified", "failed"]


def evaluate(
    etag: str,
    modified_s: int | None,
    *,
    if_match: str | None = None,
    if_unmodified_since: str | None = None,
    if_none_match: str | None = None,
    if_modified_since: str | None = None,
) -> Outcome:
    """Return how to answer a conditional GET or HEAD.

    `etag` and `modified_s` (seconds since the epoch) describe the file, the others are the
    request's headers. "failed" means 412 Precondition Failed.
    """
    if if_match is not None:
        if not _any_match(if_match, etag, weak=False):
            return "failed"
    elif if_unmodified_since is not None and modified_s is not None:
        limit = parse_date(if_unmodified_since)
        if limit is not None and modified_s > limit:
            return "failed"
    if if_none_match is not None:
        return "not_modified" if _any_match(if_none_match, etag, weak=True) else "serve"
    if if_modified_since is not None and modified_s is not None:
        limit = parse_date(if_modified_since)
        if limit is not None and modified_s <= limit:
            return "not_modified"
    return "serve"


def is_known(request: Request, etag: str) -> bool:
    """Return True if the client has the content with this ETag already, so that 304 will do."""
    return _any_match(request.header(b"if-none-match") or "", etag, weak=True)


def is_tag_list(header: str) -> bool:
    """Return True if a header is `*` or a list of ETags in quotes."""
    at = 0
    while found := _TAG.match(header, at):
        at = found.end()
    return 0 < at == len(header)


def parse_date(text: str) -> int | None:
    """Return an HTTP date in seconds since the epoch, or None if it is not valid."""
    try:
        parsed = parsedate_tz(text)
        if parsed is None or parsed[9]:
            return None
        return int(datetime(*parsed[:6], tzinfo=UTC).timestamp())
    except (ValueError, OverflowError, IndexError, TypeError):
        return None


def _any_match(header: str, etag: str, *, weak: bool) -> bool:
    """Return True if `header`, a list of ETags or `*`, contains `etag`.

    A malformed list contains nothing from its first error on.
    """
    at = 0
    while at < len(header):
        found = _TAG.match(header, at)
        if found is None:
            return False
        mark, tag = found.groups()
        if tag is None:
            return True
        if (weak or mark is None) and tag == etag.removeprefix("W/"):
            return weak or not etag.startswith("W/")
        at = found.end()
    return False


def has_tags(header: str | None) -> bool:
    """Return True if a condition names ETags, and not just any file."""
    return unquote_star(header) not in (None, "*")


def unquote_star(header: str | None) -> str | None:
    """Return `*` for a star in quotes, and any other header as it is.

    Some clients put every value in quotes. As an ETag, the star would match no file, so a write
    "only if new" would replace one.
    """
    return "*" if header is not None and _bare(header).removeprefix("W/") == "*" else header


def quote_tags(header: str | None) -> str | None:
    """Return an `If-Match` or `If-None-Match` header in the form that HTTP demands.

    Many S3 clients send an ETag without its quotes, and some add a second pair.
    """
    header = unquote_star(header)
    if header is None or is_tag_list(header):
        return header
    return ", ".join(_quote(_bare(tag)) for tag in header.split(","))


def _bare(tag: str) -> str:
    return tag.translate(_QUOTES).strip()


def _quote(tag: str) -> str:
    if tag == "*":
        return tag
    return f'W/"{tag[2:]}"' if tag.startswith("W/") else f'"{tag}"'
