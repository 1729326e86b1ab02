"""Resumable imports: restores and mirrors send large files as multipart uploads.

The upload id ends with an identifier of the content, so an interrupted sender can find it again.
"""

import attrs

from dynamo.features.s3.multipart.stored_parts import (
    UploadName,
    find_parts,
    find_upload_ids,
    join_chunks,
)
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.upload_names import make_upload_id, marker_key, part_key
from dynamo.kernel.model.record import Version
from dynamo.runtime.outcomes import gather_in_batches

UPLOADS_MAX = 1000
"""Maximum number of a file's uploads to search when resuming."""


@attrs.frozen
class ImportUploads:
    """The uploads that hold parts of imported versions of the file `key`."""

    coordinator: Coordinator
    bucket: Bucket
    key: str
    options: RequestOptions

    async def list_uploads(self) -> list[str]:
        """Return the ids of the file's incomplete uploads, including those of clients."""
        return await find_upload_ids(self.coordinator, self.bucket.name, self.key, UPLOADS_MAX)

    async def resume(self, content_name: str, *, checks_quota: bool) -> tuple[str, list[int]]:
        """Find or start the upload for `content_name`. Return its id and stored part numbers."""
        coordinator = self.coordinator
        bucket_name = self.bucket.name
        key = self.key
        for upload_id in await self.list_uploads():
            if upload_id.endswith(content_name):
                parts = await find_parts(coordinator, UploadName(bucket_name, key, upload_id))
                return upload_id, [int(part.key.rpartition("/")[2]) for part in parts]
        upload_id = make_upload_id(coordinator.wall_ms(), content_name)
        marker_upload = Upload(body=BufferedBody(b""), is_plain=True, is_counted=not checks_quota)
        await coordinator.put(
            PutRequest(bucket_name, marker_key(key, upload_id), marker_upload, options=self.options)
        )
        return upload_id, []

    async def read_parts(self, upload_id: str, count: int) -> list[Version]:
        """Return those of the parts 1 to `count` that exist."""
        keys = (part_key(self.key, upload_id, number + 1) for number in range(count))
        read = self.coordinator.replicas.read
        read_results = await gather_in_batches(read(self.bucket, key, self.options) for key in keys)
        return [part for read_result in read_results for part in read_result.record.siblings()[:1]]

    async def join_parts(
        self, target: VersionImport, parts: list[Version], part_list: bytes
    ) -> Version:
        """Return a new version whose content is the concatenation of `parts`.

        `part_list` is the original object's part list, or empty if it was not a multipart upload.
        """
        members = tuple(member.name for member in self.coordinator.view.ring.members)
        body = join_chunks(parts, part_list, members)
        return await target.receive(Upload(body=body, in_chunks=True, is_plain=True))
