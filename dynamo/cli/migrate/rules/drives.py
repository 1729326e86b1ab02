"""Decides which tags and locks a version has if MinIO's drives disagree about them.

Such a change keeps the version's date, so MinIO neither notices nor heals a drive that has missed
it, and its listings and responses may come from that drive. But it has acknowledged the change
only after more than half of the version's drives had stored it.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import NamedTuple

from dynamo.features.migration.rules.entries import Headers, read_attributes, read_meta
from dynamo.features.migration.rules.protocol import Attributes
from dynamo.features.tags.rules import decode_tags


class DriveState(NamedTuple):
    """What some drives have stored about a version."""

    headers: Headers
    drive_count: int


class Agreement(NamedTuple):
    attributes: Attributes | None
    """What MinIO has acknowledged last, or None if the drives do not prove that."""

    is_disputed: bool
    """True if the drives differ in the tags, locks or metadata."""

    lacks_drives: bool


def compare_drives(states: Sequence[DriveState], set_size: int) -> Agreement:
    """Judge a version that belongs on `set_size` drives. Raise `ValueError` for an invalid lock."""
    tags = Counter[str]()
    retentions = Counter[str]()
    holds = Counter[str]()
    metas = set()
    for headers, count in states:
        attributes = read_attributes(headers, decode_tags(headers.get("x-amz-tagging", "")).items())
        tags[attributes.tags] += count
        retentions[attributes.retention] += count
        holds[attributes.legal_hold] += count
        metas.add((headers.get("content-type"), *sorted(read_meta(headers).items())))
    # Each request changes one of these, so a drive can be current in one and stale in another.
    fields = tags, retentions, holds
    values = [find_acknowledged(field, set_size) for field in fields]
    is_proven = None not in values and len(metas) == 1
    return Agreement(
        Attributes(*values) if is_proven else None,  # type: ignore[arg-type]
        any(len(field) > 1 for field in (*fields, metas)),
        tags.total() < set_size,
    )


def find_acknowledged[T: Hashable](drive_counts: Counter[T], set_size: int) -> T | None:
    """Return the only value that a majority can have, whatever is on the missing drives."""
    size = max(set_size, drive_counts.total())
    missing = size - drive_counts.total()
    values = [value for value, count in drive_counts.items() if 2 * (count + missing) > size]
    return values[0] if len(values) == 1 and 2 * missing <= size else None
