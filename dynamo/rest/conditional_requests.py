"""Conditional requests (RFC 9110 §13).

Preconditions are evaluated in the order of §13.2.2. ETags include their quotes, and ours are always
strong. Dates have one-second resolution, and invalid ones are ignored (§13.1.3, §13.1.4).

`werkzeug.http` is unsuitable: it accepts unquoted ETags and non-GMT dates, drops a whole list for
one malformed ETag, and raises on very large years.
"""

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_tz
from typing import Literal

from dynamo.errors import BadRequest, UnsupportedFeature
from dynamo.http.request import Request
from dynamo.kernel.model.conditions import Condition, Refusal, with_guard
from dynamo.kernel.model.dates import DateValidator
from dynamo.kernel.model.record import Version
from dynamo.rest.permissions import permissions_of

_ETAG = re.compile(r'\s*(?:(W/)?("[^"]*")|\*)\s*(?:,|\Z)')

WRITE_PRECONDITIONS = frozenset((b"if-match", b"if-none-match"))
"""Precondition headers supported on writes."""

READ_PRECONDITIONS = WRITE_PRECONDITIONS | {b"if-modified-since", b"if-unmodified-since"}
"""Precondition headers supported on reads."""

_ALL_PRECONDITIONS = READ_PRECONDITIONS | {b"if"}
_QUOTES = str.maketrans("", "", "\"'\\")

Outcome = Literal["serve", "not_modified", "failed"]


def evaluate_preconditions(
    etag: str,
    dates: DateValidator | None,
    *,
    if_match: str | None = None,
    if_unmodified_since: str | None = None,
    if_none_match: str | None = None,
    if_modified_since: str | None = None,
) -> Outcome:
    """Evaluate precondition headers against a file's ETag and date. "failed" means 412."""
    if if_match is not None:
        if not _matches_etag(if_match, etag, weak=False):
            return "failed"
    elif if_unmodified_since is not None and dates is not None:
        since_s = parse_date(if_unmodified_since)
        if since_s is not None and dates.is_modified_since(since_s):
            return "failed"
    if if_none_match is not None:
        return "not_modified" if _matches_etag(if_none_match, etag, weak=True) else "serve"
    if if_modified_since is not None and dates is not None:
        since_s = parse_date(if_modified_since)
        if since_s is not None and dates.is_unmodified_since(since_s):
            return "not_modified"
    return "serve"


def is_not_modified(request: Request, etag: str) -> bool:
    """Return True if If-None-Match matches `etag`, so that the response can be 304."""
    return _matches_etag(request.header(b"if-none-match") or "", etag, weak=True)


def is_etag_list(header: str) -> bool:
    """Return True if a header is `*` or a list of ETags in quotes."""
    offset = 0
    while match := _ETAG.match(header, offset):
        offset = match.end()
    return 0 < offset == len(header)


def parse_date(text: str) -> int | None:
    """Return an HTTP date in seconds since the epoch, or None if it is not valid."""
    try:
        parsed = parsedate_tz(text)
        if parsed is None or parsed[9]:
            return None
        return int(datetime(*parsed[:6], tzinfo=UTC).timestamp())
    except ValueError, OverflowError, IndexError, TypeError:
        return None


def _matches_etag(header: str, etag: str, *, weak: bool) -> bool:
    """Match `etag` against `*` or an ETag list, stopping at the first malformed item."""
    offset = 0
    while offset < len(header):
        match = _ETAG.match(header, offset)
        if match is None:
            return False
        weak_prefix, tag = match.groups()
        if tag is None:
            return True
        if (weak or weak_prefix is None) and tag == etag:
            return True
        offset = match.end()
    return False


def has_etags(header: str | None) -> bool:
    """Return True if a precondition header lists ETags rather than `*`."""
    return unquote_star(header) not in (None, "*")


def unquote_star(header: str | None) -> str | None:
    """Treat a quoted `*` as the wildcard, because some clients quote every value.

    As an ETag it would match nothing, and a create-only write would overwrite the file.
    """
    return "*" if header is not None and _strip_quotes(header).removeprefix("W/") == "*" else header


def quote_etags(header: str | None) -> str | None:
    """Normalize the quoting of an ETag list. S3 clients often omit or double the quotes."""
    header = unquote_star(header)
    if header is None or is_etag_list(header):
        return header
    return ", ".join(_quote_etag(_strip_quotes(tag)) for tag in header.split(","))


def _strip_quotes(tag: str) -> str:
    return tag.translate(_QUOTES).strip()


def _quote_etag(tag: str) -> str:
    if tag == "*":
        return tag
    return f'W/"{tag[2:]}"' if tag.startswith("W/") else f'"{tag}"'


async def authorize_etag_comparison(request: Request, bucket: str, key: str) -> None:
    """Require read permission for a write that compares ETags, which reveal content."""
    fields = request.head.fields
    if any(has_etags(request.header(name)) for name in WRITE_PRECONDITIONS if name in fields):
        await permissions_of(request).require_readable(bucket, key)


def build_guarded_condition(
    request: Request,
    bucket: str,
    key: str,
    if_match: str | None,
    if_none_match: str | None,
    visible_etag: Callable[[str], str] = str,
) -> Condition | None:
    """Build a write precondition, including any ownership check from access control."""
    guard = permissions_of(request).write_guard(bucket, key)
    return with_guard(build_condition(if_match, if_none_match, visible_etag), guard)


def build_condition(
    if_match: str | None, if_none_match: str | None, visible_etag: Callable[[str], str] = str
) -> Condition | None:
    """Build a write precondition from If-Match and If-None-Match, or return None.

    `visible_etag` maps a stored ETag to the unquoted one that clients see.
    """
    if if_match is None and if_none_match is None:
        return None

    def condition(current_version: Version | None) -> Refusal | None:
        if current_version is None:
            return None if if_match is None else "missing"
        etag = f'"{visible_etag(current_version.etag)}"'
        outcome = evaluate_preconditions(etag, None, if_match=if_match, if_none_match=if_none_match)
        return None if outcome == "serve" else "differs"

    return condition


async def parse_write_precondition(request: Request, bucket: str, key: str) -> Condition | None:
    """Return a write's precondition, including any ownership check from access control, or None."""
    fields = request.head.fields
    if b"if-match" not in fields and b"if-none-match" not in fields:
        return permissions_of(request).write_guard(bucket, key)
    conditions = [unquote_star(request.header(name)) for name in (b"if-match", b"if-none-match")]
    if not all(header is None or is_etag_list(header) for header in conditions):
        raise BadRequest("bad_header", "A condition must be * or ETags, each in double quotes.")
    if b"x-dynamo-context" in fields:
        raise BadRequest("bad_header", "Send a condition or X-Dynamo-Context, but not both.")
    await authorize_etag_comparison(request, bucket, key)
    return build_guarded_condition(request, bucket, key, conditions[0], conditions[1])


def reject_unsupported_conditions(
    fields: Mapping[bytes, bytes], supported: frozenset[bytes]
) -> None:
    """Reject partial writes and preconditions not in `supported`. Ignoring them could lose data."""
    if not supported.issuperset(fields.keys() & _ALL_PRECONDITIONS):
        raise UnsupportedFeature(
            "This condition is not supported here. A PUT or DELETE of a file under /v1 takes "
            "If-Match and If-None-Match."
        )
    if b"content-range" in fields:
        raise BadRequest("bad_header", "Partial writes (Content-Range) are not supported.")
