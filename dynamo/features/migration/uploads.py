"""Stores a large file in segments, as the parts of a multipart upload.

Every attempt has a new upload with its own content key, so no segment of another is ever reused.
"""

import attrs
from msgspec.structs import replace

from dynamo.errors import BadRequest, NotReady
from dynamo.features.encryption.service import Encryption
from dynamo.features.migration.content import CheckedSection, ContentCipher, check_parts
from dynamo.features.migration.rules.protocol import SegmentToStore
from dynamo.features.record_transfer.rules.protocol import choose_segment_bytes
from dynamo.features.s3.multipart.import_parts import ImportUploads
from dynamo.features.s3.multipart.stored_parts import list_records, remove_upload
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.upload_names import (
    MARKERS,
    make_upload_id,
    marker_key,
    parse_marker_key,
    part_key,
)
from dynamo.kernel.model.record import Version
from dynamo.runtime.byte_source import ByteSource

_ID_END = b"migrat".hex()
"""Tells a migration's uploads from those that clients began before it took over a bucket."""

_RANDOM_BYTES = 10
_PAGE_SIZE = 100
_ABORTED = "The upload with the file's segments was aborted."


@attrs.frozen(repr=False)
class SegmentUploads:
    """The uploads of the file `key`. `options` name the run."""

    coordinator: Coordinator
    encryption: Encryption
    bucket: Bucket
    key: str
    options: RequestOptions

    async def begin(self, *, is_encrypted: bool) -> str:
        """Begin an upload, and return its id."""
        coordinator = self.coordinator
        suffix = coordinator.replicas.rng.randbytes(_RANDOM_BYTES).hex() + _ID_END
        upload_id = make_upload_id(coordinator.wall_ms(), suffix)
        cipher = await ContentCipher.create(self.encryption, self.bucket, is_encrypted=is_encrypted)
        marker = Upload(body=BufferedBody(b""), meta=cipher.meta, is_plain=True, is_counted=True)
        await self._put(marker_key(self.key, upload_id), marker)
        return upload_id

    async def store_segment(self, request: SegmentToStore, body: ByteSource) -> None:
        check_parts(request.parts, request.file_bytes)
        segment_bytes = choose_segment_bytes(request.file_bytes)
        offset = (request.number - 1) * segment_bytes
        if offset >= request.file_bytes:
            raise BadRequest("bad_body", "The segment lies beyond the end of the file.")
        section = CheckedSection(body, min(segment_bytes, request.file_bytes - offset))
        cipher = await self.read_cipher(request.upload_id)
        upload = replace(
            cipher.make_upload(section, request.parts, offset),
            in_chunks=True,
            has_large_chunks=request.file_bytes >= self.coordinator.bodies.large_body_bytes,
        )
        await self._put(part_key(self.key, request.upload_id, request.number), upload)

    async def read_cipher(self, upload_id: str) -> ContentCipher:
        """Return the key of an upload. Raises `NotReady` if it was aborted."""
        name = marker_key(self.key, upload_id)
        lookup = await self.coordinator.replicas.read(self.bucket, name, self.options)
        for marker in lookup.record.siblings():
            meta = {n: text for n, text in marker.meta.items() if n == KEY_META}
            return ContentCipher(self.encryption, meta)
        raise NotReady(_ABORTED)

    async def read_segments(self, upload_id: str, file_bytes: int) -> list[Version]:
        """Return all segments of a file. Raises `NotReady` if one is missing."""
        count = -(-file_bytes // choose_segment_bytes(file_bytes))
        segments = await self.imports.read_parts(upload_id, count)
        if len(segments) < count:
            raise NotReady(_ABORTED)
        return segments

    async def remove(self, upload_id: str) -> None:
        await remove_upload(self.coordinator, self.bucket.name, self.key, upload_id)

    @property
    def imports(self) -> ImportUploads:
        return ImportUploads(self.coordinator, self.bucket, self.key, self.options)

    async def _put(self, name: str, upload: Upload) -> None:
        await self.coordinator.put(PutRequest(self.bucket.name, name, upload, self.options))


async def remove_all_uploads(coordinator: Coordinator, bucket: str) -> None:
    """Remove the segments that interrupted runs have left in a bucket."""
    after: str | None = ""
    while after is not None:
        page = await list_records(coordinator, bucket, MARKERS, _PAGE_SIZE, after)
        for key, upload_id in (parse_marker_key(entry.key) for entry in page.objects):
            if upload_id.endswith(_ID_END):
                await remove_upload(coordinator, bucket, key, upload_id)
        after = page.next
