"""The entry in which a cluster records its last complete backup."""

import msgspec

from dynamo.api.model import LastBackup
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import ADMIN

LAST_BACKUP = ADMIN + "/last-backup"
"""The system entry for the last backup. Its prefix excludes it from backups, even on 0.4 nodes."""


def read_last_backup(entry: Bucket) -> LastBackup | None:
    """Decode the last backup's status, or return None if no backup is recorded."""
    return msgspec.json.decode(entry.properties.entry, type=LastBackup) if entry.exists else None
