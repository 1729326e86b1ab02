"""Finds the part list that releases up to 0.4.0 stored beside a multipart upload.

Nothing reads it, but it must be deleted with the parts. Today, its key holds only a tombstone.
"""

from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.formats.upload_names import receipts_key


async def find_part_list(
    coordinator: Coordinator, bucket: str, key: str, upload_id: str
) -> dict[str, int]:
    """Return the key of an upload's part list as that of an empty part, or {} if it has none."""
    read_result = await coordinator.get(bucket, receipts_key(key, upload_id), options=STRICT)
    return {read_result.key: 0} if read_result.record.siblings() else {}
