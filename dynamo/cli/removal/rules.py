"""Decides which entries of a listing of versions `dynamo rm --old-versions` deletes."""

from collections.abc import Iterable, Iterator
from itertools import groupby

from dynamo.api.locks import ListedLocks
from dynamo.api.versions import ListedVersionJson

Entry = ListedVersionJson
"""A version or a delete marker, as `GET /v1/buckets/BUCKET/versions` lists it."""


def select_old_versions(entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield the entries that follow a readable one of the same file."""
    for _, versions in groupby(entries, lambda entry: entry.key):
        has_successor = False
        for entry in versions:
            if has_successor and not entry.latest:
                yield entry
            has_successor = has_successor or _is_readable(entry)


def can_be_replaced(version_id: str, versioning: str) -> bool:
    """Return True if a write could give this id to a file's new content before the delete."""
    return version_id == "null" and versioning != "on"


def is_locked(entry: Entry, *, bypass_governance: bool) -> bool:
    """Return True if the listing shows a lock that would refuse the delete."""
    locks = entry.locks or ListedLocks()
    if locks.legal_hold:
        return True
    retention = locks.retention or None
    return retention is not None and not (bypass_governance and retention.mode == "GOVERNANCE")


def _is_readable(entry: Entry) -> bool:
    return bool(entry.deleted) or entry.size is not None
