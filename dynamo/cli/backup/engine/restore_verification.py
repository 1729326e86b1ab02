"""Finds the saved files that the cluster lists but cannot read."""

from dynamo.cli.backup.engine.cluster_client import BackupClient
from dynamo.client.failure import Failure
from dynamo.features.backup.rules.manifest import SavedBucket
from dynamo.features.record_transfer.rules.histories import is_same_version
from dynamo.features.record_transfer.rules.protocol import RECORDS_MAX, ContentWanted
from dynamo.features.record_transfer.rules.records import SavedRecord, SavedVersion

RANGE_BYTES = 16 * 1024 * 1024
"""Bytes verified per request."""


def find_unreadable(
    client: BackupClient, bucket: SavedBucket, records: list[SavedRecord]
) -> dict[str, list[int]]:
    """Return the indexes of the unreadable versions, by record key."""
    repairs = {}
    for start in range(0, len(records), RECORDS_MAX):
        batch = records[start : start + RECORDS_MAX]
        for saved, existing in zip(
            batch, client.read_records(bucket.reference, batch), strict=True
        ):
            unreadable = [
                v
                for v in existing.versions
                if v.chunks and not _is_readable(client, bucket, existing, v)
            ]
            indexes = [
                index
                for index, version in enumerate(saved.versions)
                if existing.problem or any(is_same_version(version, v) for v in unreadable)
            ]
            if indexes:
                repairs[saved.name] = indexes
    return repairs


def _is_readable(
    client: BackupClient, bucket: SavedBucket, record: SavedRecord, version: SavedVersion
) -> bool:
    version_ref = bucket.name, bucket.id, record.key, record.version_id, version.stamp, version.etag
    is_readable = True
    for start in range(0, version.size, RANGE_BYTES):
        stop = min(start + RANGE_BYTES, version.size)
        try:
            is_readable &= client.is_readable(ContentWanted(*version_ref, start, stop))
        except Failure as failure:
            if failure.ends_all:
                raise
            return False  # The node compares the file again before it stores anything.
    return is_readable
