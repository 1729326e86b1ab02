"""The conditions that clients put on writes and deletes: `If-Match` and `If-None-Match`.

`dynamo.rest.conditional_requests` compares them with a file, also for reads.
"""

from __future__ import annotations

from collections.abc import Callable

from dynamo.http.request import Request
from dynamo.kernel.model.conditions import Condition, with_guard
from dynamo.rest.client_rights import rights_of
from dynamo.rest.conditional_requests import is_tag_list, write_condition

OF_WRITES = frozenset((b"if-match", b"if-none-match"))
"""The headers with conditions that a write can heed."""

OF_READS = OF_WRITES | {b"if-modified-since", b"if-unmodified-since"}
"""The headers with conditions that a read heeds."""

_QUOTES = str.maketrans("", "", "\"'\\")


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
