"""The entry in which a cluster records its last complete backup."""

from __future__ import annotations

from typing import Annotated

import msgspec

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import ADMIN

LAST_BACKUP = ADMIN + "/last-backup"
"""The name of the entry. Its prefix keeps it out of backups, also those made through 0.4 nodes."""


class LastBackup(msgspec.Struct, frozen=True):
    """The content of the entry, stored as JSON."""

    time_ms: Annotated[int, msgspec.Meta(ge=0, lt=253_402_300_800_000)]
    """The start of the backup, in milliseconds since the epoch."""

    pruning_blocked: bool = False
    """True if expired snapshots remain until an operator acts."""

    def age_s(self, now_ms: int) -> float:
        """Return the age. It is negative if the clocks were set back since."""
        return (now_ms - self.time_ms) / 1000


def read_last_backup(entry: Bucket) -> LastBackup | None:
    """Return the content of the entry, or None if no backup is recorded."""
    return msgspec.json.decode(entry.properties.entry, type=LastBackup) if entry.is_there else None
