"""Rejects the request headers that an operation can neither honour nor ignore."""

import re
from functools import lru_cache

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksum_sizes import CHECKSUM_SIZES
from dynamo.features.s3.errors import invalid_argument, not_implemented
from dynamo.features.s3.storage_classes import check_storage_class
from dynamo.features.s3.validation.rules import (
    CREATE_OPERATIONS,
    WRITE_OPERATIONS,
    RejectionRule,
    is_enabled,
    is_present,
)

_ENCRYPTION = (
    "server-side-encryption"
    "(-aws-kms-key-id|-context|-bucket-key-enabled|-customer-(algorithm|key|key-md5))?"
)
_LOCK = "object-lock-(mode|retain-until-date|legal-hold)"
_CONDITION = "if-(match|none-match|(un)?modified-since)"
_SIZE_OR_TIME = "if-match-(size|last-modified-time)"

_DELETE_OPERATIONS = "DeleteObjects?"
_UNCONDITIONAL_OPERATIONS = "(Create|Abort)MultipartUpload|UploadPart|DeleteObjects"
_OBJECT_WRITES = (
    f"{CREATE_OPERATIONS}|{_DELETE_OPERATIONS}|{_UNCONDITIONAL_OPERATIONS}|CompleteMultipartUpload"
)
_CONFIG_OPERATIONS = "(Put|Delete)(?!Objects?$).*"

_RANGE_FROM_START = re.compile(r"(?:bytes[ =]?)?(?:0-(-?[0-9]{1,18})|\*)/([0-9]{1,18})")


def _is_partial_range(call: S3Call, value: str) -> bool:
    match = _RANGE_FROM_START.fullmatch(value)
    if match is None:
        return is_enabled(call, value)
    return int(match[1] or -1) + 1 < int(match[2])


def _is_inside_zip(call: S3Call, value: str) -> bool:
    return is_enabled(call, value) and ".zip" in (call.key or call.query.get("prefix", ""))


def _is_etag(call: S3Call, value: str) -> bool:
    return value not in ("", "*")


def _is_set(call: S3Call, value: str) -> bool:
    return value not in ("", "false")


_REJECTIONS = (
    # Conditions.
    RejectionRule("if-(none-)?match", _UNCONDITIONAL_OPERATIONS, is_present),
    RejectionRule("if-none-match", _DELETE_OPERATIONS, is_present),
    RejectionRule("if-(un)?modified-since", _OBJECT_WRITES, is_present),
    RejectionRule("if-match", _CONFIG_OPERATIONS, _is_etag),
    RejectionRule("if-none-match|if-unmodified-since", _CONFIG_OPERATIONS),
    RejectionRule(f"x-amz-{_SIZE_OR_TIME}", f"(?!DeleteObject$){WRITE_OPERATIONS}", is_present),
    RejectionRule(
        f"x-amz-(?!meta-|{_SIZE_OR_TIME}$|copy-source-{_CONDITION}$)(\\w+-)*if-.*", WRITE_OPERATIONS
    ),
    RejectionRule("x-goog-if-.*", WRITE_OPERATIONS),
    RejectionRule("x-amz-mfa", _DELETE_OPERATIONS, is_enabled),
    # Locks and encryption. With MinIO's headers, the body is already encrypted.
    RejectionRule(f"x-amz-(?!{_LOCK}$)object-lock-.*", CREATE_OPERATIONS, is_enabled),
    RejectionRule(
        f"x-amz-(?!{_ENCRYPTION}$)server-side-encryption.*", CREATE_OPERATIONS, is_enabled
    ),
    RejectionRule(
        "x-minio-(replication|internal)-(server-side-)?encrypt.*", CREATE_OPERATIONS, is_enabled
    ),
    # A part of an object would replace the whole, or the reverse.
    RejectionRule("content-range", "PutObject", _is_partial_range),
    RejectionRule("x-amz-write-offset-bytes", _OBJECT_WRITES, _is_set),
    RejectionRule("x-amz-copy-source-range", "PutObject|CopyObject", _is_set),
    # These select another operation.
    RejectionRule("x-amz-rename-source.*|x-minio-fanout-list", CREATE_OPERATIONS, _is_set),
    RejectionRule("x-amz-meta-snowball-auto-extract", CREATE_OPERATIONS, is_enabled),
    RejectionRule("x-minio-force-delete", _DELETE_OPERATIONS, is_enabled),
    RejectionRule("x-minio-source-replication-check", _OBJECT_WRITES, is_enabled),
    RejectionRule("x-minio-extract", "(Get|Head)Object|ListObjects.*", _is_inside_zip),
)

_STORAGE_CLASS = "x-amz-storage-class"
_LOCK_ENABLED = "x-amz-bucket-object-lock-enabled"

_EXTENSIONS = ("x-amz-", "x-minio-", "x-goog-")
_KNOWN_HEADERS = re.compile(
    f"x-amz-(?:meta-.*|{_LOCK}|(copy-source-)?{_ENCRYPTION}|{_SIZE_OR_TIME}"
    f"|checksum-(algorithm|mode|type|{'|'.join(CHECKSUM_SIZES)})|copy-source(-range|-{_CONDITION})?"
    "|(metadata|tagging)-directive|tagging|acl|grant-.*|storage-class|website-redirect-location"
    "|content-sha256|date|decoded-content-length|trailer|mp-object-size|sdk-.*|user-agent"
    "|(source-)?expected-bucket-owner|object-(ownership|attributes)|max-parts|part-number-marker"
    "|bucket-(namespace|object-lock-enabled)|bypass-governance-retention|security-token"
    "|transition-default-minimum-object-size)"
)
"""Extension headers that are not reported as ignored. This has no effect on the response."""


def check_headers(call: S3Call, operation: str) -> None:
    """Raise `S3Error` for a header that the operation with this AWS name must not ignore."""
    rejections, unknown_headers = _classify_headers(operation, tuple(call.fields))
    for name, rejection in rejections:
        if rejection.applies(call, _header_value(call, name).lower()):
            raise not_implemented(f"The header {name} is not supported in {operation}.")
    if _STORAGE_CLASS.encode() in call.fields and re.fullmatch(CREATE_OPERATIONS, operation):
        check_storage_class(_header_value(call, _STORAGE_CLASS))
    if operation == "CreateBucket":
        lock_enabled = _header_value(call, _LOCK_ENABLED).lower()
        if lock_enabled != "true" and is_enabled(call, lock_enabled):
            raise invalid_argument(f"{_LOCK_ENABLED} must be true or false.")
    for name in unknown_headers:
        call.record_ignored("header", name)


@lru_cache(maxsize=100)  # A client sends the same header names with each request.
def _classify_headers(
    operation: str, raw_names: tuple[bytes, ...]
) -> tuple[list[tuple[str, RejectionRule]], list[str]]:
    """Return the headers that have a rule for this operation, and the unknown extensions."""
    names = [name.decode("latin-1") for name in raw_names]
    rejections = [
        (name, rule) for name in names for rule in _REJECTIONS if rule.matches(name, operation)
    ]
    return rejections, [
        name
        for name in names
        if name.startswith(_EXTENSIONS) and not _KNOWN_HEADERS.fullmatch(name)
    ]


def _header_value(call: S3Call, name: str) -> str:
    return call.fields.get(name.encode("latin-1"), b"").decode("latin-1")
