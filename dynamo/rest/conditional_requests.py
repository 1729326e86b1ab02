"""Conditional requests, and byte ranges for GET and HEAD (RFC 9110 §13 and §14).

`evaluate` checks `If-Match`, `If-None-Match` and their relatives with dates, in the order of
§13.2.2. An ETag is the text of the header, with its quotes. Dates are compared in whole seconds, as
HTTP has no finer ones. A date that cannot be parsed is ignored (§13.1.3, §13.1.4).

`parse_range` supports one range in bytes. A client that asks for several ranges, or for another
unit, gets the whole file, as §14.2 allows.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime
from email.utils import parsedate_tz
from typing import Literal

from dynamo.errors import CallersFault
from dynamo.kernel.model.conditions import Condition, Refusal
from dynamo.kernel.model.record import Version

_TAG = re.compile(r'\s*(?:(W/)?("[^"]*")|\*)\s*(?:,|\Z)')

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


def is_tag_list(header: str) -> bool:
    """Return True if a header is `*` or a list of ETags in quotes."""
    at = 0
    while found := _TAG.match(header, at):
        at = found.end()
    return 0 < at == len(header)


def strong_match(tag: str, etag: str) -> bool:
    """Compare two ETags strongly (§8.8.3.2). They match if they are equal and not weak."""
    return tag == etag and not etag.startswith("W/")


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


_SINGLE = re.compile(r"[Bb][Yy][Tt][Ee][Ss]=[ \t]*(\d*)-(\d*)[ \t]*", re.ASCII)
_DIGITS_MAX = 18
"""A number with more digits is beyond any file's size. To convert a very long one would be slow."""


class RangeNotSatisfiable(CallersFault):
    """A range that contains no byte of the file, which has `size` bytes."""

    code = "unsatisfiable_range"
    http_status = 416

    def __init__(self, size: int) -> None:
        super().__init__(f"The range lies outside the file, which has {size} bytes.")
        self.size = size
        self.http_headers = ((b"Content-Range", b"bytes */%d" % size),)


def parse_range(header: str, size: int) -> tuple[int, int] | None:
    """Return the first byte of the range in `header` and the byte behind its last one.

    Return None if the whole file is to be sent. Raise `RangeNotSatisfiable` if the range has no
    byte of the file.
    """
    found = _SINGLE.fullmatch(header)
    if found is None:
        return None
    first, last = found.groups()
    if len(first) > _DIGITS_MAX or len(last) > _DIGITS_MAX:
        return _far(first, size)
    if not first:
        return _suffix(last, size)
    start = int(first)
    stop = int(last) + 1 if last else size
    if stop <= start and last:
        return None
    if start >= size:
        raise RangeNotSatisfiable(size)
    return start, min(stop, size)


def applies(if_range: str | None, etag: str) -> bool:
    """Return True if `If-Range` allows a range to be sent (§13.1.5).

    It must have the file's ETag. Otherwise the client may have bytes of another version, and needs
    the whole file. A date proves nothing, because a file can change twice in a second (§8.8.2.2).
    """
    return if_range is None or strong_match(if_range, etag)


def _suffix(last: str, size: int) -> tuple[int, int] | None:
    """Return the range for `bytes=-N`, the last N bytes."""
    if not last:
        return None
    count = int(last)
    if count == 0 or size == 0:
        raise RangeNotSatisfiable(size)
    return max(0, size - count), size


def _far(first: str, size: int) -> tuple[int, int]:
    """Return the range if one of its numbers has more digits than any file's size."""
    if not first:
        if size == 0:
            raise RangeNotSatisfiable(size)
        return 0, size
    if len(first) > _DIGITS_MAX or int(first) >= size:
        raise RangeNotSatisfiable(size)
    return int(first), size
