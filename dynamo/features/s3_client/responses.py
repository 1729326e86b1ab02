"""Parses the errors and ETags of another S3 store."""

import re
from collections.abc import Mapping
from html import unescape
from typing import NamedTuple

from dynamo.text.shortening import shorten_message

Headers = Mapping[bytes, bytes]
"""Headers by lower-case name."""

_TEXT_CHARS_MAX = 500
_DECODED_BYTES_MAX = 4096

_STATUS_OF_CODE = {
    "InternalError": 500,
    "ServiceUnavailable": 503,
    "SlowDown": 503,
    "NotImplemented": 501,
    "PreconditionFailed": 412,
    "ConditionalRequestConflict": 409,
    "NoSuchKey": 404,
    "NoSuchUpload": 404,
    "AccessDenied": 403,
}
"""Effective HTTP status of errors embedded in a 200 response. The default is 400."""

TOKEN_CODES = ("ExpiredToken", "InvalidToken", "InvalidTokenId", "TokenRefreshRequired")
KEY_CODES = (
    *TOKEN_CODES,
    *("InvalidAccessKeyId", "AllAccessDisabled", "AccountProblem", "UserSuspended", "NotEntitled"),
)
"""The errors that every request of the same access key gets."""


class ErrorResponse(NamedTuple):
    """What a store says in an error. Its texts are printable."""

    status: int
    code: str = ""
    message: str = ""
    region: str = ""
    """The bucket's region, if the store names it."""

    date: str = ""

    @classmethod
    def parse(cls, status: int, headers: Headers, body: bytes) -> ErrorResponse:
        """Read an error in XML, in the JSON of MinIO's admin API, or in the headers of a HEAD."""
        code = _find_text(body, b"Code") or _make_printable(headers.get(b"x-minio-error-code", b""))
        message = _find_text(body, b"Message")
        return cls(
            status if status >= 300 else _STATUS_OF_CODE.get(code, 400),
            code,
            message,
            _find_region(headers, body, message),
            headers.get(b"date", b"").decode("latin-1"),
        )

    @property
    def is_redirect(self) -> bool:
        return 300 <= self.status < 400

    @property
    def is_over_cap(self) -> bool:
        """True if a daily limit of Backblaze B2 is reached, which it reports with status 403."""
        return "cap exceeded" in self.message

    def describe(self, subject: str, status: int) -> str:
        """Return a sentence such as "The source returned 403 AccessDenied: Access Denied."."""
        text = f"{subject} returned {status} {self.code}".strip()
        return f"{text}: {self.message.rstrip('.')}." if self.message else f"{text}."

    def explain_redirect(self) -> str:
        region_hint = f"The bucket is in region {self.region!r}. " if self.region else ""
        return f"{region_hint}Redirects are not followed, so use the bucket's own endpoint."


def is_error_document(body: bytes) -> bool:
    """Return True if a body is an S3 error document, which can follow status 200."""
    return bool(re.match(rb"\s*(<\?xml[^>]*>\s*)?<Error[\s>]", body))


def unquote_etag(etag: str) -> str:
    return etag.removeprefix("W/").strip('"')


def _find_region(headers: Headers, body: bytes, message: str) -> str:
    match = re.search("expecting '([^']*)'", message)
    candidates = (
        headers.get(b"x-amz-bucket-region", b"").decode("latin-1"),
        _find_text(body, b"Region"),
        match[1] if match else "",
    )
    return next(
        (region for region in candidates if re.fullmatch(r"[\w-]{1,64}", region, re.ASCII)), ""
    )


def _find_text(body: bytes, name: bytes) -> str:
    match = re.search(rb'<%b>([^<]*)|"%b": ?"([^"]*)"' % (name, name), body)
    return _make_printable(match[1] or match[2] or b"") if match else ""


def _make_printable(data: bytes) -> str:
    text = unescape(data[:_DECODED_BYTES_MAX].decode("utf-8", "replace"))
    printable_text = "".join(char if char.isprintable() else " " for char in text)
    return shorten_message(printable_text, _TEXT_CHARS_MAX)
