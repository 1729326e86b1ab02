"""Classifies S3 errors from a mirror's target, and adds advice for the operator."""

from __future__ import annotations

import re
from collections.abc import Mapping
from html import unescape
from typing import NamedTuple

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed

_MESSAGE_CHARS_MAX = 300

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

_GENERIC_DENIAL = re.compile(r"(access denied|not entitled|forbidden.*)?\.?", re.IGNORECASE)
_NEW_KEY_ADVICE = "Give the mirror a new key with `dynamo mirror add` or `dynamo remote add`."


class FailedRequestInfo(NamedTuple):
    """The request details needed to explain an error response."""

    method: str = ""
    key: str = ""
    query: Mapping[str, str] = {}
    key_id: str = ""
    is_temporary: bool = False
    """True if the access key has a session token."""


_UNKNOWN_REQUEST = FailedRequestInfo()


class StoreRefused(DeliveryFailed):
    """An error response from the target."""

    def __init__(
        self, response: TargetResponse, request: FailedRequestInfo = _UNKNOWN_REQUEST
    ) -> None:
        self.request = request
        self.store_code, self.store_message = (
            _find_element_text(response.body, name) for name in (b"Code", b"Message")
        )
        self.status = status = (
            response.status if response.status >= 300 else _STATUS_OF_CODE.get(self.store_code, 400)
        )
        self.subject = "key_id" if response.status == 403 else ""
        self.date = response.headers.get(b"date", b"").decode("latin-1")
        self.region = _find_region(response, self.store_message)
        message = f"The target returned {response.status} {self.store_code}".strip()
        message += f": {self.store_message.rstrip('.')}." if self.store_message else "."
        # Backblaze B2's message for an exhausted quota.
        is_busy = "cap exceeded" in self.store_message
        is_busy |= status in (401, 429, 502, 503, 504, 507) or 300 <= status < 400
        # Garage mentions a bad signature only in the message, not in the code.
        self.is_signature_error = (
            status == 403 and "signature" in f"{self.store_code} {self.store_message}".lower()
        )
        # The signature of one file may fail because of its name or its headers.
        is_target_wide = self.store_code in _TARGET_WIDE_CODES or (
            self.is_signature_error and not request.key
        )
        super().__init__(
            f"{message} {self._make_advice()}".strip(), is_down=is_busy or is_target_wide
        )

    def _make_advice(self) -> str:
        code = self.store_code
        request = self.request
        if code in _TOKEN_CODES or (code == "InvalidAccessKeyId" and request.is_temporary):
            if not request.is_temporary:
                return "The access key is temporary, so its session token is required."
            return (
                f"The temporary key has expired, or its session token is wrong. {_NEW_KEY_ADVICE}"
            )
        if code == "InvalidAccessKeyId" or "No such key" in self.store_message:
            return (
                f"The key id sent was {request.key_id!r}. Write a dot in an id as %2E, and include "
                "the session token of a temporary key."
            )
        if self.is_signature_error:
            return "A proxy may have changed the request." if request.key else "Check the secret."
        if 300 <= self.status < 400:
            region_hint = f"The bucket is in region {self.region!r}. " if self.region else ""
            return f"{region_hint}Redirects are not followed, so use the bucket's own endpoint."
        if code == "NoSuchKey" and request.method and not request.key:
            return "If the hostname starts with the bucket name, use a path-style URL instead."
        if not code and request.method not in ("", "HEAD"):
            return (
                "This is not an S3 error response. It may come from a proxy, another kind of "
                "server, or a port that requires https."
            )
        if code == "MetadataTooLarge":
            return "Reduce the metadata of the source file."
        # A more specific message indicates another cause, such as a lock, KMS or a quota.
        if self.status == 403 and request.key_id and _GENERIC_DENIAL.fullmatch(self.store_message):
            return _describe_missing_permission(request) if code in ("AccessDenied", "") else ""
        return ""


def is_error_document(body: bytes) -> bool:
    """Return True if a body is an S3 error document, which can follow status 200."""
    return bool(re.match(rb"\s*(<\?xml[^>]*>\s*)?<Error[\s>]", body))


def _describe_missing_permission(request: FailedRequestInfo) -> str:
    method = request.method
    query = request.query
    verb = {"GET": "Get", "HEAD": "Get", "DELETE": "Delete"}.get(method, "Put")
    if request.key:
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
    message = f"The key needs the permission s3:ListBucket{'Versions' * ('versions' in query)} for "
    if prefix:
        return f"{message}the prefix {prefix!r}."
    return f"{message}the whole bucket. If it is limited to one prefix, mirror BUCKET/PREFIX."


def _find_region(response: TargetResponse, message: str) -> str:
    match = re.search("expecting '([^']*)'", message)
    candidates = (
        response.headers.get(b"x-amz-bucket-region", b"").decode("latin-1"),
        _find_element_text(response.body, b"Region"),
        match[1] if match else "",
    )
    return next(
        (region for region in candidates if re.fullmatch(r"[\w-]{1,64}", region, re.ASCII)), ""
    )


def _find_element_text(body: bytes, name: bytes) -> str:
    """Return the printable text of an element in an S3 error document."""
    match = re.search(rb"<%b>([^<]{0,%d})" % (name, _MESSAGE_CHARS_MAX), body)
    text = unescape(match[1].decode("utf-8", "replace")) if match else ""
    return "".join(char if char.isprintable() else " " for char in text)
