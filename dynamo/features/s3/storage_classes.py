"""Storage classes. `REDUCED_REDUNDANCY` is recorded, and gets the bucket's full redundancy."""

from collections.abc import Mapping

from dynamo.features.s3.call import Headers, S3Call
from dynamo.features.s3.errors import S3Error, not_implemented
from dynamo.features.s3.header_meta import STORAGE_CLASS_META

_STANDARD = "STANDARD"
_REDUCED = "REDUCED_REDUNDANCY"
_ONLY_ON_AWS = (
    *("STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "EXPRESS_ONEZONE"),
    *("GLACIER", "GLACIER_IR", "DEEP_ARCHIVE", "OUTPOSTS", "SNOW"),
)


def check_storage_class(name: str) -> None:
    """Raise `S3Error` unless a storage class is supported."""
    if name in _ONLY_ON_AWS:
        raise not_implemented(f"x-amz-storage-class {name} is not supported. Use {_STANDARD}.")
    if name not in (_STANDARD, _REDUCED):
        raise S3Error(400, "InvalidStorageClass", "There is no such storage class.")


def storage_class_meta(call: S3Call) -> dict[str, str]:
    return {STORAGE_CLASS_META: _REDUCED} if call.header("x-amz-storage-class") == _REDUCED else {}


def storage_class_of(meta: Mapping[str, str]) -> str:
    return _REDUCED if STORAGE_CLASS_META in meta else _STANDARD


def storage_class_headers(meta: Mapping[str, str]) -> Headers:
    """Return the response header with the storage class, which S3 omits for the default."""
    return [(b"X-Amz-Storage-Class", _REDUCED.encode())] if STORAGE_CLASS_META in meta else []
