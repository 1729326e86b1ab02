"""Classifies S3 errors from a mirror's target, and adds advice for the operator."""

from __future__ import annotations

import re
from collections.abc import Mapping
from html import unescape
from typing import NamedTuple

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed

_SHOWN_CHARS_MAX = 300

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

_TOKEN_CODES = ("ExpiredToken", "InvalidToken", "InvalidTokenId", "TokenRefreshRequired")
_TARGET_WIDE_CODES = frozenset(
    (
        *_TOKEN_CODES,
        *("NoSuchBucket", "InvalidAccessKeyId", "RequestTimeTooSkewed"),
        *("AuthorizationHeaderMalformed", "QuotaExceeded", "XMinioAdminBucketQuotaExceeded"),
        *("AllAccessDisabled", "AccountProblem", "UserSuspended", "NotEntitled"),
    )
)
"""Error codes that affect the whole target rather than one file."""

_ONLY_DENIED = re.compile(r"(access denied|not entitled|forbidden.*)?\.?", re.IGNORECASE)
_NEW_KEY = "Give the mirror a new key with `dynamo mirror add` or `dynamo remote add`."


class StoreRequest(NamedTuple):
    """The request details needed to explain an error response."""

    method: str = ""
    key: str = ""
    query: Mapping[str, str] = {}
    key_id: str = ""
    is_temporary: bool = False
    """True if the access key has a session token."""


_UNKNOWN = StoreRequest()


class StoreRefused(DeliveryFailed):
    """An error response from the target."""

    def __init__(self, answer: TargetResponse, asked: StoreRequest = _UNKNOWN) -> None:
        self.asked = asked
        self.store_code, self.said = (_find(answer.body, name) for name in (b"Code", b"Message"))
        self.status = status = (
            answer.status if answer.status >= 300 else _STATUS_OF_CODE.get(self.store_code, 400)
        )
        self.date = answer.headers.get(b"date", b"").decode("latin-1")
        self.region = _find_region(answer, self.said)
        text = f"The target returned {answer.status} {self.store_code}".strip()
        text += f": {self.said.rstrip('.')}." if self.said else "."
        is_busy = "cap exceeded" in self.said  # Backblaze B2's message for an exhausted quota.
        is_busy |= status in (401, 429, 502, 503, 504, 507) or 300 <= status < 400
        # Garage mentions a bad signature only in the message, not in the code.
        self.is_about_signature = (
            status == 403 and "signature" in f"{self.store_code} {self.said}".lower()
        )
        # The signature of one file may fail because of its name or its headers.
        is_of_all = self.store_code in _TARGET_WIDE_CODES or (
            self.is_about_signature and not asked.key
        )
        super().__init__(f"{text} {self._advise()}".strip(), is_down=is_busy or is_of_all)

    def _advise(self) -> str:
        code = self.store_code
        asked = self.asked
        if code in _TOKEN_CODES or (code == "InvalidAccessKeyId" and asked.is_temporary):
            if not asked.is_temporary:
                return "The access key is temporary, so its session token is required."
            return f"The temporary key has expired, or its session token is wrong. {_NEW_KEY}"
        if code == "InvalidAccessKeyId" or "No such key" in self.said:
            return (
                f"The key id sent was {asked.key_id!r}. Write a dot in an id as %2E, and include "
                "the session token of a temporary key."
            )
        if self.is_about_signature:
            return "A proxy may have changed the request." if asked.key else "Check the secret."
        if 300 <= self.status < 400:
            where = f"The bucket is in region {self.region!r}. " if self.region else ""
            return f"{where}Redirects are not followed, so use the bucket's own endpoint."
        if code == "NoSuchKey" and asked.method and not asked.key:
            return "If the hostname starts with the bucket name, use a path-style URL instead."
        if not code and asked.method not in ("", "HEAD"):
            return (
                "This is not an S3 error response. It may come from a proxy, another kind of "
                "server, or a port that requires https."
            )
        if code == "MetadataTooLarge":
            return "Reduce the metadata of the source file."
        # A more specific message indicates another cause, such as a lock, KMS or a quota.
        if self.status == 403 and asked.key_id and _ONLY_DENIED.fullmatch(self.said):
            return _describe_missing_permission(asked) if code in ("AccessDenied", "") else ""
        return ""


def is_error(body: bytes) -> bool:
    """Return True if a body is an S3 error document, which can follow status 200."""
    return bool(re.match(rb"\s*(<\?xml[^>]*>\s*)?<Error[\s>]", body))


def _describe_missing_permission(asked: StoreRequest) -> str:
    method = asked.method
    query = asked.query
    verb = {"GET": "Get", "HEAD": "Get", "DELETE": "Delete"}.get(method, "Put")
    if asked.key:
        action = verb + "Object" + "Version" * ("versionId" in query)
        return (
            f"The key needs the permission s3:{action}{'Tagging' * ('tagging' in query)} on the "
            "target."
        )
    if "versioning" in query:
        return f"The key needs the permission s3:{verb}BucketVersioning on the target."
    if method == "PUT":
        return "The target bucket does not exist. Create it, or grant the key s3:CreateBucket."
    prefix = query.get("prefix", "")
    text = f"The key needs the permission s3:ListBucket{'Versions' * ('versions' in query)} for "
    if prefix:
        return f"{text}the prefix {prefix!r}."
    return f"{text}the whole bucket. If it is limited to one prefix, mirror BUCKET/PREFIX."


def _find_region(answer: TargetResponse, message: str) -> str:
    expected = re.search("expecting '([^']*)'", message)
    candidates = (
        answer.headers.get(b"x-amz-bucket-region", b"").decode("latin-1"),
        _find(answer.body, b"Region"),
        expected[1] if expected else "",
    )
    return next((text for text in candidates if re.fullmatch(r"[\w-]{1,64}", text, re.ASCII)), "")


def _find(body: bytes, name: bytes) -> str:
    """Return the printable text of an element in an S3 error document."""
    found = re.search(rb"<%b>([^<]{0,%d})" % (name, _SHOWN_CHARS_MAX), body)
    text = unescape(found[1].decode("utf-8", "replace")) if found else ""
    return "".join(sign if sign.isprintable() else " " for sign in text)
