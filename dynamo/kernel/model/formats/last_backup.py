"""The entry in which a cluster records its last complete backup."""

from typing import Annotated

import msgspec

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import ADMIN

LAST_BACKUP = ADMIN + "/last-backup"
"""The system entry for the last backup. Its prefix excludes it from backups, even on 0.4 nodes."""


EXCLUDED_NAMES_MAX = 5


class Exclusions(msgspec.Struct, frozen=True):
    """The buckets that a backup has left out on purpose."""

    count: Annotated[int, msgspec.Meta(ge=1, lt=2**32)]
    names: Annotated[tuple[str, ...], msgspec.Meta(max_length=EXCLUDED_NAMES_MAX)]
    """The first few of them."""


class LastBackup(msgspec.Struct, frozen=True):
    """The status of the last complete backup, stored as JSON in a system entry."""

    time_ms: Annotated[int, msgspec.Meta(ge=0, lt=253_402_300_800_000)]
    """The start of the backup, in milliseconds since the epoch."""

    pruning_blocked: bool = False
    """True if expired snapshots remain until an operator acts."""

    excluded: Exclusions | msgspec.UnsetType = msgspec.UNSET

    def age_s(self, now_ms: int) -> float:
        """Return the backup's age, which is negative if the clocks have been set back."""
        return (now_ms - self.time_ms) / 1000


def read_last_backup(entry: Bucket) -> LastBackup | None:
    """Decode the last backup's status, or return None if no backup is recorded."""
    return msgspec.json.decode(entry.properties.entry, type=LastBackup) if entry.exists else None
