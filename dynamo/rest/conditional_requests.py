"""Conditional requests (RFC 9110 §13).

`evaluate` checks `If-Match`, `If-None-Match` and their relatives with dates, in the order of
§13.2.2. An ETag has its quotes, and ours are never weak. Dates are compared in whole seconds, as
HTTP has no finer ones. A date that cannot be parsed is ignored (§13.1.3, §13.1.4).

`werkzeug.http` reads these headers in other ways. It takes ETags without quotes and dates in other
zones, loses a whole list for one broken ETag, and raises an error for a very large year.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_tz
from typing import Literal

from dynamo.errors import BadRequest, NotOffered
from dynamo.http.request import Request
from dynamo.kernel.model.conditions import Condition, Refusal, with_guard
from dynamo.kernel.model.record import Version
from dynamo.rest.permissions import rights_of

_TAG = re.compile(r'\s*(?:(W/)?("[^"]*")|\*)\s*(?:,|\Z)')

OF_WRITES = frozenset((b"if-match", b"if-none-match"))
"""The headers with conditions that a write can heed."""

OF_READS = OF_WRITES | {b"if-modified-since", b"if-unmodified-since"}
"""The headers with conditions that a read heeds."""

_ALL = OF_READS | {b"if"}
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
        if (weak or mark is None) and tag == etag:
            return True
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


def admit_condition(
    request: Request,
    bucket: str,
    key: str,
    if_match: str | None,
    if_none_match: str | None,
    shown: Callable[[str], str] = str,
) -> Condition | None:
    """Return the condition of a write, as `write_condition` does, if the client may ask for it.

    The answer to a condition with ETags tells something of the content. So raise `AccessDenied` if
    the client may not read the file.
    """
    if has_tags(if_match) or has_tags(if_none_match):
        rights_of(request).require("GetObject", bucket, key)
    guard = rights_of(request).guard_of(bucket, key)
    return with_guard(write_condition(if_match, if_none_match, shown), guard)


def write_condition(
    if_match: str | None, if_none_match: str | None, shown: Callable[[str], str] = str
) -> Condition | None:
    """Return the condition that these headers put on a write, or None if there is neither.

    `shown` turns the stored ETag of a version into the one that the client sees, without quotes.
    """
    if if_match is None and if_none_match is None:
        return None

    def condition(current: Version | None) -> Refusal | None:
        if current is None:
            return None if if_match is None else "missing"
        etag = f'"{shown(current.etag)}"'
        outcome = evaluate(etag, None, if_match=if_match, if_none_match=if_none_match)
        return None if outcome == "serve" else "differs"

    return condition


def read_condition(request: Request, bucket: str, key: str) -> Condition | None:
    """Return the condition that `If-Match` and `If-None-Match` put on a write, or None.

    It includes the guard that the client's right may depend on.
    """
    fields = request.head.fields
    if b"if-match" not in fields and b"if-none-match" not in fields:
        return rights_of(request).guard_of(bucket, key)
    given = [unquote_star(request.header(name)) for name in (b"if-match", b"if-none-match")]
    if not all(each is None or is_tag_list(each) for each in given):
        raise BadRequest("bad_header", "A condition must be * or ETags, each in double quotes.")
    if b"x-dynamo-context" in fields:
        raise BadRequest("bad_header", "Send a condition or X-Dynamo-Context, but not both.")
    return admit_condition(request, bucket, key, given[0], given[1])


def refuse_conditional_write(fields: Mapping[bytes, bytes], heeded: frozenset[bytes]) -> None:
    """Refuse a write with a condition that is not `heeded`, or for a part of a file.

    A client that relied on an ignored condition would lose data.
    """
    if not heeded.issuperset(fields.keys() & _ALL):
        raise NotOffered(
            "This condition is not supported here. A PUT or DELETE of a file under /v1 takes "
            "If-Match and If-None-Match."
        )
    if b"content-range" in fields:
        raise BadRequest("bad_header", "Partial writes (Content-Range) are not supported.")
