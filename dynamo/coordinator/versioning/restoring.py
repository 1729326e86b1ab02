"""Restoring files: an old version is written again, as the newest one. No version is destroyed."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping

import attrs

from dynamo.coordinator.bodies.uploads import StoredBody, StreamedBody
from dynamo.coordinator.coordinator import STRICT, Coordinator
from dynamo.coordinator.requests import ReadResult, Upload
from dynamo.coordinator.secrets.encryption import CLUSTER_KEY, KEY_META, default_key, key_kind
from dynamo.core.versions.file_versions import FileVersion
from dynamo.core.versions.hybrid_clock import wall_ms_of
from dynamo.core.versions.metadata import CHECKSUM_MARK, HIDDEN_MARK, shown_meta
from dynamo.core.versions.parts import PARTS_META
from dynamo.core.versions.record import Version

PAGE = 1000


@attrs.define
class FilePast:
    """The newest version of a file, and the one that a restore asks for."""

    newest: FileVersion
    wanted: FileVersion | None = None
    """A delete marker or None if the file did not exist at the moment that was asked for."""

    @property
    def content(self) -> FileVersion | None:
        """The wanted version, None if the file did not exist."""
        return None if self.wanted is None or self.wanted.is_delete_marker else self.wanted

    @property
    def is_as_wanted(self) -> bool:
        """Return True if a restore has nothing to do. So it does no harm to repeat one."""
        if self.content is None or self.newest.is_delete_marker:
            return self.content is None and self.newest.is_delete_marker
        now, then = self.newest.version, self.content.version
        return now.is_readable and then.is_readable and _as_seen(now) == _as_seen(then)

    def consider(self, found: FileVersion, as_of_ms: int | None) -> None:
        """Look at the next older version. Without a moment, the last content is wanted."""
        if self.wanted is not None:
            return
        if as_of_ms is None:
            self.wanted = None if found.is_delete_marker else found
        elif written_ms(found) <= as_of_ms:
            self.wanted = found


def written_ms(found: FileVersion) -> int:
    """Return when a version was written. Of one that nobody can read, only the place is known."""
    return wall_ms_of(found.version.stamp if found.version.is_readable else found.stamp)


def _as_seen(version: Version) -> tuple[object, ...]:
    return version.etag, version.size, version.content_type, shown_meta(version.meta)


async def pasts_of_files(
    coordinator: Coordinator, bucket: str, prefix: str, start_after: str, as_of_ms: int | None
) -> AsyncGenerator[FilePast, None]:
    """Yield the past of each file after `start_after` whose name begins with `prefix`."""
    past: FilePast | None = None
    after: tuple[str, str] | None = (start_after, "")
    while after is not None:
        page = await coordinator.list_versions(
            bucket, prefix=prefix, delimiter="", start_after=after, limit=PAGE, options=STRICT
        )
        for found in page.versions:
            if past is not None and past.newest.key != found.key:
                yield past
                past = None
            past = past or FilePast(found)
            past.consider(found, as_of_ms)
        after = page.next
        if after is not None and past is not None and past.wanted is not None:
            after = (after[0], "")  # The older versions of this file do not matter.
    if past is not None:
        yield past


def upload_again(
    coordinator: Coordinator, found: ReadResult, version: Version, notes: Mapping[str, str]
) -> Upload:
    """Return an upload with the content, the headers and the ETag of a version.

    It is encrypted if the version was, or if the bucket encrypts new files by now. Raise
    `BadRequest` for a version under a customer key.
    """
    if KEY_META in version.meta:
        coordinator.encryption.content_key(version)
    key = CLUSTER_KEY if key_kind(version) else default_key(found.bucket)
    shares_chunks = bool(version.chunks) and (key is None or KEY_META in version.meta)

    def is_kept(name: str, text: str) -> bool:
        if name.startswith(CHECKSUM_MARK):
            return shares_chunks or "-" not in text  # With a hyphen, it is one of the parts.
        if name in (KEY_META, PARTS_META):
            return shares_chunks
        return not name.startswith(HIDDEN_MARK)

    body: StoredBody | StreamedBody
    if shares_chunks:
        body = StoredBody.of(version, found.replicas)
    else:
        body = StreamedBody(coordinator.stream(found, version, 0, version.size), version.size)
    return Upload(
        body=body,
        content_type=version.content_type,
        meta={name: text for name, text in version.meta.items() if is_kept(name, text)},
        notes=notes,
        key=key,
        describe=lambda: {"etag": version.etag},
    )
