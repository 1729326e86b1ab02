"""Tells a delete of the version `null` by its id from the other ways in which it disappears.

Every other version leaves the source only by its id. But each write without versioning replaces
`null`, and a plain delete there leaves a tombstone too. A versioned target keeps the earlier
contents as history. So the mirror erases a copy of `null` only if the tombstone names its
timestamp.
"""

from hashlib import blake2b

from dynamo.features.versioning.rules.file_versions import SALT_MAX
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.merge_attributes import REMOVED
from dynamo.kernel.model.formats.versions import (
    ERASED,
    FOLLOWING_ID_LENGTH,
    ID_LENGTH,
    NULL,
    VERSIONING,
    is_version_id,
    make_version_id,
    stamp_of,
)
from dynamo.kernel.model.record import Version


def find_erased_stamp(null: Version, properties: BucketProperties) -> int | None:
    """Return the timestamp of the version `null` that was deleted by its id, if that is proven."""
    if not null.deleted:
        return None
    stamps = {note.name: note.stamp for note in null.notes}
    if ERASED in stamps:
        return stamps[ERASED]
    # A removal keeps the timestamp of its version. Without versioning, it may be a move or expiry.
    for document in properties.documents:
        if document.name == VERSIONING and document.text and REMOVED in stamps:
            return null.stamp if stamps[REMOVED] > document.stamp else None
    return None


def make_alias(site: str, stamp: int) -> str:
    """Return the id under which a cluster stores a version `null` if it keeps an earlier one.

    Like `null`, it is ordered below all other ids with its timestamp. A conditional write that
    follows this `null` at the source has such an id.
    """
    salt = blake2b(f"{site} {stamp}".encode(), digest_size=4).hexdigest()
    return make_version_id(stamp, SALT_MAX) + salt.rjust(FOLLOWING_ID_LENGTH - ID_LENGTH, "f")


def is_alias(site: str, version_id: str) -> bool:
    has_stamp = version_id != NULL and is_version_id(version_id)
    return has_stamp and version_id == make_alias(site, stamp_of(version_id))


def make_alias_site(site: str) -> str:
    """Return the sender of aliases. Under `site`, an unknown id would look like a lost version."""
    return site[::-1]
