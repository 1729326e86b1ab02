"""Reads version histories, and builds the upload that makes an old version current."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing

import attrs
from msgspec.structs import replace

from dynamo.features.encryption.service import default_key
from dynamo.features.restore.rules import FileHistory
from dynamo.features.versioning.listing import list_file_versions
from dynamo.features.versioning.rules.history import RESTORED, original_version_id
from dynamo.kernel.coordinator.bodies.uploads import StoredBody, StreamedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult, Upload
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX, KEY_META, SYSTEM_META_PREFIX
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.record import Version

PAGE_SIZE = 1000

CHECK_TIMEOUT_S = 5.0
"""Time limit for verifying a version's content before restoring it."""


async def read_histories(
    coordinator: Coordinator, bucket: str, prefix: str, start_after: str, as_of_ms: int | None
) -> AsyncGenerator[FileHistory]:
    """Yield the version history of each file under `prefix`, after `start_after`."""
    history: FileHistory | None = None
    after: tuple[str, str] | None = (start_after, "")
    while after is not None:
        page = await list_file_versions(
            coordinator,
            bucket,
            prefix=prefix,
            delimiter="",
            start_after=after,
            limit=PAGE_SIZE,
            options=STRICT,
        )
        for file_version in page.versions:
            if history is not None and history.newest.key != file_version.key:
                yield history
                history = None
            history = history or FileHistory(file_version, as_of_ms)
            history.add_version(file_version)
        after = page.next
        if after is not None and history is not None and history.target is not None:
            after = (after[0], "")  # The older versions of this file do not matter.
    if history is not None:
        yield history


async def verify_chunks_readable(
    coordinator: Coordinator, lookup: ReadResult, version: Version
) -> bool:
    """Verify that a version's chunks are readable, since a restore only references them.

    Return False on timeout. Raise `StorageFault` if a chunk has no intact replica.
    """
    clock = coordinator.clock
    deadline = clock.seconds() + CHECK_TIMEOUT_S
    await coordinator.contents.parts(lookup, version)
    pieces = coordinator.stream(lookup, replace(version, meta={}), 0, version.size)
    assert isinstance(pieces, AsyncGenerator)
    async with aclosing(pieces):
        async for _ in pieces:
            if clock.seconds() > deadline:
                return False
    return True


def needs_encryption(bucket: Bucket, version: Version) -> bool:
    """Return True if a version is unencrypted but its bucket now encrypts by default."""
    return KEY_META not in version.meta and default_key(bucket) is not None


def make_restore_upload(
    coordinator: Coordinator, lookup: ReadResult, version: Version, notes: Mapping[str, str]
) -> Upload:
    """Build an upload with a version's content, headers and ETag.

    The stored bytes are reused, so SSE-C files need no key. They count only once towards the
    bucket's size (`dynamo.features.versioning.restored_bytes`).
    Call `verify_chunks_readable` first.
    """
    reuses_bytes = not needs_encryption(lookup.bucket, version)

    def should_copy(name: str, text: str) -> bool:
        if name.startswith(CHECKSUM_META_PREFIX):
            return reuses_bytes or "-" not in text  # A hyphen marks a composite checksum.
        if name in (KEY_META, PARTS_META):
            return reuses_bytes
        return not name.startswith(SYSTEM_META_PREFIX)

    body: StoredBody | StreamedBody
    if reuses_bytes and version.chunks:
        body = attrs.evolve(coordinator.contents.stored_body(lookup, version), is_checked=True)
    else:
        bare_version = replace(version, meta={})
        body = StreamedBody(coordinator.stream(lookup, bare_version, 0, version.size), version.size)
    meta = {name: text for name, text in version.meta.items() if should_copy(name, text)}
    return Upload(
        body=body,
        content_type=version.content_type,
        meta={**meta, RESTORED: original_version_id(lookup.version_id, version)},
        notes=notes,
        is_counted=True,
        is_plain=reuses_bytes,
        describe=lambda: {"etag": version.etag},
    )
