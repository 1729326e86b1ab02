"""The record keys of object versions in a versioned bucket (`dynamo.features.versioning`).

    KEY            the `null` version, written while versioning was off or suspended
    KEY \0 # ID    any other version

All hash to the partition of KEY (`dynamo.api.partitions.position`). IDs sort newest first.
"""

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.record import Version

VERSIONING = "versioning"
"""The bucket configuration entry with the versioning status."""

LOCK = "object-lock"
"""The bucket configuration entry that exists if object lock is enabled."""

LOCK_WITHOUT_DEFAULT = "on"
"""Its value if new versions get no default retention."""

NULL = "null"
"""Id of the object version that is stored under the file's own key."""

DELETE_MARKER = "::delete-marker"
"""Metadata that makes a version a delete marker."""

PRIVATE_DOT = "::id"
"""Metadata of an object version whose dot no client has received as its id.

Clients may have kept a dot as a version id, although all versions of a file can have the same one.
A dot therefore selects the current version, unless this shows that it was meant for another.
"""

ERASED = "erased"
"""Attribute of a tombstone of the version `null` that was deleted by its id. Its timestamp is that
of the deleted version."""

VERSION_PREFIX = b"#"
"""Follows the NUL in the record key of an object version."""

STAMP_MAX = (1 << 64) - 1
"""Version ids encode `STAMP_MAX` minus the timestamp, so that the newest sorts first."""

_MARK = "\0" + VERSION_PREFIX.decode()

_STAMP_DIGITS = 16

ID_LENGTH = 24
"""Length of a version id: a timestamp and a random number, in hex."""

FOLLOWING_ID_LENGTH = ID_LENGTH + _STAMP_DIGITS
"""Length of the id of a version that was written with a condition, or of a mirror's alias."""


def has_versions(properties: BucketProperties) -> bool:
    """Return True if a bucket has, or ever had, versioning."""
    return bool(properties.documents and properties.document(VERSIONING))


def keeps_versions(properties: BucketProperties, key: str) -> bool:
    """Return True if writes to this key are versioned. Internal keys never are."""
    return has_versions(properties) and "\0" not in key


def supports_object_lock(properties: BucketProperties) -> bool:
    """Return True if objects of the bucket can be locked."""
    return properties.document(LOCK) != ""


def make_version_id(stamp: int, salt: int) -> str:
    """Return a version id from a timestamp and a random 32-bit `salt` that breaks ties."""
    return f"{STAMP_MAX - stamp:016x}{salt:08x}"


def stamp_of(version_id: str) -> int:
    """Return the timestamp encoded in a version id."""
    return STAMP_MAX - int(version_id[:_STAMP_DIGITS], 16)


def is_version_id(text: str) -> bool:
    """Return True if `text` is a well-formed object version id."""
    if text == NULL:
        return True
    is_hexadecimal = all(digit in "0123456789abcdef" for digit in text)
    return is_hexadecimal and len(text) in (ID_LENGTH, FOLLOWING_ID_LENGTH)


def public_version_id(properties: BucketProperties, version_id: str, version: Version) -> str:
    """Return the id under which `/v1` offers a version. `version_id` is "" without versioning.

    If the next write replaces the version, that is its dot, which never selects the new content.
    """
    is_replaceable = version_id == NULL and properties.document(VERSIONING) != "Enabled"
    return version.id if is_replaceable or not version_id else version_id


def record_key(key: str, version_id: str) -> str:
    """Return the key of the record that holds a version of the file `key`.

    With an empty id, return a key before the file's newest version.
    """
    return key if version_id == NULL else f"{key}{_MARK}{version_id}"


def version_id_of(record_key: str) -> str:
    """Extract the object version id from a record key. Return "" for other internal keys."""
    _, mark, rest = record_key.partition("\0")
    if not mark:
        return NULL
    return rest[1:] if rest.startswith(_MARK[1]) else ""


def is_delete_marker(version: Version) -> bool:
    return DELETE_MARKER in version.meta
