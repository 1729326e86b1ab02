"""Parses the arguments of an S3 request that policies can test.

A header counts only in the operations that obey it. Handlers add the arguments that come from the
body, from the source of a copy, or from the creation of a multipart upload.
"""

from collections.abc import Mapping
from contextlib import suppress

from dynamo.features.access.request_values import decode_value, normalize_count, normalize_etags
from dynamo.features.access.rules.operation import NO_ARGUMENTS, Arguments
from dynamo.features.s3.access.acl_headers import CANNED_ACL_HEADER, GRANT_HEADERS
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.xml import read_date
from dynamo.features.tags.rules import OBJECT_TAGS_MAX, decode_tags
from dynamo.rest.conditional_requests import WRITE_PRECONDITIONS
lazy from dynamo.features.s3.call import S3Call

_SSE_HEADER = b"x-amz-server-side-encryption"
_SSE_C_HEADERS = frozenset((_SSE_HEADER + b"-customer-algorithm",))
_ACL_HEADERS = frozenset(name.encode() for name in (CANNED_ACL_HEADER, *GRANT_HEADERS))

NEW_OBJECT_HEADERS = _ACL_HEADERS | {
    *(_SSE_HEADER, *_SSE_C_HEADERS, _SSE_HEADER + b"-aws-kms-key-id"),
    *(b"x-amz-object-lock-" + name for name in (b"mode", b"retain-until-date", b"legal-hold")),
    *(b"x-amz-storage-class", b"x-amz-tagging", b"x-amz-website-redirect-location"),
}
"""The headers that set the attributes of a new object."""

_HEADERS_BY_OPERATION: dict[str, frozenset[bytes]] = {
    **dict.fromkeys(("PutObject", "PostObject"), NEW_OBJECT_HEADERS | WRITE_PRECONDITIONS),
    "CopyObject": NEW_OBJECT_HEADERS | WRITE_PRECONDITIONS | {b"x-amz-metadata-directive"},
    "CreateMultipartUpload": NEW_OBJECT_HEADERS,
    **dict.fromkeys(("UploadPart", "UploadPartCopy"), _SSE_C_HEADERS),
    "CompleteMultipartUpload": _SSE_C_HEADERS | WRITE_PRECONDITIONS,
    **dict.fromkeys(("GetObject", "HeadObject", "GetObjectAttributes"), _SSE_C_HEADERS),
    "DeleteObject": frozenset((b"if-match",)),
    **dict.fromkeys(("PutObjectAcl", "PutBucketAcl"), _ACL_HEADERS),
    "CreateBucket": _ACL_HEADERS | {b"x-amz-object-ownership"},
}
_PAGE_SIZE_PARAMETERS = {
    **dict.fromkeys(("ListObjects", "ListObjectsV2", "ListObjectVersions"), "max-keys"),
    "ListMultipartUploads": "max-uploads",
}
_NO_HEADERS: frozenset[bytes] = frozenset()


def read_arguments(
    call: S3Call, inherited_headers: Mapping[bytes, bytes] | None = None
) -> Arguments:
    """Parse a call's arguments. `inherited_headers` are those of CreateMultipartUpload."""
    operation = call.request.operation
    if operation in _PAGE_SIZE_PARAMETERS:
        return Arguments(
            prefix=call.query.get("prefix"),
            delimiter=call.query.get("delimiter"),
            max_keys=normalize_count(call.query.get(_PAGE_SIZE_PARAMETERS[operation])),
        )
    names = _HEADERS_BY_OPERATION.get(operation, _NO_HEADERS).intersection(call.fields)
    if not (names or inherited_headers or "versionId" in call.query):
        return NO_ARGUMENTS
    fields = {name: call.fields[name] for name in names} | dict(inherited_headers or {})
    return parse_arguments(fields, call.query.get("versionId") or None)


def parse_arguments(fields: Mapping[bytes, bytes], version_id: str | None = None) -> Arguments:
    """Return the arguments in these headers, all of which take effect."""

    def get_header(name: bytes) -> str | None:
        return decode_value(fields.get(name) or None)

    return Arguments(
        version_id=version_id,
        if_match=normalize_etags(fields.get(b"if-match")),
        if_none_match=normalize_etags(fields.get(b"if-none-match")),
        metadata_directive=(get_header(b"x-amz-metadata-directive") or "").upper() or None,
        tags=_read_tags(get_header(b"x-amz-tagging") or ""),
        canned_acl=get_header(CANNED_ACL_HEADER.encode()),
        grants={
            GRANT_HEADERS[name]: grantees
            for name in GRANT_HEADERS
            if (grantees := get_header(name.encode()))
        },
        object_ownership=get_header(b"x-amz-object-ownership"),
        storage_class=get_header(b"x-amz-storage-class"),
        redirect_location=get_header(b"x-amz-website-redirect-location"),
        encryption=get_header(_SSE_HEADER),
        kms_key_id=get_header(_SSE_HEADER + b"-aws-kms-key-id"),
        customer_algorithm=get_header(_SSE_HEADER + b"-customer-algorithm"),
        lock_mode=get_header(b"x-amz-object-lock-mode"),
        retain_until_ms=_read_date(get_header(b"x-amz-object-lock-retain-until-date")),
        legal_hold=get_header(b"x-amz-object-lock-legal-hold"),
    )


def _read_tags(text: str) -> dict[str, str]:
    """Return no tags if there are too many, which are slow to evaluate and rejected later."""
    return {} if sum(map(bool, text.split("&"))) > OBJECT_TAGS_MAX else decode_tags(text)


def _read_date(text: str | None) -> int | None:
    if text is not None:
        with suppress(S3Error):  # The handler rejects it.
            return read_date(text, "InvalidArgument")
    return None
