"""Headers that ask for something that this store does not do. Nobody may think that it was done."""

from __future__ import annotations

from collections.abc import Container

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, not_implemented
from dynamo.rest.conditional_requests import OF_READS

_REFUSED = frozenset(
    (
        *OF_READS,
        b"x-amz-storage-class",
        b"x-amz-website-redirect-location",
        b"x-amz-acl",
        b"x-amz-mfa",
        b"x-amz-write-offset-bytes",
        b"x-amz-meta-snowball-auto-extract",  # Store the files in this archive, not the archive.
        b"x-minio-force-delete",  # Delete all versions, and all files in a folder.
    )
)
_OF_NEW_OBJECTS = (b"x-amz-acl", b"x-amz-grant-", b"x-amz-website-redirect-location")
"""Beginnings of headers that only have an effect on a new object."""
_REFUSED_PREFIXES = (
    b"x-amz-grant-",
    b"x-amz-if-match-",
    b"x-amz-object-lock-event-hold",
    b"x-amz-rename-source",
)
_HARMLESS = frozenset(
    (
        (b"x-amz-storage-class", b"STANDARD"),
        (b"x-amz-acl", b"private"),
        (b"x-amz-object-lock-event-hold", b"OFF"),
    )
)

_STORAGE_CLASSES = frozenset(
    (
        "STANDARD",
        "REDUCED_REDUNDANCY",
        "STANDARD_IA",
        "ONEZONE_IA",
        "INTELLIGENT_TIERING",
        "GLACIER",
        "GLACIER_IR",
        "DEEP_ARCHIVE",
        "EXPRESS_ONEZONE",
        "OUTPOSTS",
        "SNOW",
    )
)
"""The storage classes of AWS. This store has only the first one."""


def refuse_unsupported(
    call: S3Call, *, makes_object: bool = False, heeded: Container[bytes] = ()
) -> None:
    """Raise `S3Error` if a header asks for something that is not supported.

    `makes_object` is True for a request that stores a new object, or that begins an upload of one.
    `heeded` are the conditions that the operation supports.
    """
    storage_class = call.header("x-amz-storage-class")
    if storage_class is not None and storage_class not in _STORAGE_CLASSES:
        raise S3Error(400, "InvalidStorageClass", "There is no such storage class.")
    refuse_headers(call, makes_object=makes_object, heeded=heeded)


def refuse_headers(call: S3Call, *, makes_object: bool, heeded: Container[bytes]) -> None:
    """Do the same, but take an unknown storage class for one that is not supported."""
    for name, value in call.fields.items():
        if makes_object and name.startswith(_OF_NEW_OBJECTS):
            continue
        is_refused = name in _REFUSED or name.startswith(_REFUSED_PREFIXES)
        if is_refused and name not in heeded and (name, value) not in _HARMLESS:
            raise not_implemented(f"The header {name.decode('latin-1')} is not supported.")
