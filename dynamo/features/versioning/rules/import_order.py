"""Compares versions that were stored apart: in a bucket, and in its backup or mirror.

A conditional write is ordered directly after the version that it has read, not at its own time.
For example, B is backed up and erased, and C then replaces A with `If-Match`:

    written    A   B   C
    ordered    A   C   B

If B returns, it hides C, and a lifecycle rule may then erase C as a noncurrent version.
"""

from dynamo.features.versioning.rules.file_versions import null_order_stamp
from dynamo.kernel.model.formats.authors import LIFECYCLE_RULE
from dynamo.kernel.model.formats.metadata import AUTHOR_META
from dynamo.kernel.model.formats.versions import FOLLOWING_ID_LENGTH, NULL, stamp_of
from dynamo.kernel.model.record import Version

Rank = tuple[int, bool, int]


def rank_version(version_id: str, version: Version) -> Rank:
    """Return a sort key under which a file's current version is last, as in `VersionSorter`."""
    if version_id == NULL:
        return null_order_stamp(version, version.stamp), False, 0
    return stamp_of(version_id), True, -int(version_id.ljust(FOLLOWING_ID_LENGTH, "0"), 16)


def is_later_conditional_write(version_id: str, version: Version, stamp: int) -> bool:
    """Return True if a client wrote a version after `stamp`, but it may be ordered before."""
    follows_base = len(version_id) == FOLLOWING_ID_LENGTH or version.follows is not None
    is_expiry = version.meta.get(AUTHOR_META) == LIFECYCLE_RULE
    return follows_base and not is_expiry and version.stamp > stamp
