"""Dependencies shared by S3 handlers, and helpers for object metadata."""

from collections.abc import Callable, Mapping

import attrs

from dynamo.features.access.rules.entries import StoredKey
from dynamo.features.encryption.service import Encryption
from dynamo.features.s3.call import Headers
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.hooks import EventHooks, ExpiryHooks, LockHooks
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.redundancy.s3_usage import S3UsageTracker
from dynamo.rest.write_headers import CONTENT_ENCODING, read_meta
from dynamo.runtime.worker_threads import Executor, run_inline

META_HEADER_PREFIX = b"x-amz-meta-"
META_BYTES_MAX = 2048
"""Maximum total size of user metadata names and values, as on AWS."""


@attrs.frozen(kw_only=True)
class S3Store:
    """The coordinator and other services that S3 handlers use.

    S3 clients expect read-after-write consistency, so all operations use strict quorums.
    """

    coordinator: Coordinator
    new_id: Callable[[], str]
    """Generates a unique ID."""

    users: Mapping[str, StoredKey]

    encryption: Encryption
    locks: LockHooks
    expiry: ExpiryHooks
    events: EventHooks
    usage: S3UsageTracker
    """Learns which buckets need a strict quorum, whatever their own setting is."""

    in_thread: Executor = run_inline
    """Runs computations over large bodies in another thread."""


def version_headers(version_id: str) -> Headers:
    """Return `x-amz-version-id`, unless versioning was never enabled."""
    return [(b"X-Amz-Version-Id", version_id.encode())] if version_id else []


def new_version_headers(version_id: str) -> Headers:
    """Return `x-amz-version-id` for a write. As on AWS, it is omitted for the null version."""
    return [] if version_id == NULL else version_headers(version_id)


def headers_to_meta(fields: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the headers that are stored with an object, in the form of `Version.meta`."""
    meta, size = read_meta(fields, META_HEADER_PREFIX, _decode_header)
    if size > META_BYTES_MAX:
        raise S3Error(400, "MetadataTooLarge", f"Metadata has at most {META_BYTES_MAX} bytes.")
    if CONTENT_ENCODING in meta:
        encodings = meta[CONTENT_ENCODING].split(",")
        content_encoding = ",".join(
            encoding for encoding in encodings if encoding.strip().lower() != "aws-chunked"
        ).strip()
        if content_encoding:
            meta[CONTENT_ENCODING] = content_encoding
        else:
            del meta[CONTENT_ENCODING]
    return meta


def _decode_header(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")
