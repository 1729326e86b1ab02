"""Decides whether a version is old, for a delete that must spare the current one.

As in lifecycle expiry, only a newer readable version or delete marker proves that.
"""

from dynamo.features.versioning.rules.file_versions import FileVersion, null_order_stamp
from dynamo.kernel.model.formats.versions import NULL, stamp_of
from dynamo.kernel.model.record import Version


def is_old_version(
    version_id: str, version: Version | None, newest: FileVersion | None, latest_null: int
) -> bool:
    """Return True if `newest`, the file's newest readable version, is ordered before a version.

    `version` is None if it cannot be read. `latest_null` is the bucket's `max_null_stamp`.
    """
    if newest is None or newest.id == version_id:
        return False
    if version_id == NULL:
        null_stamp = latest_null if version is None else null_order_stamp(version, latest_null)
        return null_stamp <= newest.stamp
    if newest.id == NULL:
        return newest.stamp > stamp_of(version_id)
    return newest.id < version_id
