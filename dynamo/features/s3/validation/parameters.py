"""Rejects query parameters that ask for something that the operation does not do.

Listings, deletes and configuration changes accept only the parameters listed here: an ignored
filter would select the wrong objects. Other reads and uploads also accept unknown names, because
applications add their own parameters to the URLs of objects.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import invalid_argument, not_implemented
from dynamo.features.s3.validation.headers import is_harmless
from dynamo.http.query import count_parameters, find_values
from dynamo.rest.write_headers import STORED

_COMMON = ("prefix", "delimiter", "encoding-type", "max-keys", "fetch-owner", "metadata")
_LISTINGS = {
    "ListObjects": {*_COMMON, "list-type", "marker"},
    "ListObjectsV2": {*_COMMON, "list-type", "continuation-token", "start-after"},
    "ListObjectVersions": {*_COMMON, "key-marker", "version-id-marker"},
    "ListMultipartUploads": {*_COMMON, "key-marker", "upload-id-marker", "max-uploads"}
    - {"metadata"},
}
_OF_LISTINGS = frozenset[str]().union(*_LISTINGS.values())
_UPLOADS = frozenset(
    ("PutObject", "PostObject", "CreateMultipartUpload", "UploadPart", "CompleteMultipartUpload")
)

_HARMLESS = re.compile(
    r"x-.*|awsaccesskeyid|signature|expires|content-(md5|type)"  # AWS reserves x-* for clients.
    r"|allow-unordered|response-cache-control"  # A sorted, uncached listing satisfies them.
    r"|_.*|[0-9.]*|[tv]|ts|cb|time(stamp)?|nonce|rnd|rand(om)?|.*(cache|bust).*|utm_.*"
)
"""Signatures, hints and cache busters, in lower case."""

_NEVER_IGNORED = re.compile(
    r"(version|upload)[-_]?id|part[-_]?number|lambdaarn|append|select-type|max-directory-buckets"
)
"""Extensions, and misspellings that would address another version or the whole object."""


def check_parameters(call: S3Call, operation: str, sub_resources: Collection[str]) -> None:
    """Raise `S3Error` if the operation with this AWS name would ignore a query parameter."""
    query = call.request.head.query
    has_repeats = count_parameters(query) > len(call.query)
    for name, value in call.query.items():
        if name in sub_resources or name in _LISTINGS.get(operation, ()):
            if has_repeats and len(set(find_values(query, name.encode()))) > 1:
                raise invalid_argument(f"The parameter {name} has several values. Send one.")
        elif not _is_accepted(call, operation, name.lower(), value):
            raise not_implemented(f"The parameter {name} is not supported in {operation}.")


def _is_accepted(call: S3Call, operation: str, name: str, value: str) -> bool:
    if not is_harmless(name):
        # Header-like parameters of a presigned URL have already become headers, except those that
        # describe the signature or the empty body that was signed.
        is_signing = name.startswith(("x-amz-checksum-", "x-amz-content-sha256", "x-amz-date"))
        return is_signing or name.encode() in call.fields
    if _HARMLESS.fullmatch(name) or name.encode() in STORED.keys() & call.fields.keys():
        return True
    if operation in _LISTINGS:
        return not value and name in _OF_LISTINGS
    if operation == "ListBuckets" and name in ("action", "usage"):  # STS, and Ceph's statistics.
        return False
    return (call.is_read or operation in _UPLOADS) and not _NEVER_IGNORED.fullmatch(name)
