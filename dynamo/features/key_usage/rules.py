"""A member's record of the keys in use, and what the records of all members prove."""

from collections.abc import Collection

import msgspec

from dynamo.api.keys import UseStatus
from dynamo.kernel.model.bucket import Bucket

HOUR_MS = 3_600_000
MINUTE_MS = 60_000

CLOCK_TOLERANCE_MS = 5_000
"""The largest step of a clock, or difference between two, that leaves a record valid."""

NO_HOUR = 0
"""In place of an hour, marks a key that may have been used before the record began."""


class KeyUseRecord(msgspec.Struct, array_like=True):
    """What one member knows about the use of access keys."""

    since_ms: int = 0
    """From this time on, it has recorded every use, and no other member has left."""

    hours: dict[str, int] = {}
    """The hour of each key's latest use, counted from the epoch, or `NO_HOUR`."""

    members: list[str] = []
    """The members that it knows, which have records of their own."""


class LastUse(msgspec.Struct, frozen=True):
    """What is proven about the last use of a key."""

    status: UseStatus
    hour_ms: int | None
    """The start of the hour of the latest recorded use."""

    unused_since_ms: int | None
    """The time from which the key has certainly not been used."""


def find_last_use(
    key_id: str,
    entry: Bucket,
    records: Collection[KeyUseRecord],
    now_ms: int,
    *,
    has_all_records: bool,
    is_imported: bool,
) -> LastUse:
    """Judge a key by its entry in the bucket table and the members' records."""
    hours = [record.hours[key_id] for record in records if key_id in record.hours]
    hour_ms = max(hours, default=NO_HOUR) * HOUR_MS or None
    if hour_ms is not None and now_ms < hour_ms + HOUR_MS:
        return LastUse("used", hour_ms, None)
    if not has_all_records:
        return LastUse("unknown", hour_ms, None)
    # A revocation erases a key's hours, even if a merge of clusters brings the key back.
    since_ms = max(entry.last_emptied_at_ms, *(record.since_ms for record in records))
    if hour_ms is not None and since_ms <= hour_ms + HOUR_MS:
        return LastUse("used", hour_ms, hour_ms + HOUR_MS)
    is_never_used = not hours and not is_imported and since_ms <= entry.created_ms
    since_ms = max(since_ms, entry.created_ms)
    since_ms += -since_ms % MINUTE_MS  # Clients show minutes, and must not round down.
    return LastUse("never" if is_never_used else "not_since", hour_ms, since_ms)
