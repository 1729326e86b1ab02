"""Rejects the request headers that an operation can neither honour nor ignore."""

from __future__ import annotations

import re
from functools import lru_cache

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksums import SIZES
from dynamo.features.s3.errors import invalid_argument, not_implemented
from dynamo.features.s3.storage_classes import check_storage_class
from dynamo.features.s3.validation.rules import CREATING, WRITING, Rejection, always, is_enabled

_ENCRYPTION = (
    "server-side-encryption"
    "(-aws-kms-key-id|-context|-bucket-key-enabled|-customer-(algorithm|key|key-md5))?"
)
_LOCK = "object-lock-(mode|retain-until-date|legal-hold)"
_CONDITION = "if-(match|none-match|(un)?modified-since)"
_SIZE_OR_TIME = "if-match-(size|last-modified-time)"

_DELETING = "DeleteObjects?"
_UNCONDITIONAL = "(Create|Abort)MultipartUpload|UploadPart|DeleteObjects"
_CHANGING_OBJECTS = f"{CREATING}|{_DELETING}|{_UNCONDITIONAL}|CompleteMultipartUpload"
_CONFIGURING = "(Put|Delete)(?!Objects?$).*"

_RANGE_FROM_START = re.compile(r"(?:bytes[ =]?)?(?:0-(-?[0-9]{1,18})|\*)/([0-9]{1,18})")


def _is_partial_range(call: S3Call, value: str) -> bool:
    match = _RANGE_FROM_START.fullmatch(value)
    if match is None:
        return is_enabled(call, value)
    return int(match[1] or -1) + 1 < int(match[2])


def _is_inside_zip(call: S3Call, value: str) -> bool:
    return is_enabled(call, value) and ".zip" in (call.key or call.query.get("prefix", ""))


def _is_tag(call: S3Call, value: str) -> bool:
    return value not in ("", "*")


def _is_sent(call: S3Call, value: str) -> bool:
    return value not in ("", "false")


_REJECTIONS = (
    # Conditions.
    Rejection("if-(none-)?match", _UNCONDITIONAL, always),
    Rejection("if-none-match", _DELETING, always),
    Rejection("if-(un)?modified-since", _CHANGING_OBJECTS, always),
    Rejection("if-match", _CONFIGURING, _is_tag),
    Rejection("if-none-match|if-unmodified-since", _CONFIGURING),
    Rejection(f"x-amz-{_SIZE_OR_TIME}", f"(?!DeleteObject$){WRITING}", always),
    Rejection(f"x-amz-(?!meta-|{_SIZE_OR_TIME}$|copy-source-{_CONDITION}$)(\\w+-)*if-.*", WRITING),
    Rejection("x-goog-if-.*", WRITING),
    Rejection("x-amz-mfa", _DELETING, is_enabled),
    # Locks and encryption. With MinIO's headers, the body is already encrypted.
    Rejection(f"x-amz-(?!{_LOCK}$)object-lock-.*", CREATING, is_enabled),
    Rejection(f"x-amz-(?!{_ENCRYPTION}$)server-side-encryption.*", CREATING, is_enabled),
    Rejection("x-minio-(replication|internal)-(server-side-)?encrypt.*", CREATING, is_enabled),
    # A part of an object would replace the whole, or the reverse.
    Rejection("content-range", "PutObject", _is_partial_range),
    Rejection("x-amz-write-offset-bytes", _CHANGING_OBJECTS, _is_sent),
    Rejection("x-amz-copy-source-range", "PutObject|CopyObject", _is_sent),
    # These select another operation.
    Rejection("x-amz-rename-source.*|x-minio-fanout-list", CREATING, _is_sent),
    Rejection("x-amz-meta-snowball-auto-extract", CREATING, is_enabled),
    Rejection("x-minio-force-delete", _DELETING, is_enabled),
    Rejection("x-minio-source-replication-check", _CHANGING_OBJECTS, is_enabled),
    Rejection("x-minio-extract", "(Get|Head)Object|ListObjects.*", _is_inside_zip),
)

_STORAGE_CLASS = "x-amz-storage-class"
_LOCK_ENABLED = "x-amz-bucket-object-lock-enabled"

_EXTENSIONS = ("x-amz-", "x-minio-", "x-goog-")
_KNOWN = re.compile(
    f"x-amz-(?:meta-.*|{_LOCK}|(copy-source-)?{_ENCRYPTION}|{_SIZE_OR_TIME}"
    f"|checksum-(algorithm|mode|type|{'|'.join(SIZES)})|copy-source(-range|-{_CONDITION})?"
    "|(metadata|tagging)-directive|tagging|acl|grant-.*|storage-class|website-redirect-location"
    "|content-sha256|date|decoded-content-length|trailer|mp-object-size|sdk-.*|user-agent"
    "|(source-)?expected-bucket-owner|object-(ownership|attributes)|max-parts|part-number-marker"
    "|bucket-(namespace|object-lock-enabled)|bypass-governance-retention|security-token"
    "|transition-default-minimum-object-size)"
)
"""Extension headers that are not reported as ignored. This has no effect on the response."""


def check_headers(call: S3Call, operation: str) -> None:
    """Raise `S3Error` for a header that the operation with this AWS name must not ignore."""
    rejections, unknown_headers = _classify(operation, tuple(call.fields))
    for name, rejection in rejections:
        if rejection.applies(call, _value_of(call, name).lower()):
            raise not_implemented(f"The header {name} is not supported in {operation}.")
    if _STORAGE_CLASS.encode() in call.fields and re.fullmatch(CREATING, operation):
        check_storage_class(_value_of(call, _STORAGE_CLASS))
    if operation == "CreateBucket":
        lock_enabled = _value_of(call, _LOCK_ENABLED).lower()
        if lock_enabled != "true" and is_enabled(call, lock_enabled):
            raise invalid_argument(f"{_LOCK_ENABLED} must be true or false.")
    for name in unknown_headers:
        call.record_ignored("header", name)


@lru_cache(maxsize=100)  # A client sends the same header names with each request.
def _classify(
    operation: str, raw_names: tuple[bytes, ...]
) -> tuple[list[tuple[str, Rejection]], list[str]]:
    """Return the headers that have a rule for this operation, and the unknown extensions."""
    names = [name.decode("latin-1") for name in raw_names]
    rejections = [
        (name, rule) for name in names for rule in _REJECTIONS if rule.matches(name, operation)
    ]
    return rejections, [
        name for name in names if name.startswith(_EXTENSIONS) and not _KNOWN.fullmatch(name)
    ]


def _value_of(call: S3Call, name: str) -> str:
    return call.fields.get(name.encode("latin-1"), b"").decode("latin-1")
