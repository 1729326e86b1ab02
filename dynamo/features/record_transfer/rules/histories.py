"""Orders and compares the versions of exported records."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from dynamo.features.record_transfer.rules.records import (
    SavedRecord,
    SavedVersion,
    from_saved_documents,
)
from dynamo.features.versioning.rules.file_versions import POSITION_META
from dynamo.features.versioning.rules.import_order import Rank, rank_version
from dynamo.kernel.model.formats.metadata import CLOCK_META, DATE_META
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.formats.versions import DELETE_MARKER
from dynamo.kernel.model.record import Version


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
