"""Finds, lists and adds to incomplete multipart uploads."""

from __future__ import annotations

from collections.abc import AsyncIterator

import attrs

from dynamo.errors import NoSuchFile
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksums import DEFAULT_ALGORITHM, ChecksumType
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.version_lookup import find_version
from dynamo.kernel.coordinator.client_disconnects import run_shielded
from dynamo.kernel.coordinator.requests import STRICT, Attempt, ListEntry, PutRequest, Upload
from dynamo.kernel.model.formats.metadata import SYSTEM_META_PREFIX
from dynamo.kernel.model.formats.upload_names import MARKERS, marker_key, parse_marker_key, part_key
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
class PendingUpload:
    """An incomplete multipart upload."""

    bucket: str
    key: str
    id: str
    version: Version
    """The upload's marker, which holds the headers of the future object."""

    @property
    def checksum_choice(self) -> tuple[str, ChecksumType] | None:
        """The checksum algorithm and type that the client chose, if any."""
        return decode_checksum_choice(self.version.meta.get(CHECKSUM_META))

    @property
    def algorithm(self) -> str:
        """The algorithm of the checksum that the object will have."""
        checksum_choice = self.checksum_choice
        return DEFAULT_ALGORITHM if checksum_choice is None else checksum_choice[0]

    def part_key(self, number: int) -> str:
        """Return the key under which a part is stored."""
        return part_key(self.key, self.id, number)


def decode_checksum_choice(encoded_choice: str | None) -> tuple[str, ChecksumType] | None:
    """Parse a `CHECKSUM_META` value into the checksum algorithm and type."""
    if encoded_choice is None:
        return None
    algorithm, _, checksum_type = encoded_choice.partition(" ")
    return algorithm, "COMPOSITE" if checksum_type == "COMPOSITE" else "FULL_OBJECT"


async def find_upload(store: S3Store, call: S3Call) -> PendingUpload:
    """Read the upload identified by the request's `uploadId`, or raise NoSuchUpload."""
    upload_id = call.query["uploadId"]
    if "\0" not in upload_id:
        try:
            _, version = await find_version(
                store.coordinator, call.bucket, marker_key(call.key, upload_id)
            )
            return PendingUpload(call.bucket, call.key, upload_id, version)
        except NoSuchFile:
            pass
    raise no_such_upload()


def no_such_upload() -> S3Error:
    """Return the S3 error for an unknown, completed or aborted upload."""
    return S3Error(404, "NoSuchUpload", "There is no such upload. It was completed or aborted.")


async def store_part_record(
    store: S3Store, call: S3Call, key: str, body: Upload, attempt: Attempt | None
) -> Version:
    """Store a part under `key`, then check that its upload still exists.

    If not, delete the orphaned part and raise `S3Error`, even if the client has disconnected.
    """

    async def store_and_verify() -> Version:
        write_result = await store.coordinator.put(
            PutRequest(
                call.bucket,
                key,
                body,
                options=STRICT,
                attempt=attempt,
                client_left=call.request.check_client_left,
            )
        )
        assert write_result.version is not None
        try:
            await find_upload(store, call)
        except S3Error:
            await store.coordinator.delete(call.bucket, key, options=STRICT)
            raise
        return write_result.version

    return await run_shielded(store_and_verify())


async def iter_uploads(
    store: S3Store, bucket: str, prefix: str, delimiter: str, key: str, upload_id: str
) -> AsyncIterator[tuple[str, ListEntry | None]]:
    """Yield a bucket's uploads in order, each with its object key.

    Start after `key` and `upload_id`. With a `delimiter`, yield each common prefix once, with None.
    """
    start_after = marker_key(key, upload_id or _LAST_CHAR) if key else ""
    last_prefix = ""
    while True:
        page = await store.coordinator.list(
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
            end = name.find(delimiter, len(prefix)) if delimiter else -1
            if end < 0:
                yield name, entry
                continue
            common_prefix = name[: end + len(delimiter)]
            if common_prefix != last_prefix and not key.startswith(common_prefix):
                yield common_prefix, None
            last_prefix = common_prefix
        if page.next is None:
            return
        start_after = page.next
        if last_prefix and parse_marker_key(start_after)[0].startswith(last_prefix):
            # Skip the rest of this common prefix. Keys containing `_LAST_CHAR` may still follow.
            start_after = max(start_after, f"{MARKERS}{last_prefix}{_LAST_CHAR}")
