"""Byte ranges for GET and HEAD (RFC 9110 §14).

One range in bytes is supported. A client that asks for several ranges, or for another unit, gets
the whole file, as §14.2 allows.

`werkzeug.http` would refuse `bytes=-100` for a shorter file, and ignore `bytes=-0`. The RFC and AWS
do the opposite.
"""

import re

from dynamo.errors import CallersFault

_SINGLE_RANGE = re.compile(r"bytes=[ \t]*(\d*)-(\d*)[ \t]*", re.ASCII | re.IGNORECASE)
_DIGITS_MAX = 18
"""Longer numbers exceed any file size, and would be slow to parse."""


class RangeNotSatisfiable(CallersFault):
    """The requested range is outside the file."""

    code = "unsatisfiable_range"
    http_status = 416

    def __init__(self, size: int) -> None:
        super().__init__(f"The range lies outside the file, which has {size} bytes.")
        self.size = size
        self.http_headers = ((b"Content-Range", b"bytes */%d" % size),)


def parse_range(header: str, size: int) -> tuple[int, int] | None:
    """Parse a Range header into a half-open byte range, or None for the whole file.

    Raise `RangeNotSatisfiable` if the range is outside the file.
    """
    match = _SINGLE_RANGE.fullmatch(header)
    if match is None:
        return None
    first_byte, last_byte = map(_parse_offset, match.groups())
    if first_byte is None and last_byte is not None:
        start = max(0, size - last_byte)  # `bytes=-N` are the last N bytes.
        stop = size
    elif first_byte is not None and (last_byte is None or first_byte <= last_byte):
        start = first_byte
        stop = size if last_byte is None else min(last_byte + 1, size)
    else:
        return None
    if start >= size:
        raise RangeNotSatisfiable(size)
    return start, stop


def matches_if_range(if_range: str | None, etag: str) -> bool:
    """Return True if `If-Range` is absent or matches the ETag (RFC 9110 §13.1.5).

    Dates never match, because a file can change twice in a second (§8.8.2.2).
    """
    return if_range is None or if_range == etag


def _parse_offset(digits: str) -> int | None:
    if not digits:
        return None
    return int(digits) if len(digits) <= _DIGITS_MAX else 10**_DIGITS_MAX
