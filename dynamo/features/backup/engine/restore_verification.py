"""Finds the saved files that the cluster lists but cannot read."""

from __future__ import annotations

from dynamo.client.failure import Failure
from dynamo.features.backup.engine.cluster_client import BackupClient
from dynamo.features.backup.rules.manifest import SavedBucket, SavedRecord, SavedVersion
from dynamo.features.backup.rules.protocol import RECORDS_MAX, ContentWanted, RecordsWanted
from dynamo.features.backup.rules.restoring import is_same_version

RANGE_BYTES = 16 * 1024 * 1024
"""Bytes verified per request."""


def find_unreadable(
    link: BackupClient, bucket: SavedBucket, records: list[SavedRecord]
) -> dict[str, list[int]]:
    """Return the indexes of the unreadable versions, by record key."""
    found = {}
    for at in range(0, len(records), RECORDS_MAX):
        batch = records[at : at + RECORDS_MAX]
        wanted = RecordsWanted(bucket.name, bucket.id, [(r.key, r.version_id) for r in batch])
        for saved, held in zip(batch, link.ask("records", wanted, list[SavedRecord]), strict=True):
            bad = [v for v in held.versions if v.chunks and not _is_readable(link, bucket, held, v)]
            numbers = [
                number
                for number, version in enumerate(saved.versions)
                if held.problem or any(is_same_version(version, each) for each in bad)
            ]
            if numbers:
                found[saved.name] = numbers
    return found


def _is_readable(
    link: BackupClient, bucket: SavedBucket, record: SavedRecord, version: SavedVersion
) -> bool:
    names = bucket.name, bucket.id, record.key, record.version_id, version.stamp, version.etag
    is_readable = True
    for start in range(0, version.size, RANGE_BYTES):
        stop = min(start + RANGE_BYTES, version.size)
        try:
            is_readable &= link.is_readable(ContentWanted(*names, start, stop))
        except Failure as failure:
            if failure.ends_all:
                raise
            return False  # The node compares the file again before it stores anything.
    return is_readable
