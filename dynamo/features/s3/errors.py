"""Errors of the S3 API: their codes and their statuses."""

from collections.abc import Sequence

from dynamo.errors import (
    AccessDenied,
    BadRequest,
    BucketExists,
    BucketMigrating,
    CallersFault,
    DynamoError,
    LockChanged,
    NoSuchBucket,
    NoSuchFile,
    PreconditionFailed,
    StorageFull,
    TooLarge,
    TooManyBuckets,
    Unavailable,
    UnsupportedFeature,
)
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.post_policy import BadFormPolicy
from dynamo.features.s3.multipart.errors import InvalidPart, NoSuchUpload, PartTooSmall
from dynamo.http.errors import MethodNotAllowed, error_status
from dynamo.rest.ranges import RangeNotSatisfiable

XML_CONTENT_TYPE = (b"Content-Type", b"application/xml")
XML_DECLARATION = b'<?xml version="1.0" encoding="UTF-8"?>\n'


class S3Error(CallersFault):
    """An error with a code that S3 clients know."""

    def __init__(
        self,
        status: int,
        code: str,
        detail: str,
        headers: Sequence[tuple[bytes, bytes]] = (),
    ) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code
        self.headers = headers
        self.http_status = status


class InvalidSetting(BadRequest):
    """A bucket setting that both APIs refuse, with the status and code for S3 clients."""

    def __init__(self, detail: str, s3_code: str = "InvalidRequest", s3_status: int = 400) -> None:
        super().__init__("bad_settings", detail)
        self.s3_code = s3_code
        self.s3_status = s3_status


def invalid_argument(detail: str) -> S3Error:
    return S3Error(400, "InvalidArgument", detail)


def invalid_request(detail: str) -> S3Error:
    return S3Error(400, "InvalidRequest", detail)


def malformed_xml(detail: str) -> S3Error:
    return S3Error(400, "MalformedXML", detail)


def not_implemented(detail: str) -> S3Error:
    return S3Error(501, "NotImplemented", detail)


_ACCESS_CODES = {
    "unknown_key": (403, "InvalidAccessKeyId"),
    "key_expired": (403, "ExpiredToken"),
    "session_expired": (400, "ExpiredToken"),
    "session_revoked": (403, "InvalidAccessKeyId"),
    "bad_session": (400, "InvalidToken"),
    "wrong_signature": (403, "SignatureDoesNotMatch"),
    "clock_differs": (403, "RequestTimeTooSkewed"),
    "bad_signature": (400, "AuthorizationHeaderMalformed"),
    "bad_link": (400, "AuthorizationQueryParametersError"),
    "bad_credentials": (400, "InvalidArgument"),
    "no_hash": (400, "InvalidRequest"),
}
"""S3 status and code for authentication errors. Unlisted errors become `AccessDenied`."""

_BAD_REQUEST_CODES = {
    "digest_mismatch": "BadDigest",
    "bad_digest": "InvalidDigest",
    "incomplete_body": "IncompleteBody",
    "missing_field": "InvalidRequest",
    "bad_form": "MalformedPOSTRequest",
    "customer_key_missing": "InvalidRequest",
    "customer_key_unused": "InvalidRequest",
    "bad_request": "InvalidRequest",
}
_CODES_OF_400 = {
    "request_timeout": "RequestTimeout",
    "headers_too_large": "RequestHeaderSectionTooLarge",
    "uri_too_long": "RequestHeaderSectionTooLarge",
}
"""Errors that AWS reports as 400, although HTTP defines a more specific status."""

_CODES: dict[type[BaseException], str] = {
    NoSuchBucket: "NoSuchBucket",
    NoSuchFile: "NoSuchKey",
    NoSuchUpload: "NoSuchUpload",
    InvalidPart: "InvalidPart",
    PartTooSmall: "EntityTooSmall",
    LockChanged: "OperationAborted",
    BucketMigrating: "InvalidBucketState",
    BucketExists: "BucketAlreadyExists",
    TooManyBuckets: "TooManyBuckets",
    PreconditionFailed: "PreconditionFailed",
    RangeNotSatisfiable: "InvalidRange",
    MethodNotAllowed: "MethodNotAllowed",
    UnsupportedFeature: "NotImplemented",
    Unavailable: "SlowDown",
    StorageFull: "SlowDown",
    PolicyError: "MalformedPolicy",
    BadFormPolicy: "InvalidPolicyDocument",
}


def status_and_code_of(error: BaseException) -> tuple[int, str]:
    """Return the status and the S3 code of an error. Bugs in this program are `InternalError`."""
    if isinstance(error, S3Error):
        return error.status, error.code
    if isinstance(error, InvalidSetting):
        return error.s3_status, error.s3_code
    status = error_status(error)
    if status is None or not isinstance(error, DynamoError):
        return 500, "InternalError"
    if isinstance(error, AccessDenied):
        return _ACCESS_CODES.get(error.code, (403, "AccessDenied"))
    if isinstance(error, BadRequest):
        if error.code in _CODES_OF_400:
            return 400, _CODES_OF_400[error.code]
        return status, _BAD_REQUEST_CODES.get(error.code, "InvalidArgument")
    if isinstance(error, TooLarge):
        return 400, "EntityTooLarge"
    if isinstance(error, CallersFault) and status == 507:
        return 403, "QuotaExceeded"  # Clients would retry a 5xx status.
    for error_class in type(error).__mro__:
        if error_class in _CODES:
            return status, _CODES[error_class]
    return status, "InvalidRequest" if status < 500 else "InternalError"
