"""Finds the version that a migration has copied from one of MinIO's."""

import re

from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.node_scan import FETCH_KEYS
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.formats.migration import ORIGIN_META
from dynamo.kernel.model.formats.versions import ID_LENGTH, has_versions, version_id_of

MISSING_ID = "f" * ID_LENGTH
"""A valid id that no version has, because its timestamp is 0."""

_MINIO_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


async def resolve_version_id(
    coordinator: Coordinator, bucket_name: str, key: str, text: str
) -> str:
    """Return the id of the version that had the id `text` in MinIO. Return any other text as it is.

    Call this before the request is authorized, so that both ids have the same permissions. An
    unknown id becomes that of a missing version, which reveals nothing. Raises `QuorumNotMet`.
    """
    if not _MINIO_ID.fullmatch(text):
        return text
    bucket = await coordinator.find_bucket(bucket_name)
    if not has_versions(bucket.properties):
        return text

    async def find_copy(scan: MergedScan) -> str:
        unreadable_keys = []
        while (entry := await scan.next()) is not None:
            for version in entry[1].siblings():
                if version.meta.get(ORIGIN_META) == text:
                    return version_id_of(entry[0].decode())
                if not version.is_readable:
                    unreadable_keys.append(entry[0])
        for raw_key in unreadable_keys:
            scan.require_readable(raw_key)
        return MISSING_ID

    replicas = coordinator.replicas
    quorum = replicas.quorum_for(bucket, STRICT, "read")
    with replicas.in_flight.track():
        return await replicas.scan_file(bucket.bucket_id, quorum, key, FETCH_KEYS, find_copy)
