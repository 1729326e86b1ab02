"""The check that precedes every erasure of a version because it is old."""

from dynamo.features.versioning.reader import find_newest_readable
from dynamo.features.versioning.rules.file_versions import max_null_stamp
from dynamo.features.versioning.rules.old_versions import is_old_version
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.lost_files import is_lost
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.records.bodies import INLINE_BYTES_MAX


async def has_intact_successor(
    coordinator: Coordinator, bucket: Bucket, key: str, version_id: str, version: Version | None
) -> bool:
    """Return True if the file has a newer version or delete marker that is not known to be lost.

    `version` is None if it cannot be read. No chunk is read. Raises `QuorumNotMet`, also if the
    newest version has a small body that no replica can read.
    """
    replicas = coordinator.replicas
    quorum = replicas.quorum_for(bucket, STRICT, "read")
    newest = await find_newest_readable(replicas, bucket, quorum, key)
    if not is_old_version(version_id, version, newest, max_null_stamp(bucket.properties)):
        return False
    if newest is not None and _has_separate_body(newest.version):
        # A scan omits such a body, and no replica reports its loss. Only a read verifies it.
        result = await coordinator.get(bucket.name, key, options=STRICT, version_id=newest.id)
        if not result.record.siblings():
            return False
    # The replicas' lists of lost files are no evidence, because they are empty after a start.
    has_chunks = newest is not None and bool(newest.version.chunk_size)
    return not (has_chunks and await is_lost(coordinator, bucket.name, key, STRICT))


def _has_separate_body(version: Version) -> bool:
    """Return True if the content is neither in chunks nor covered by the record's checksum."""
    return version.size > INLINE_BYTES_MAX and not version.chunk_size
