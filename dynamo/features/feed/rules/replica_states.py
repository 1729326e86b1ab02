"""Derives a file's current state from its replicas."""

from collections.abc import Iterable, Sequence

import msgspec

from dynamo.api.model import Author
from dynamo.features.feed.rules.changes import EXPIRED
from dynamo.features.feed.rules.entries import file_key_of
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.authors import LIFECYCLE_RULE, author_of, decode_author
from dynamo.kernel.model.formats.merge_attributes import REMOVED, RETENTION
from dynamo.kernel.model.formats.versions import NULL, VERSION_PREFIX, is_delete_marker, stamp_of
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, wall_ms_of
from dynamo.kernel.model.record import EMPTY, REFUSAL_BYTES, Record, Version

VERSIONS = b"\0" + VERSION_PREFIX
"""Separates the file key from the version id in a record key."""


class FileRecords(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The records that determine a file's current version, without content."""

    own: Record = EMPTY
    versions: tuple[tuple[str, Record], ...] = ()
    """(id, record) of the non-null versions, from the newest to the first that is not deleted."""

    def by_key(self, file: bytes) -> dict[bytes, Record]:
        version_records = {
            file + VERSIONS + version_id.encode(): record for version_id, record in self.versions
        }
        return {file: self.own, **version_records}

    def has_same_versions(self, other: FileRecords) -> bool:
        if len(self.versions) != len(other.versions) or not self.own.has_same_versions(other.own):
            return False
        pairs = zip(self.versions, other.versions, strict=True)
        return all(
            left[0] == right[0] and left[1].has_same_versions(right[1]) for left, right in pairs
        )

    def current(self, *, latest: bool) -> tuple[str, Version] | None:
        """Return the id and the current version, which may be a delete marker, or None."""
        null_versions = (self.own.newest() if latest else self.own).siblings()
        if self.versions:
            version_id, record = self.versions[-1]
            live_versions = record.siblings()
            if live_versions and not (
                null_versions and null_versions[0].stamp > stamp_of(version_id)
            ):
                return version_id, live_versions[0]
        return (NULL, null_versions[0]) if null_versions else None

    def is_expired(self, current: Version | None) -> bool:
        """Return True if a lifecycle rule deleted the file."""
        records = (self.own, *(record for _, record in self.versions))
        versions = (version for record in records for version in record.versions)
        last_version = current or max(versions, key=lambda version: version.stamp, default=None)
        return last_version is not None and (
            EXPIRED in last_version.meta or bool(text_of(last_version.notes, EXPIRED))
        )

    def author(self, current: Version | None) -> Author | None:
        """Return who wrote the current version or deleted the file, or None if unknown."""
        if current is not None:
            return author_of(current)
        if self.is_expired(None):
            return Author(LIFECYCLE_RULE)
        # Deletes by version id do not record their author.
        stamp = self.last_stamp()
        for version in self.own.versions:
            if version.stamp == stamp:
                return author_of(version)
            for note in version.notes:
                if (note.name, note.stamp) == (REMOVED, stamp):
                    return decode_author(note.text)
        return None

    def state(self, version_id: str, current: Version | None) -> FileState:
        stamp = max(self.last_stamp(), 0 if current is None else current.stamp)
        return FileState(version_id, current, stamp, self.is_expired(current), self.author(current))

    def last_stamp(self) -> int:
        """Return the timestamp of the last write or delete, or 0."""
        stamp = last_stamp(self.own)
        for _, record in self.versions:
            stamp = max(stamp, last_stamp(record))
        return stamp


class FileCopy(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One member's replica of a file."""

    records: FileRecords | None
    """None if a record is corrupt."""

    counts: bool = False
    """True if the replica counts towards a quorum: the member knows of no missing data."""

    is_unchanged: bool = False
    """True if the member's log has no entry for the file after `FeedLook.after`."""


class FileState(msgspec.Struct, frozen=True, gc=False):
    """The state of a file on a majority of its owners."""

    version_id: str
    version: Version | None
    stamp: int
    """The timestamp of the last change, or 0 if unknown."""

    is_expired: bool = False
    author: Author | None = None

    @property
    def is_deleted(self) -> bool:
        return self.version is None or is_delete_marker(self.version)

    @property
    def has_reliable_timestamp(self) -> bool:
        """False if the timestamp may predate the last change, as with lifecycle expiration."""
        return bool(self.stamp) and not (self.is_deleted and self.version_id == NULL)

    @property
    def last_changed_ms(self) -> int:
        """The time of the last change, including attribute changes.

        Mirrored versions keep their original timestamp, so only an attribute shows their arrival.
        Retention timestamps are not real times, and are ignored.
        """
        notes = () if self.version is None else self.version.notes
        return wall_ms_of(max([self.stamp, *(n.stamp for n in notes if n.name != RETENTION)]))


def merge_records(copies: Sequence[FileRecords], *, latest: bool) -> FileRecords:
    main_record = EMPTY
    versions = dict[str, Record]()
    for copy in copies:
        main_record = main_record.merge(copy.own, latest=latest)
        for version_id, record in copy.versions:
            versions[version_id] = versions.get(version_id, EMPTY).merge(record, latest=latest)
    return FileRecords(main_record, up_to_first_live(sorted(versions.items())))


def up_to_first_live(versions: Iterable[tuple[str, Record]]) -> tuple[tuple[str, Record], ...]:
    """Return the leading versions, up to and including the first one that is not deleted."""
    leading_versions = []
    for version in versions:
        leading_versions.append(version)
        if version[1].siblings():
            break
    return tuple(leading_versions)


def last_stamp(record: Record) -> int:
    """Return the timestamp of a record's last write or delete, or 0.

    In a bucket with siblings, only deletes with a write id have a timestamp.
    """
    stamp = 0
    for write_id, write_stamp in record.replaced.items():
        if len(write_id) != REFUSAL_BYTES:
            stamp = max(stamp, write_stamp)
    for version in record.versions:
        stamp = max(stamp, version.stamp)
        if version.deleted:
            stamp = max([stamp, *(note.stamp for note in version.notes if note.name == REMOVED)])
    return stamp


def is_deleted_since(key: bytes, tombstone: Record, since_ms: int) -> bool:
    """Return True if a tombstone belongs to a file or version deleted after `since_ms`."""
    return bool(file_key_of(key)) and last_stamp(tombstone) > since_ms << LOGICAL_BITS
