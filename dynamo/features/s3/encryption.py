"""Request and response headers for server-side encryption (SSE-S3 and SSE-C)."""

import base64
import binascii
import hashlib

from dynamo.features.encryption.rules.content import CONTENT_KEY_BYTES
from dynamo.features.encryption.service import CLUSTER_KEY, key_kind, require_no_customer_key
from dynamo.features.s3.call import Headers, S3Call
from dynamo.features.s3.checksums import encode_digest
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request, not_implemented
from dynamo.features.s3.store import S3Store
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.record import Version

SSE_HEADER = "x-amz-server-side-encryption"
SSE_C_PREFIX = f"{SSE_HEADER}-customer-"
SOURCE_SSE_C_PREFIX = "x-amz-copy-source-server-side-encryption-customer-"

_SSE_FIELD = SSE_HEADER.encode()
_ALGORITHM = "AES256"
_MISSING_HEADER_MESSAGE = "Requests with a customer key must have {}, as {}."


def read_encryption_key(call: S3Call) -> bytes | None:
    """Return the requested encryption key: a customer key, `CLUSTER_KEY` or None."""
    if not call.has_headers(_SSE_FIELD):
        return None
    customer_key = read_customer_key(call)
    algorithm = call.header(SSE_HEADER)
    if algorithm is None:
        _reject_kms_settings(call)
        return customer_key
    if customer_key is not None:
        raise invalid_argument("A customer key cannot be combined with another kind of encryption.")
    if algorithm.startswith("aws:"):
        raise not_implemented(f"Encryption by {algorithm} (SSE-KMS) is not supported.")
    if algorithm != _ALGORITHM:
        raise invalid_argument(f"{SSE_HEADER} must be {_ALGORITHM}.")
    _reject_kms_settings(call)
    return CLUSTER_KEY


def read_customer_key(call: S3Call, prefix: str = SSE_C_PREFIX) -> bytes | None:
    """Return the key that a client sent in the headers that begin with `prefix`, or None."""
    if not call.has_headers(prefix.encode()):
        return None
    algorithm, encoded_key, digest = (
        call.header(prefix + name) for name in ("algorithm", "key", "key-md5")
    )
    if not (call.request.is_tls_or_loopback() or call.request.source.is_secure):
        raise invalid_request("Customer keys are only accepted over a secure connection (TLS).")
    if algorithm is None:
        raise invalid_argument(
            _MISSING_HEADER_MESSAGE.format("a valid encryption algorithm", prefix + "algorithm")
        )
    if algorithm != _ALGORITHM:
        raise S3Error(
            400, "InvalidEncryptionAlgorithmError", f"The algorithm must be {_ALGORITHM}."
        )
    if encoded_key is None:
        raise invalid_argument(
            _MISSING_HEADER_MESSAGE.format("an appropriate secret key", prefix + "key")
        )
    if digest is None:
        raise invalid_argument(
            _MISSING_HEADER_MESSAGE.format("the MD5 of the secret key", prefix + "key-MD5")
        )
    try:
        key = base64.b64decode(encoded_key, validate=True)
    except binascii.Error, ValueError:
        key = b""
    if len(key) != CONTENT_KEY_BYTES:
        raise invalid_argument(
            f"The secret key must have {CONTENT_KEY_BYTES} bytes, encoded in base64."
        )
    if encode_digest(hashlib.md5(key, usedforsecurity=False).digest()) != digest:
        raise invalid_argument("The MD5 of the secret key is not the one that was sent.")
    return key


def check_customer_key(
    store: S3Store, call: S3Call, version: Version, prefix: str = SSE_C_PREFIX
) -> bytes | None:
    """Verify and return the SSE-C key sent for an object, or None if it needs none."""
    customer_key = read_customer_key(call, prefix)
    if KEY_META in version.meta:
        store.encryption.content_key(version, customer_key)
    else:
        require_no_customer_key(customer_key)
    return customer_key


def encryption_headers(call: S3Call, version: Version) -> Headers:
    key_type = key_kind(version)
    if key_type is None:
        return []
    if key_type == "cluster":
        return [(b"X-Amz-Server-Side-Encryption", _ALGORITHM.encode())]
    digest = call.fields.get(f"{SSE_C_PREFIX}key-md5".encode())
    if digest is None:
        return []
    return [
        (b"X-Amz-Server-Side-Encryption-Customer-Algorithm", _ALGORITHM.encode()),
        (b"X-Amz-Server-Side-Encryption-Customer-Key-MD5", digest),
    ]


def reject_sse_on_read(call: S3Call) -> None:
    """Reject `x-amz-server-side-encryption` on a read."""
    if _SSE_FIELD in call.fields:
        raise invalid_argument(f"{SSE_HEADER} cannot be sent with this request.")


def _reject_kms_settings(call: S3Call) -> None:
    """Reject SSE-KMS options."""
    for name in ("aws-kms-key-id", "context"):
        if call.header(f"{SSE_HEADER}-{name}") is not None:
            raise invalid_argument(
                f"{SSE_HEADER}-{name} belongs to SSE-KMS, which is not supported."
            )
    if call.header(f"{SSE_HEADER}-bucket-key-enabled") not in (None, "false"):
        raise not_implemented("Bucket keys (SSE-KMS) are not supported.")
