"""Starts, finds and lists incomplete multipart uploads."""

from collections.abc import AsyncIterator, Callable
from contextlib import suppress

import attrs
from msgspec.structs import replace

from dynamo.errors import NoSuchFile
from dynamo.features.s3.checksums import DEFAULT_ALGORITHM, ChecksumType
from dynamo.features.s3.multipart.errors import NoSuchUpload
from dynamo.features.s3.multipart.stored_parts import UploadName, find_upload_ids
from dynamo.features.s3.version_lookup import find_version
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ListEntry, PutRequest, Upload
from dynamo.kernel.model.folders import common_prefix_of
from dynamo.kernel.model.formats.encryption import encrypts_by_default
from dynamo.kernel.model.formats.metadata import KEY_META, SYSTEM_META_PREFIX
from dynamo.kernel.model.formats.upload_names import (
    MARKERS,
    make_upload_id,
    marker_key,
    parse_marker_key,
)
from dynamo.kernel.model.record import Version

CHECKSUM_META = SYSTEM_META_PREFIX + "upload-checksum"
"""Metadata key for the checksum algorithm and type chosen for an upload."""

NONCE_META = SYSTEM_META_PREFIX + "nonce"
"""Metadata key for a part's encryption nonce."""

REPEATS_MAX = 100
"""Maximum number of an object's versions or uploads that a retry searches for its earlier
attempt."""

_LIST_MAX = 1000
_LAST_CHAR = "\U0010ffff"
"""The highest code point. Appending it to a prefix skips the keys with that prefix."""


@attrs.frozen
class PendingUpload(UploadName):
    """An incomplete multipart upload."""

    version: Version
    """The upload's marker, which holds the headers of the future object."""

    @property
    def checksum_choice(self) -> tuple[str, ChecksumType] | None:
        """The checksum algorithm and type that the client chose, if any."""
        return decode_checksum_choice(self.version.meta.get(CHECKSUM_META))

    @property
    def algorithm(self) -> str:
        """The algorithm of the checksum that the object will have."""
        return self.checksum_method[0]

    @property
    def checksum_method(self) -> tuple[str, ChecksumType]:
        return self.checksum_choice or (DEFAULT_ALGORITHM, "FULL_OBJECT")


def decode_checksum_choice(encoded_choice: str | None) -> tuple[str, ChecksumType] | None:
    """Parse a `CHECKSUM_META` value into the checksum algorithm and type."""
    if encoded_choice is None:
        return None
    algorithm, _, checksum_type = encoded_choice.partition(" ")
    return algorithm, "COMPOSITE" if checksum_type == "COMPOSITE" else "FULL_OBJECT"


async def find_upload(coordinator: Coordinator, name: UploadName) -> PendingUpload:
    """Read an upload's marker, or raise `NoSuchUpload`."""
    name.require_valid()
    try:
        _, version = await find_version(coordinator, name.bucket, marker_key(name.key, name.id))
    except NoSuchFile:
        raise NoSuchUpload from None
    return PendingUpload(name.bucket, name.key, name.id, version)


async def start_upload(
    coordinator: Coordinator, file: PutRequest, new_id: Callable[[], str]
) -> PendingUpload:
    """Start an upload of `file`, whose body is ignored. A retry returns the same upload."""
    attempt = file.attempt
    may_be_retry = attempt is not None and not attempt.first
    id_suffix = new_id() if attempt is None else attempt.write.hex()
    upload_id = make_upload_id(coordinator.wall_ms(), id_suffix)
    marker = replace(file.upload, body=BufferedBody(b""), is_new_key=not may_be_retry)
    if may_be_retry and (upload := await _find_by_suffix(coordinator, file, id_suffix)):
        # The marker may have missed its quorum. Its parts depend on its encryption key.
        upload_id = upload.id
        marker = copy_attributes(upload.version)
    write_result = await coordinator.put(
        PutRequest(
            file.bucket_name,
            marker_key(file.key, upload_id),
            marker,
            options=STRICT,
            client_left=file.client_left,
        )
    )
    assert write_result.version is not None
    return PendingUpload(file.bucket_name, file.key, upload_id, write_result.version)


def copy_attributes(version: Version) -> Upload:
    """Return an empty upload with the headers, tags and encryption key of a version."""
    return Upload(
        body=BufferedBody(b""),
        content_type=version.content_type,
        meta=version.meta,
        notes={note.name: note.text for note in version.notes},
        is_plain=True,
    )


async def _find_by_suffix(
    coordinator: Coordinator, file: PutRequest, id_suffix: str
) -> PendingUpload | None:
    """Return the upload of an earlier attempt, unless it lacks encryption that is now required."""
    bucket = await coordinator.find_bucket(file.bucket_name)
    for upload_id in await find_upload_ids(coordinator, file.bucket_name, file.key, REPEATS_MAX):
        if upload_id.endswith(id_suffix):
            name = UploadName(file.bucket_name, file.key, upload_id)
            with suppress(NoSuchUpload):
                upload = await find_upload(coordinator, name)
                if KEY_META in upload.version.meta or not encrypts_by_default(bucket.properties):
                    return upload
    return None


async def iter_uploads(
    coordinator: Coordinator, bucket: str, prefix: str, delimiter: str, key: str, upload_id: str
) -> AsyncIterator[tuple[str, ListEntry | None]]:
    """Yield a bucket's uploads in order, each with its object key.

    Start after `key` and `upload_id`. With a `delimiter`, yield each common prefix once, with None.
    """
    start_after = marker_key(key, upload_id or _LAST_CHAR) if key else ""
    last_prefix = ""
    while True:
        page = await coordinator.list(
            bucket,
            prefix=MARKERS + prefix,
            delimiter="",
            start_after=start_after,
            limit=_LIST_MAX,
            options=STRICT,
            bounded=True,
        )
        for entry in page.objects:
            name, _ = parse_marker_key(entry.key)
            common_prefix = common_prefix_of(name, prefix, delimiter)
            if not common_prefix:
                yield name, entry
                continue
            if common_prefix != last_prefix and not key.startswith(common_prefix):
                yield common_prefix, None
            last_prefix = common_prefix
        if page.next is None:
            return
        start_after = page.next
        if last_prefix and parse_marker_key(start_after)[0].startswith(last_prefix):
            # Skip the rest of this common prefix. Keys containing `_LAST_CHAR` may still follow.
            start_after = max(start_after, f"{MARKERS}{last_prefix}{_LAST_CHAR}")
