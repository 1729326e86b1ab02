"""Decides which versions and bucket settings a restore writes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from dynamo.features.backup.permissions.settings import with_settings
from dynamo.features.backup.rules.manifest import (
    SavedBucket,
    SavedRecord,
    SavedVersion,
    from_saved_documents,
)
from dynamo.features.feed.rules.subscriptions import NOTIFICATION, REPLICATION
from dynamo.features.mirrors.rules.configuration import MirrorRule
from dynamo.features.versioning.rules.file_versions import POSITION_META
from dynamo.features.versioning.rules.import_order import Rank, rank_version
from dynamo.features.webhooks.rules.notification import Notification
from dynamo.kernel.model.formats.metadata import CLOCK_META, DATE_META
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.formats.settings import list_restored
from dynamo.kernel.model.formats.versions import DELETE_MARKER, LOCK, VERSIONING
from dynamo.kernel.model.record import Version

RESTORING = "restoring"
"""Configuration key that marks a bucket whose restore is unfinished."""

ACTIVE_DOCUMENTS = list_restored("after files")
"""Configuration applied only after all files are restored. Otherwise lifecycle rules would act on
partial version histories, and webhooks would fire for every file."""

SENDING_DOCUMENTS = (NOTIFICATION, REPLICATION)
"""Configuration by which a bucket's changes leave the cluster."""


class CurrentFile(NamedTuple):
    """A file's current version, as returned by a GET without a version id."""

    key: str
    version_id: str
    version: SavedVersion

    @property
    def is_deleted(self) -> bool:
        return DELETE_MARKER in self.version.meta

    @property
    def content(self) -> tuple[str, int]:
        return self.version.etag, self.version.size

    @property
    def rank(self) -> Rank:
        return rank_version(self.version_id, self.as_version())

    def as_version(self) -> Version:
        """Convert to a `Version` without content, for the lifecycle and versioning logic."""
        saved = self.version
        notes = from_saved_documents(self.version.notes)
        return Version(
            "saved", 0, saved.stamp, b"", saved.size, saved.etag, meta=saved.meta, notes=notes
        )


def list_histories(records: Iterable[SavedRecord]) -> Iterator[list[CurrentFile]]:
    """Yield the versions of each file in a sorted listing, with the current one last."""
    files = (CurrentFile(r.key, r.version_id, r.versions[0]) for r in records if r.versions)
    for _, versions in groupby(files, lambda file: file.key):
        yield sorted(versions, key=lambda file: file.rank)


def current_versions(records: Iterable[SavedRecord]) -> Iterator[CurrentFile]:
    """Yield the current version of each file in a sorted listing."""
    return (history[-1] for history in list_histories(records))


def missing_versions(
    saved: Sequence[SavedVersion], existing: Sequence[SavedVersion]
) -> list[int] | None:
    """Return the indexes of the saved siblings that the cluster's record lacks.

    Return None if restoring them would replace different siblings.
    """
    unmatched_fields = [_visible_fields(version) for version in existing]
    missing_indexes = []
    for index, version in enumerate(saved):
        if unmatched_fields and (fields := _visible_fields(version)) in unmatched_fields:
            unmatched_fields.remove(fields)
        else:
            missing_indexes.append(index)
    return None if missing_indexes and unmatched_fields else missing_indexes


def is_same_version(saved: SavedVersion, existing: SavedVersion) -> bool:
    """Return True if a client cannot tell two versions apart, except by their time."""
    return _visible_fields(saved) == _visible_fields(existing)


def _visible_fields(version: SavedVersion) -> tuple[object, ...]:
    """Return a version's client-visible fields, except the time, which a restore may raise."""
    meta = {
        name: text
        for name, text in version.meta.items()
        if name not in (PARTS_META, POSITION_META, DATE_META, CLOCK_META)
    }
    notes = {name: text for name, _, text in version.notes}
    return version.size, version.etag, version.content_type, meta, notes


def with_explicit_owner(bucket: SavedBucket, first_key: str) -> SavedBucket:
    """Make a bucket's owner explicit, since another cluster has a different default owner."""
    if not first_key:
        return bucket
    return replace(bucket, properties={"owner": first_key, **bucket.properties})


def rename_bucket(bucket: SavedBucket, name: str) -> SavedBucket:
    """Return a bucket under another name, with only the settings that its files need."""
    if name == bucket.name:
        return bucket
    kept_names = list_restored("always")
    return replace(
        bucket,
        name=name,
        properties={key: value for key, value in bucket.properties.items() if key in kept_names},
        documents=tuple(doc for doc in bucket.documents if doc[0] in kept_names),
        entries=(),
    )


def list_destinations(bucket: SavedBucket) -> set[tuple[str, ...]]:
    """Return the name of each webhook, and the remote and bucket of each enabled mirror."""
    rules = Notification.decode(bucket.document(NOTIFICATION)).rules
    mirrors = msgspec.json.decode(bucket.document(REPLICATION) or "[]", type=list[MirrorRule])
    return {
        *((rule.target,) for rule in rules),
        *((mirror.remote, mirror.bucket) for mirror in mirrors if mirror.is_enabled),
    }


def missing_settings(saved: SavedBucket, existing: SavedBucket) -> list[str]:
    """Return the settings that the saved files require but the destination bucket lacks."""
    missing_names = [
        n for n in (VERSIONING, LOCK) if saved.document(n) and not existing.document(n)
    ]
    if "conflicts" in existing.properties and "conflicts" not in saved.properties:
        missing_names.append("siblings")
    return missing_names


def differing_settings(saved: SavedBucket, existing: SavedBucket) -> list[str]:
    """Return the names of the settings that differ between two buckets, except access settings."""
    saved = with_settings(saved, {})
    existing = with_settings(existing, {})
    buckets = saved, existing
    names = {name for bucket in buckets for name in bucket.properties}
    differing_names = [n for n in names if saved.properties.get(n) != existing.properties.get(n)]
    for name in {name for bucket in buckets for name, _, _ in bucket.documents}:
        old = saved.document(name)
        new = existing.document(name)
        # Webhook and mirror configuration includes start times, so compare only its presence.
        if bool(old) != bool(new) if name in SENDING_DOCUMENTS else old != new:
            differing_names.append(name)
    return sorted(differing_names)
