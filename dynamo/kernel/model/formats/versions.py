"""The records of a file in a bucket with versioning (`dynamo.features.versioning`).

Each version is a record of its own, under a key that belongs to the file:

    KEY             the version `null`, which was written while versioning was off or suspended
    KEY \\0 # ID     any other version

These keys are companions of the file (`dynamo.kernel.ring.ring.position`), so all versions lie on
the same nodes. IDs sort newest first. A *delete marker* is a version without content.
"""

from __future__ import annotations

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.record import Version

VERSIONING = "versioning"
"""Name of the bucket's document that has the state of versioning."""

LOCK = "object-lock"
"""Name of the bucket's document about locks. It exists if objects of the bucket can be locked."""

NULL = "null"
"""Id of the version that lies in the record of the file itself."""

DELETE_MARKER = "::delete-marker"
"""Metadata that makes a version a delete marker."""

VERSION_MARK = b"#"
"""Begins the names of the companions that are versions."""

STAMP_MAX = (1 << 64) - 1
"""An id has the distance of its stamp from this one."""

_MARK = "\0" + VERSION_MARK.decode()

_STAMP_DIGITS = 16

ID_LENGTH = 24
"""Length of a version's id: a stamp and a random number, in hexadecimal digits."""

FOLLOWING_ID_LENGTH = ID_LENGTH + _STAMP_DIGITS
"""Length of the id of a version that was written with a condition."""


def has_versions(properties: BucketProperties) -> bool:
    """Return True if a bucket has, or ever had, versioning."""
    return bool(properties.documents and properties.document(VERSIONING))


def keeps_versions(properties: BucketProperties, key: str) -> bool:
    """Return True if each write of a key makes a version with an id. Companions have none."""
    return has_versions(properties) and "\0" not in key


def can_lock(properties: BucketProperties) -> bool:
    """Return True if objects of the bucket can be locked."""
    return properties.document(LOCK) != ""


def make_id(stamp: int, salt: int) -> str:
    """Return the id of a version that was written at `stamp`.

    `salt` is a random number of 32 bits. It differs for two versions with the same stamp.
    """
    return f"{STAMP_MAX - stamp:016x}{salt:08x}"


def stamp_of(version_id: str) -> int:
    """Return the stamp in a version's id."""
    return STAMP_MAX - int(version_id[:_STAMP_DIGITS], 16)


def is_id(text: str) -> bool:
    """Return True if `text` can be the id of a version."""
    if text == NULL:
        return True
    is_hexadecimal = all(digit in "0123456789abcdef" for digit in text)
    return is_hexadecimal and len(text) in (ID_LENGTH, FOLLOWING_ID_LENGTH)


def record_key(key: str, version_id: str) -> str:
    """Return the key of the record that holds a version of the file `key`.

    With an empty id, return a key before the file's newest version.
    """
    return key if version_id == NULL else f"{key}{_MARK}{version_id}"


def version_id_of(record_key: str) -> str:
    """Return the id of the version that a record holds, "" if it holds no version."""
    _, mark, rest = record_key.partition("\0")
    if not mark:
        return NULL
    return rest[1:] if rest.startswith(_MARK[1]) else ""


def is_delete_marker(version: Version) -> bool:
    """Return True if a version only says that the file was deleted."""
    return DELETE_MARKER in version.meta
