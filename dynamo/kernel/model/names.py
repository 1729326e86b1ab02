"""Validation and URL encoding of bucket names and keys.

Both are stored exactly as sent. Slashes and dots in a key have no special meaning.
"""

import re
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes

from dynamo.api.limits import BUCKET_BYTES_MAX, KEY_BYTES_MAX
from dynamo.errors import BadRequest

_FORBIDDEN = re.compile(r"[/\x00-\x1f\x7f-\x9f]")
_BROKEN_ESCAPE = re.compile(rb"%(?![0-9A-Fa-f]{2})")


def check_bucket(name: str) -> str:
    """Return the name if it is valid for a bucket. Otherwise raise `BadRequest`."""
    if not name:
        raise BadRequest("missing_field", "The bucket's name is empty.")
    if _FORBIDDEN.search(name):
        raise _bad_name("A bucket name must not contain slashes or control characters.")
    if _utf8_size(name) > BUCKET_BYTES_MAX:
        raise _bad_name(f"A bucket name must not exceed {BUCKET_BYTES_MAX} bytes of UTF-8.")
    return name


def check_key(key: str) -> str:
    """Return the key if it is valid for a file. Otherwise raise `BadRequest`."""
    if not key:
        raise BadRequest("missing_field", "The file's name is empty.")
    if "\0" in key:
        raise _bad_name("A file name must not contain a NUL character.")
    if _utf8_size(key) > KEY_BYTES_MAX:
        raise _bad_name(f"A file name must not exceed {KEY_BYTES_MAX} bytes of UTF-8.")
    return key


def check_prefix(prefix: str) -> str:
    """Return a valid key prefix unchanged. Otherwise raise `BadRequest`."""
    return prefix and check_key(prefix)


def decode_text(encoded: bytes) -> str:
    """Return the text of UTF-8 bytes. Raise `BadRequest` if they are not valid UTF-8."""
    try:
        return encoded.decode()
    except UnicodeDecodeError:
        raise _bad_name("A name is not valid UTF-8.") from None


def decode_path(encoded: bytes) -> str:
    """Decode part of a URL's path. Percent escapes are decoded exactly once."""
    if b"%" in encoded:
        if _BROKEN_ESCAPE.search(encoded):
            raise _bad_name("A percent sign in the path is not followed by two hexadecimal digits.")
        encoded = unquote_to_bytes(encoded)
    return decode_text(encoded)


@lru_cache(maxsize=1000)  # Nearly all requests are for the same few buckets.
def decode_bucket(encoded: str) -> str:
    """Decode and validate the bucket name in a URL path. Raises `BadRequest`."""
    return check_bucket(decode_path(encoded.encode()))


def decode_key(encoded: str) -> str:
    """Decode and validate the key in a URL path. Raises `BadRequest`."""
    return check_key(decode_path(encoded.encode()) if "%" in encoded else encoded)


def encode_segment(name: str) -> str:
    """Return the name as one segment of a URL's path.

    Slashes are escaped. So are the names `.` and `..`, because a client would take them for
    directories.
    """
    if name in (".", ".."):
        return "%2E" * len(name)
    return quote(name, safe="")


def encode_key(key: str) -> str:
    """Return the key as the last part of a URL's path, so that `decode_path` restores it.

    Slashes are kept, so that links look like paths. They are escaped only if a client would
    normalise the path, for example `a//b` or `a/../b`.
    """
    segments = key.split("/")
    if any(segment in ("", ".", "..") for segment in segments):
        return quote(key, safe="").replace(".", "%2E")
    return quote(key, safe="/")


def _utf8_size(name: str) -> int:
    try:
        return len(name.encode())
    except UnicodeEncodeError:
        raise _bad_name("A name is not valid Unicode.") from None


def _bad_name(detail: str) -> BadRequest:
    return BadRequest("bad_name", detail)
