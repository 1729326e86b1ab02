"""Frees the chunks that this node has kept for an object that will not arrive.

See `dynamo.kernel.storage.records.retained_parts`.
"""

from contextlib import suppress

from dynamo.errors import DynamoError
from dynamo.features.s3.multipart.assembly import find_completed_object
from dynamo.features.s3.multipart.stored_parts import UploadName
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.handover.owners import list_all_owners
from dynamo.kernel.model.formats.upload_names import UPLOAD_META
from dynamo.kernel.model.formats.versions import NULL, record_key
from dynamo.kernel.storage.records.commit_effects import CompletedUpload
from dynamo.kernel.storage.records.record_store import RecordStore

CHECKS_MAX = 256
"""Maximum uploads that one call checks, the oldest first."""


async def release_unneeded_parts(coordinator: Coordinator, records: RecordStore) -> None:
    """Release the parts of each upload whose object this node no longer waits for."""
    for upload in list(records.reference_jobs.retained_lists)[:CHECKS_MAX]:
        with suppress(DynamoError):  # Without a quorum, the parts stay until the next call.
            if not await _is_object_awaited(coordinator, records, upload):
                records.reference_jobs.release_parts(upload)


async def _is_object_awaited(
    coordinator: Coordinator, records: RecordStore, upload: CompletedUpload
) -> bool:
    """Return True if the object still exists, and this node owns it but does not have it."""
    view = coordinator.view
    bucket = coordinator.buckets.table.live.get(upload.bucket_id)
    record_id = upload.bucket_id, upload.key.encode()
    if bucket is None or view.name not in list_all_owners(view, records, record_id):
        return False
    found = await find_completed_object(coordinator, UploadName(bucket.name, upload.key, upload.id))
    if found is None:
        return False
    key = record_key(upload.key, found[1] or NULL).encode()
    await records.wait_until_loaded(upload.bucket_id, key)
    versions = records.read(upload.bucket_id, key, with_body=False).versions
    return not any(version.meta.get(UPLOAD_META) == upload.id for version in versions)
