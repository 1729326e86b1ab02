"""The rules for what a restore brings back, and what it leaves alone."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from dynamo.features.backup.rules.saved import SavedBucket, SavedVersion
from dynamo.features.feed.rules.listening import NOTIFICATION, REPLICATION
from dynamo.features.lifecycle.rules import LIFECYCLE
from dynamo.features.versioning.rules.file_versions import PLACE
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING

RESTORING = "restoring"
"""Name of the document of a bucket that a restore has made, and has not filled yet."""

ACTIVE = (LIFECYCLE, NOTIFICATION, REPLICATION)
"""The documents that make a cluster act on files. A bucket gets them when it has all its files.

A rule would take half a history for the whole, and a webhook would hear of each file."""

_OF_STORAGE = (VERSIONING, LOCK, ENCRYPTION, "blocked encryption", "public-access", "ownership")
"""The documents that a bucket keeps under another name."""


def missing_versions(
    saved: Sequence[SavedVersion], held: Sequence[SavedVersion]
) -> list[int] | None:
    """Return the numbers of the saved siblings that a record lacks.

    Return None if it lacks some and has others, because to restore it would replace those.
    """
    left, missing = [_as_seen(version) for version in held], []
    for number, version in enumerate(saved):
        if left and (seen := _as_seen(version)) in left:
            left.remove(seen)
        else:
            missing.append(number)
    return None if missing and left else missing


def is_same_version(saved: SavedVersion, held: SavedVersion) -> bool:
    """Return True if a client cannot tell two versions apart, except by their time."""
    return _as_seen(saved) == _as_seen(held)


def _as_seen(version: SavedVersion) -> tuple[object, ...]:
    """Return what a client sees of a version, but its time. A restore may have to raise that."""
    meta = {name: text for name, text in version.meta.items() if name not in (PARTS_META, PLACE)}
    notes = {name: text for name, _, text in version.notes}
    return version.size, version.etag, version.content_type, meta, notes


def with_owner(bucket: SavedBucket, first_key: str) -> SavedBucket:
    """Return a bucket that names its owner. Another cluster has another first key."""
    if not first_key:
        return bucket
    return replace(bucket, properties={"owner": first_key, **bucket.properties})


def renamed(bucket: SavedBucket, name: str) -> SavedBucket:
    """Return a bucket under another name, which only its owner may use.

    A policy names its bucket, so it would forbid nothing there.
    """
    if name == bucket.name:
        return bucket
    return replace(
        bucket,
        name=name,
        properties={n: value for n, value in bucket.properties.items() if n != "public"},
        documents=tuple(each for each in bucket.documents if each[0] in _OF_STORAGE),
        entries=(),
    )


def lacking_settings(saved: SavedBucket, there: SavedBucket) -> list[str]:
    """Return the settings without which a bucket cannot take the saved files."""
    lacking = [n for n in (VERSIONING, LOCK) if saved.document(n) and not there.document(n)]
    if "conflicts" in there.properties and "conflicts" not in saved.properties:
        lacking.append("siblings")
    return lacking


def other_settings(saved: SavedBucket, there: SavedBucket) -> list[str]:
    """Return the names of the properties and documents in which two states of a bucket differ."""
    both = (saved, there)
    names = {name for bucket in both for name in bucket.properties}
    differing = [n for n in names if saved.properties.get(n) != there.properties.get(n)]
    for name in {name for bucket in both for name, _, _ in bucket.documents}:
        old, new = saved.document(name), there.document(name)
        # The texts of webhooks and mirrors also tell when they began.
        if bool(old) != bool(new) if name in (NOTIFICATION, REPLICATION) else old != new:
            differing.append(name)
    return sorted(differing)
