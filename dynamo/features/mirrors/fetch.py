"""Imports files from a mirror's target that the source has lost or never had."""

import re
from collections.abc import Sequence
from contextlib import aclosing
from datetime import UTC, datetime
from hashlib import blake2b

import attrs
from msgspec.structs import replace

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors.read_copies import read_copy, read_size
from dynamo.features.mirrors.rules.last_copies import TIME_MARGIN_MS, OverwriteGuard, TargetCopy
from dynamo.features.mirrors.s3_client.labels import decoded_headers
from dynamo.features.mirrors.s3_client.remote_bucket import read_etag
from dynamo.features.mirrors.s3_client.uploader import Uploader
from dynamo.features.mirrors.s3_client.workarounds import ENCRYPTION
from dynamo.features.mirrors.source_bucket import (
    FileToSync,
    SourceBucketReader,
    SourceVersion,
    find_newest_live,
)
from dynamo.features.s3_client.header_encoding import META
from dynamo.features.tags.rules import TAGS, encode_tags
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.rules.import_order import is_later_conditional_write
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.bodies.uploads import StreamedBody
from dynamo.kernel.coordinator.requests import STRICT, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.model.formats.authors import MIRROR, with_author
from dynamo.kernel.model.formats.metadata import HTTP_HEADER_PREFIX
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from dynamo.kernel.model.formats.versions import (
    DELETE_MARKER,
    FOLLOWING_ID_LENGTH,
    NULL,
    make_version_id,
    record_key,
    stamp_of,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, wall_ms_of
from dynamo.kernel.model.names import check_key
from dynamo.rest.write_headers import STORED_HEADERS

_ETAG = re.compile(r"[0-9a-f]{1,64}(-[0-9]{1,5})?")


@attrs.frozen
class TargetCopyImporter:
    """Imports target copies with their original timestamps and version ids."""

    source: SourceBucketReader
    uploader: Uploader
    guard: OverwriteGuard

    async def fetch_copies(self, key: str, copies: Sequence[TargetCopy]) -> None:
        """Import these versions of a file. Raise `DynamoError` if any fails."""
        has_versions = bool(versioning_of(self.source.bucket.properties))
        imports = []
        stamp = 0
        for copy in copies:
            # Ignore the clock offset, so that every retry picks the same timestamp.
            stamp = copy.stamp or max(stamp + 1, copy.arrived_ms << LOGICAL_BITS)
            version_id = copy.id if has_versions else NULL
            if has_versions and copy.id == NULL and not copy.is_ours:
                salt = blake2b(copy.target_version.encode(), digest_size=4).digest()
                version_id = make_version_id(stamp, int.from_bytes(salt))
            imports.append((stamp, version_id, copy))
        current = find_newest_live(await self.source.read_versions(FileToSync(key)))
        # Import newest first, so that an older version never becomes current.
        imports.sort(reverse=True)
        if imports and current is not None:
            stamp, version_id, copy = imports[0]
            if not copy.is_marker and _is_hidden_by_earlier_write(version_id, stamp, current):
                await self._fetch_copy(key, copy, version_id, stamp, is_misordered=True)
        for stamp, version_id, copy in imports:
            hides_current = current is not None and _hides_later_write(version_id, stamp, current)
            if not (hides_current and copy.is_marker):
                await self._fetch_copy(key, copy, version_id, stamp, is_misordered=hides_current)

    async def _fetch_copy(
        self, key: str, copy: TargetCopy, version_id: str, stamp: int, *, is_misordered: bool
    ) -> None:
        original = await self.source.read_version(FileToSync(key), version_id)
        # Clock skew between sites makes the order of near-simultaneous writes uncertain.
        margin = 0 if copy.is_ours else (TIME_MARGIN_MS + abs(self.guard.offset_ms)) << LOGICAL_BITS
        is_same = not original.version.deleted and original.version.etag == copy.etag
        replaces_later = version_id == NULL and _is_superseded(original, stamp - margin)
        if (replaces_later or is_misordered) and not is_same:
            # Both sides have changed the file, so both contents are kept.
            written_at = datetime.fromtimestamp(wall_ms_of(stamp) / 1000, UTC)
            conflict_key = check_key(
                f"{key}.from-mirror-{written_at:%Y%m%dT%H%M%S}.{written_at.microsecond // 1000:03}Z"
            )
            original = await self.source.read_version(FileToSync(conflict_key), version_id)
        if _is_superseded(original, stamp):
            return
        if copy.is_marker:
            marker = Upload(body=BufferedBody(b""), meta={DELETE_MARKER: ""}, is_plain=True)
            await self.import_version(original, marker, stamp, "")
            return
        target = self.uploader.target
        head = await target.head(key, copy.target_version)
        etag = copy.etag or read_etag(head)
        # S3 shortens the ETag of a file that was stored through `/v1`.
        if read_etag(head) not in (etag, unquoted_s3_etag(etag)):
            raise DeliveryFailed("The target copy changed while it was being read.")
        query = {"versionId": copy.target_version} if copy.target_version else {}
        tags = await self.uploader.read_tags(key, query)
        async with aclosing(read_copy(target, key, copy.target_version, head)) as pieces:
            upload = Upload(
                body=StreamedBody(pieces, read_size(head)),
                content_type=decoded_headers(head).get("content-type", ""),
                meta=_read_meta(head),
                notes={TAGS: encode_tags(tags.items())} if tags else {},
                key=b"" if ENCRYPTION in head.headers else None,
            )
            await self.import_version(
                original, upload, stamp, etag if _ETAG.fullmatch(etag) else None
            )

    async def import_version(
        self, original: SourceVersion, upload: Upload, stamp: int, etag: str | None
    ) -> None:
        assert original.read_result is not None
        coordinator = self.source.coordinator
        bucket = self.source.bucket
        # Preserve any client write made since the read.
        context = (
            None if bucket.properties.conflicts == "latest" else original.read_result.record.context
        )
        key = record_key(original.key, original.id)
        with VersionImport(coordinator, bucket, key.encode(), STRICT) as target:
            draft = with_author(await target.receive(upload), MIRROR)
            etag = draft.etag if etag is None else etag
            await target.commit(replace(draft, stamp=stamp, etag=etag), context)
        await self.source.raise_watermark(stamp)
        if (
            await self.source.read_version(FileToSync(original.key), original.id)
        ).version.stamp != stamp:
            raise DeliveryFailed("The source file changed while its copy was being fetched.")


def _hides_later_write(version_id: str, stamp: int, current: SourceVersion) -> bool:
    # Only timestamps are compared. An S3 target reports that of a conditional write's base.
    order_stamp = stamp if version_id == NULL else stamp_of(version_id)
    is_above = order_stamp > current.rank[0]
    return is_above and is_later_conditional_write(current.id, current.version, stamp)


def _is_hidden_by_earlier_write(version_id: str, stamp: int, current: SourceVersion) -> bool:
    """Return True for a conditional write that was made after `current` had been erased."""
    is_below = version_id != NULL and stamp_of(version_id) < current.rank[0]
    is_conditional = len(version_id) == FOLLOWING_ID_LENGTH
    return is_below and is_conditional and stamp > current.version.stamp


def _is_superseded(original: SourceVersion, stamp: int) -> bool:
    return original.summary.stamp is not None and original.summary.stamp >= stamp


def _read_meta(head: TargetResponse) -> dict[str, str]:
    """Return the headers of a copy in the form of `Version.meta`."""
    meta = {}
    prefix = META.decode()
    for name, value in decoded_headers(head).items():
        if name.startswith(prefix):
            meta[name.removeprefix(prefix)] = value
        elif name.encode() in STORED_HEADERS:
            meta[HTTP_HEADER_PREFIX + name] = value
    return meta
