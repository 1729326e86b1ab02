"""Encodes header values for S3 providers that accept only ASCII."""

import base64
import re
from contextlib import suppress
from email.errors import HeaderParseError
from email.header import decode_header
from urllib.parse import quote_from_bytes

META = b"x-amz-meta-"

_PLAIN = re.compile(rb"([!-~]+( [!-~]+)*)?")
_FILE_NAME = re.compile(rb'\bfilename\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^;]*))', re.IGNORECASE)
_UTF8_WORDS = re.compile(r"(=\?UTF-8\?[BQ]\?[^?\s]*\?= ?)+", re.IGNORECASE)
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_WORD_CHARS = 11
"""Number of 4-byte characters that fit in a 75-character RFC 2047 encoded word."""


def is_plain(value: bytes) -> bool:
    """Return True if all providers sign and store this header value unchanged."""
    return bool(_PLAIN.fullmatch(value))


def encode_ascii(name: bytes, value: bytes) -> bytes:
    """Encode a header in ASCII: RFC 2047 for metadata (as on AWS and R2), RFC 8187 for
    filenames."""
    if is_plain(value):
        return value
    if name.startswith(META):
        text = value.decode()
        size = len(text) if len(value) <= 4 * _WORD_CHARS else _WORD_CHARS
        pieces = (text[start : start + size].encode() for start in range(0, len(text), size))
        return b" ".join(b"=?UTF-8?B?%b?=" % base64.b64encode(piece) for piece in pieces)
    if name == b"content-disposition" and b"filename*" not in value.lower():
        value = _FILE_NAME.sub(_encode_file_name, value)
    return re.sub(rb"[^ -~]", lambda match: b"%%%02X" % ord(match[0]), b" ".join(value.split()))


def is_same_header(name: bytes, source: bytes, target: bytes) -> bool:
    """Return True if the source and target values of a header are equivalent."""
    if target in (source, encode_ascii(name, source)):
        return True
    if name.startswith(META):
        return _decode_rfc2047(target) == _decode_rfc2047(source)
    # Providers normalize whitespace and case in these headers differently.
    is_list = name in (b"content-type", b"content-encoding", b"content-language", b"cache-control")
    return is_list and target.replace(b" ", b"").lower() == source.replace(b" ", b"").lower()


def decode_value(name: bytes, value: bytes) -> str:
    """Decode a header value returned by the target."""
    text = (_decode_rfc2047(value) if name.startswith(META) else value).decode(errors="replace")
    return re.sub("[\r\n\0]", " ", text)


def decode_metadata(text: str) -> str:
    """Return a metadata value as it was stored, from the form in which AWS and R2 send it.

    They encode only what is not ASCII. Any other value, and one that no header can hold, stays.
    """
    with suppress(UnicodeError):
        if _UTF8_WORDS.fullmatch(text):
            decoded = _decode_rfc2047(text.encode()).decode()
            if not decoded.isascii() and not _CONTROL.search(decoded):
                return decoded
    return text


def _encode_file_name(match: re.Match[bytes]) -> bytes:
    name = match[2].strip() if match[1] is None else re.sub(rb"\\(.)", rb"\1", match[1])
    return b"filename*=UTF-8''" + quote_from_bytes(name, "").encode()


def _decode_rfc2047(value: bytes) -> bytes:
    try:
        words = decode_header(value.decode("ascii"))
    except HeaderParseError, UnicodeDecodeError:
        return value
    return b"".join(word if isinstance(word, bytes) else word.encode() for word, _ in words)
