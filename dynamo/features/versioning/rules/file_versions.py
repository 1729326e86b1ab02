"""Files in buckets with versioning, which keep every version until a client deletes it.

Each version is a record of its own (`dynamo.kernel.model.formats.versions`). While a delete marker
is the newest version, the file counts as deleted.

No record says which version is the current one. It is the newest, always. So each write stores
exactly one record: concurrent writes make two versions, and a crash leaves nothing half done.
"""

from __future__ import annotations

import re
from typing import Literal

import attrs

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import (
    DELETE_MARKER,
    ID_LENGTH,
    NULL,
    STAMP_MAX,
    VERSION_MARK,
    VERSIONING,
    can_lock,
    is_delete_marker,
    make_id,
    stamp_of,
)
from dynamo.kernel.model.record import Record, Version, make_draft

Versioning = Literal["", "Enabled", "Suspended"]
"""The state of versioning. It is empty if versioning was never enabled."""


SALT_MAX = (1 << 32) - 1
"""The salt of an id that sorts behind all others with the same stamp."""

PLACE = "::place"
"""Metadata of a version `null` that was stored again with a higher stamp. It has that stamp and the
version's place in its file's history. So it says nothing about a copy, which has another stamp."""

_MARK = VERSION_MARK.decode()
_PLACE = re.compile(r"([0-9]{1,20}) ([0-9]{1,20})")


def versioning_of(properties: BucketProperties) -> Versioning:
    """Return the state of a bucket's versioning.

    If objects can be locked, versioning is enabled, although a client may have suspended it at the
    moment when another one allowed locks. Otherwise a write could replace a locked version.
    """
    text = properties.document(VERSIONING) if properties.documents else ""
    if text in ("", "Enabled"):
        return "Enabled" if text else ""
    return "Enabled" if can_lock(properties) else "Suspended"


def latest_null(properties: BucketProperties) -> int:
    """Return a stamp that no version `null` in a bucket exceeds.

    If nobody can read this version of a file, other versions may still be known to be newer. Only
    if versioning is enabled, nobody writes the version `null` any more.
    """
    for document in properties.documents:
        if document.name == VERSIONING and document.text == "Enabled":
            return document.stamp
    return STAMP_MAX


def null_place(null: Version, latest_null: int) -> int:
    """Return the place of a version `null` in its file's history, the latest possible one if nobody
    can read the version."""
    return _place(null.meta, null.stamp) if null.is_readable else latest_null


def with_place_kept(meta: dict[str, str], stamp: int, raised: int) -> dict[str, str]:
    """Return the metadata with which a version `null` keeps its place if its stamp is `raised`."""
    return meta if raised == stamp else {**meta, PLACE: f"{raised} {_place(meta, stamp)}"}


def _place(meta: dict[str, str], stamp: int) -> int:
    found = _PLACE.fullmatch(meta[PLACE]) if PLACE in meta else None
    return min(int(found[2]), stamp) if found and int(found[1]) == stamp else stamp


def id_behind(base: FileVersion | None, ballot: int = 0) -> str:
    """Return the id of a version that follows `base` directly, before all plain writes to come.

    It consists of the next lower id of a plain version, and the inverted ballot of the conditional
    write. Without a `ballot`, it also lies before all conditional writes to come.
    """
    plain = make_id(0 if base is None else base.stamp, SALT_MAX)
    if base is not None and base.id != NULL:
        plain = base.id
    head, tail = plain[:ID_LENGTH], plain[ID_LENGTH:]
    if not tail:
        head = f"{int(head, 16) - 1:0{ID_LENGTH}x}"
    number = ballot or 1 + (STAMP_MAX - int(tail, 16) if tail else 0)
    return f"{head}{STAMP_MAX - number:016x}"


def make_delete_marker(write: bytes) -> Version:
    """Return the draft of a delete marker. `write` is the id of the client's request."""
    return make_draft(write=write, size=0, etag="", meta={DELETE_MARKER: ""})


@attrs.frozen
class FileVersion:
    """A version of a file."""

    key: str
    """The file's name."""

    id: str
    stamp: int
    """The place of the version in the file's history. That of a conditional write is its base's,
    so this is not the time of the write."""

    version: Version
    is_latest: bool

    @property
    def is_delete_marker(self) -> bool:
        return is_delete_marker(self.version)


class VersionOrder:
    """Puts the versions of files in order: by name, and the newest first in each file.

    It gets the records of a bucket in the order of their keys. The record of a file comes before
    those of its other versions, so the version `null` waits here for its place.
    """

    def __init__(
        self,
        key: str = "",
        null: Version | None = None,
        *,
        is_latest: bool = True,
        latest_null: int = 0,
    ) -> None:
        """To begin in the middle of a file, name its `key`.

        `null` is then the file's version `null`, if it is still to come. `is_latest` tells if no
        newer version was left out. `latest_null` is the place of a version `null` that nobody can
        read.
        """
        self._key, self._null, self._is_latest = key, null, is_latest
        self._latest_null = latest_null

    @property
    def null(self) -> Version | None:
        """Return the version `null` that waits for its place, or None."""
        return self._null

    def add(self, record_key: str, record: Record) -> list[FileVersion]:
        """Take the next record. Return the versions whose place is known now."""
        key, _, rest = record_key.partition("\0")
        found = self.finish() if key != self._key else []
        if key != self._key:
            self._key, self._is_latest = key, True
        version = next(iter(record.siblings()), None)
        if not rest:
            self._null = version
        elif not rest.startswith(_MARK):
            found += self.finish()  # Other companions come after all versions.
        elif version is not None:
            version_id = rest[1:]
            stamp = stamp_of(version_id)
            if self._null is not None and null_place(self._null, self._latest_null) > stamp:
                found += self.finish()
            found.append(FileVersion(key, version_id, stamp, version, self._take_latest()))
        return found

    def finish(self) -> list[FileVersion]:
        """Return the version that still waits, if any, because no newer one of its file follows."""
        null, self._null = self._null, None
        if null is None:
            return []
        place = null_place(null, self._latest_null)
        return [FileVersion(self._key, NULL, place, null, self._take_latest())]

    def skip(self, group: str) -> None:
        """Forget what waits of a file whose name, with a NUL behind it, begins with `group`."""
        if f"{self._key}\0".startswith(group):
            self._null = None

    def _take_latest(self) -> bool:
        is_latest, self._is_latest = self._is_latest, False
        return is_latest
