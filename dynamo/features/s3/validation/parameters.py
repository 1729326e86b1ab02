"""Rejects the query parameters that an operation can neither honour nor ignore."""

import re
from collections.abc import Collection
from functools import lru_cache
from urllib.parse import unquote_to_bytes

from dynamo.errors import BadRequest
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import invalid_argument, not_implemented
from dynamo.features.s3.validation.rules import (
    CREATE_OPERATIONS,
    WRITE_OPERATIONS,
    RejectionRule,
    is_enabled,
    is_present,
)
from dynamo.http.query import count_parameters, find_values
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.rest.v1.link_parameters import UPLOAD_LIMITS

_FILTERS = ("prefix", "delimiter")
_CURSORS = {
    "ListObjects": ("marker",),
    "ListObjectsV2": ("continuation-token", "start-after"),
    "ListObjectVersions": ("key-marker", "version-id-marker"),
    "ListMultipartUploads": ("key-marker", "upload-id-marker"),
}
_LIST_OPERATIONS = "|".join(_CURSORS)


def _is_only_cursor(call: S3Call, value: str) -> bool:
    return bool(value) and not any(map(call.query.get, _CURSORS[call.request.operation]))


def _is_other_filter(call: S3Call, value: str) -> bool:
    return bool(value) and all(value != call.query.get(name, "").lower() for name in _FILTERS)


def _is_version_selector(call: S3Call, value: str) -> bool:
    """Return False also for an application's own version number in the URL of a download."""
    return (
        bool(value) and "versionId" not in call.query and (is_version_id(value) or not call.is_read)
    )


def _is_not_default(call: S3Call, value: str) -> bool:
    return value not in ("", "false", "off", "private", "standard")


def _is_number(call: S3Call, value: str) -> bool:
    return value.isdigit()


def _is_sts_action(call: S3Call, value: str) -> bool:
    return value.startswith(("assumerole", "getcaller", "getsession", "getfederation"))


_REJECTIONS = (
    # Filters of other stores, misspelled filters, and the cursors of other listings.
    RejectionRule(
        "suffix|filter|regexp?|pattern|(match[-_]?)?glob|query|search|tags?", _LIST_OPERATIONS
    ),
    RejectionRule("(start|end)[-_]?offset|end[-_]?(marker|before)", _LIST_OPERATIONS),
    RejectionRule("prefix|delimiter", _LIST_OPERATIONS, _is_other_filter),
    RejectionRule(
        "(key[-_]?)?marker|start[-_]?after|continuation[-_]?token",
        _LIST_OPERATIONS,
        _is_only_cursor,
    ),
    # These restrict a change.
    RejectionRule("prefix", "DeleteBucket|DeleteObjects"),
    RejectionRule("id|tag[-_]?keys?", "DeleteBucket.+|DeleteObjectTagging"),
    RejectionRule("dry[-_]?run", "Delete.*", is_enabled),
    # Misspellings that would address the current version, or the whole object.
    RejectionRule("version[-_]?id", "(Get|Head|Delete)Object.*|PutObject.+", _is_version_selector),
    RejectionRule("upload[-_]?id", "DeleteObject"),
    RejectionRule("part[-_]?number", "(Get|Head|Put|Copy)Object", _is_number),
    # Headers, which a query can carry only in a presigned URL.
    RejectionRule("if-(match|none-match|unmodified-since)|x-(amz|goog)-if-.*", WRITE_OPERATIONS),
    RejectionRule("if-(match|unmodified-since)", "(Get|Head)Object"),
    RejectionRule("x-amz-(copy-source.*|write-offset-bytes|rename-source)", "PutObject|CopyObject"),
    RejectionRule(
        "x-amz-((bucket-)?object-lock.*|acl|grant-.*)",
        f"{CREATE_OPERATIONS}|CreateBucket",
        _is_not_default,
    ),
    RejectionRule("x-amz-(server-side-encryption.*|tagging|meta-.*)", CREATE_OPERATIONS),
    # These select another operation, of MinIO, Ceph, STS or directory buckets.
    RejectionRule("append", "PutObject|PostObject", is_enabled),
    RejectionRule("lambdaarn|select-type", "(Get|Head)Object"),
    RejectionRule(
        "replication-(metrics|check|reset|reset-status)", "ListObjects|CreateBucket", is_present
    ),
    RejectionRule("action", "ListBuckets", _is_sts_action),
    RejectionRule("usage|max-directory-buckets", "ListBuckets", is_present),
)

_KNOWN_PARAMETERS = re.compile(
    "prefix|encoding-type|list-type|fetch-owner|metadata|max-(keys|uploads|parts|buckets)"
    "|continuation-token|part-number-marker|bucket-region|response-.*|x-id"
    "|awsaccesskeyid|signature|expires|x-amz-(algorithm|credential|date|expires|signature"
    "|signedheaders|security-token|content-sha256|user-agent|checksum-.*|sdk-.*)"
)
"""Parameters that are not reported as ignored. This has no effect on the response."""


def check_parameters(call: S3Call, operation: str, sub_resources: Collection[str]) -> None:
    """Raise `S3Error` for a parameter that the operation with this AWS name must not ignore."""
    _reject_rest_link(call)
    query = call.request.head.query
    has_repeats = count_parameters(query) > len(call.query)
    selectors = (*_FILTERS, *_CURSORS[operation]) if operation in _CURSORS else ()
    for name, value in call.query.items():
        if name in sub_resources or name in selectors:
            if has_repeats and set(find_values(query, name.encode())) - {value.encode(), b""}:
                raise invalid_argument(f"The parameter {name} has several values. Send one.")
        elif name.lower().encode() not in call.fields:  # Otherwise it is checked as a header.
            rejections, is_known = _classify_parameter(name, operation)
            if rejections and any(rule.applies(call, value.lower()) for rule in rejections):
                raise not_implemented(f"The parameter {name} is not supported in {operation}.")
            if not is_known:
                call.record_ignored("parameter", name)


def _reject_rest_link(call: S3Call) -> None:
    """Reject a link for `/v1` with limits. Its signature is valid here if it names no port."""
    has_limits = not UPLOAD_LIMITS.isdisjoint(call.query)
    if has_limits and unquote_to_bytes(call.request.head.path).startswith(b"/v1/buckets/"):
        raise BadRequest(
            "misdirected", "This URL is for the port of the REST API, not for S3.", 421
        )


@lru_cache(maxsize=200)  # A client sends the same names with each request.
def _classify_parameter(name: str, operation: str) -> tuple[list[RejectionRule], bool]:
    """Return the rules for a parameter in this operation, and whether its name is known."""
    rejections = [rule for rule in _REJECTIONS if rule.matches(name.lower(), operation)]
    return rejections, bool(_KNOWN_PARAMETERS.fullmatch(name.lower()))
