"""The rules by which a replica may call keys *dead*, so that a listing skips them unmerged.

It is not enough that no replica would list a file. One may have a version under a delete marker,
and another only the tombstone of that marker: merged, they show the version. Each rule here is
preserved by merging, so keys are skipped only if all scanned replicas satisfy the same one.
"""

from collections.abc import Iterable
from enum import IntEnum

from dynamo.kernel.model.formats.versions import VERSION_PREFIX, is_delete_marker, stamp_of
from dynamo.kernel.model.record import Record


class DeadRule(IntEnum):
    """A reason why keys are not listed. An absent key satisfies each. Peers exchange the values."""

    TOMBSTONE = 1
    """The record has no live version. The other rules apply to all records of a file together."""

    MARKER_ON_TOP = 2
    """The file's newest version record is a delete marker, and any null version is older. The
    newest of all replicas' markers is then deleted on none of them."""

    ONLY_MARKERS = 3
    """All live versions of the file are delete markers."""


def is_dead_file(rule: DeadRule, records: Iterable[tuple[bytes, Record]]) -> bool:
    """Return True if the records of one file, in key order, satisfy a rule for files."""
    null_stamp = -1
    for key, record in records:
        name = key.partition(b"\0")[2]
        if name[:1] > VERSION_PREFIX:  # Only records of multipart uploads follow.
            break
        siblings = record.siblings()
        if rule is DeadRule.ONLY_MARKERS:
            if not all(map(is_delete_marker, siblings)):
                return False
        elif name:
            is_marker = bool(siblings) and all(map(is_delete_marker, siblings))
            return is_marker and null_stamp <= stamp_of(name[1:].decode())
        else:
            null_stamp = max([version.stamp for version in siblings], default=-1)
    return null_stamp < 0
