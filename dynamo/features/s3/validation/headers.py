"""Rejects request headers that ask for something that the operation does not do.

A write is rejected for any `x-amz-*` or `x-minio-*` header that is not listed here. Reads implement
all headers that AWS defines for them, so they are rejected only for MinIO's extensions.
"""

from __future__ import annotations

import re
from functools import lru_cache

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksums import SIZES
from dynamo.features.s3.errors import invalid_argument, not_implemented
from dynamo.features.s3.storage_classes import check_storage_class

_SIGNIFICANT = re.compile(
    "x-amz-|x-minio-|x-goog-if-|if-(match|none-match|(un)?modified-since)$|content-range$"
)

_IMPLEMENTED = re.compile(
    "x-amz-(?:meta-(?!snowball-auto-extract$).*|metadata-directive|tagging(-directive)?"
    "|content-sha256|date|decoded-content-length|trailer|mp-object-size"
    f"|checksum-(algorithm|mode|type|{'|'.join(SIZES)})"
    "|copy-source(-if-(match|none-match|(un)?modified-since))?"
    "|server-side-encryption(-aws-kms-key-id|-context|-bucket-key-enabled)?"
    "|(copy-source-)?server-side-encryption-customer-(algorithm|key|key-md5)"
    "|object-lock-(mode|retain-until-date|legal-hold)|(source-)?expected-bucket-owner"
    "|object-ownership|bucket-namespace|transition-default-minimum-object-size)",
    re.DOTALL,
)
"""Headers that the handlers evaluate wherever S3 defines them. They are accepted elsewhere too,
because clients repeat them in each request of a multipart upload."""

_HARMLESS = re.compile(
    # They describe the client, its credentials or a CDN.
    "x-amz-(?:sdk-.*|cf-.*|user-agent|api-version|te|client-token|security-token|account-id"
    "|algorithm|credential|expires|signature|signedheaders|region-set|source-(account|arn)"
    # They concern billing, annotations and confirmations, which do not exist here.
    "|request-payer|object-annotation-directive|bucket-object-lock-token"
    "|confirm-remove-self-bucket-access|skip-destination-validation"
    # Response headers, which copy tools send back with the metadata of the source.
    "|request-(id|charged)|id-2|version-id|expiration|restore|replication-status|bucket-region"
    "|tagging-count|mp-parts-count|missing-meta)"
)

_CREATING = frozenset(("PutObject", "PostObject", "CopyObject", "CreateMultipartUpload"))
_CONDITIONAL = frozenset(("PutObject", "PostObject", "CopyObject", "CompleteMultipartUpload"))
_GRANTS = ("read", "write", "read-acp", "write-acp", "full-control")
_ONLY_IN = {
    "if-match": _CONDITIONAL | {"DeleteObject"},
    "if-none-match": _CONDITIONAL,
    "x-amz-if-match-size": {"DeleteObject"},
    "x-amz-if-match-last-modified-time": {"DeleteObject"},
    "x-amz-copy-source-range": {"UploadPartCopy"},
    "x-amz-website-redirect-location": _CREATING,
    "content-range": {"UploadPart"},  # Browser uploaders describe each part with it.
    "x-minio-force-delete": {"DeleteBucket"},  # It fails unless the bucket is empty.
    **dict.fromkeys(
        ("x-amz-acl", *(f"x-amz-grant-{name}" for name in _GRANTS)),
        _CREATING | {"CreateBucket", "PutBucketAcl", "PutObjectAcl"},
    ),
}
"""Headers that only these operations accept."""

_BOOLEANS = ("x-amz-bucket-object-lock-enabled", "x-amz-bypass-governance-retention")
_DEFAULTS = {"x-amz-acl": "private", "x-amz-object-lock-event-hold": "off"}
_RANGE_FROM_START = re.compile("bytes 0-([0-9]{1,18})/([0-9]{1,18})")


def check_headers(call: S3Call, operation: str) -> None:
    """Raise `S3Error` if the operation with this AWS name would ignore a header of the call."""
    for name in _find_suspects(operation, call.is_read, tuple(call.fields)):
        value = call.fields[name.encode("latin-1")].decode("latin-1")
        if name == "x-amz-storage-class":
            check_storage_class(value)
        elif name in _BOOLEANS:
            if value.lower() not in ("true", "false", ""):
                raise invalid_argument(f"{name} must be true or false.")
        elif not _is_default(name, value.lower()):
            raise not_implemented(f"The header {name} is not supported in {operation}.")


def is_harmless(name: str) -> bool:
    """Return True if a header, named in lower case, never changes the meaning of a request."""
    return not _SIGNIFICANT.match(name) or bool(_HARMLESS.fullmatch(name))


@lru_cache(maxsize=100)  # A client sends the same header names with each request.
def _find_suspects(operation: str, is_read: bool, sent: tuple[bytes, ...]) -> tuple[str, ...]:
    """Return the headers that cannot be accepted by their name alone."""
    names = (name.decode("latin-1") for name in sent)
    if is_read:
        return tuple(name for name in names if name.startswith("x-minio-"))
    return tuple(
        name
        for name in names
        if not (is_harmless(name) or _IMPLEMENTED.fullmatch(name))
        and operation not in _ONLY_IN.get(name, ())
    )


def _is_default(name: str, value: str) -> bool:
    """Return True if a header's value requests the default behaviour."""
    if name == "content-range":
        found = _RANGE_FROM_START.fullmatch(value)
        return found is not None and int(found[1]) + 1 == int(found[2])
    return "if-" not in name and value in ("", _DEFAULTS.get(name, "false"))
