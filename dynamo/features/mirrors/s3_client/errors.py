"""Classifies S3 errors from a mirror's target, and adds advice for the operator."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.s3_client.responses import KEY_CODES, TOKEN_CODES, ErrorResponse
from dynamo.text.redaction import quote_target_text

_TARGET_WIDE_CODES = frozenset(
    (
        *KEY_CODES,
        *("NoSuchBucket", "RequestTimeTooSkewed", "AuthorizationHeaderMalformed"),
        *("QuotaExceeded", "XMinioAdminBucketQuotaExceeded"),
    )
)
"""Error codes that affect the whole target rather than one file."""

_GENERIC_DENIAL = re.compile(r"(access denied|not entitled|forbidden.*)?\.?", re.IGNORECASE)
_ENCRYPTION_ADVICE = (
    "With a KMS key it also needs kms:GenerateDataKey, and a policy that allows uploads without an "
    "encryption header. If a policy demands SSE-S3, it needs s3:GetEncryptionConfiguration."
)
_NEW_KEY_ADVICE = "Give the mirror a new key with `dynamo mirror add` or `dynamo remote add`."


class FailedRequestInfo(NamedTuple):
    """The request details needed to explain an error response."""

    method: str = ""
    key: str = ""
    query: Mapping[str, str] = frozendict()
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
        self.error = error = ErrorResponse.parse(response.status, response.headers, response.body)
        self.store_code = error.code
        self.store_message = error.message
        self.status = status = error.status
        self.subject = "key_id" if response.status == 403 else ""
        quoted = error._replace(message=quote_target_text(error.message))
        message = quoted.describe("The target", response.status)
        is_busy = error.is_over_cap or error.is_redirect or status in (401, 429, 502, 503, 504, 507)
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
        if code in TOKEN_CODES or (code == "InvalidAccessKeyId" and request.is_temporary):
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
        if self.error.is_redirect:
            return self.error.explain_redirect()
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


def _describe_missing_permission(request: FailedRequestInfo) -> str:
    method = request.method
    query = request.query
    verb = {"GET": "Get", "HEAD": "Get", "DELETE": "Delete"}.get(method, "Put")
    if request.key:
        action = verb + "Object" + ("Version" if "versionId" in query else "")
        action += "Tagging" if "tagging" in query else ""
        advice = f"The key needs the permission s3:{action} on the target."
        return f"{advice} {_ENCRYPTION_ADVICE}" if action == "PutObject" else advice
    if "versioning" in query:
        return f"The key needs the permission s3:{verb}BucketVersioning on the target."
    if method == "PUT":
        return "The target bucket does not exist. Create it, or grant the key s3:CreateBucket."
    prefix = query.get("prefix", "")
    action = "ListBucketVersions" if "versions" in query else "ListBucket"
    message = f"The key needs the permission s3:{action} for "
    if prefix:
        return f"{message}the prefix {prefix!r}."
    return f"{message}the whole bucket. If it is limited to one prefix, mirror BUCKET/PREFIX."
