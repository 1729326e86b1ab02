"""Orders the versions of a file.

Each version is a separate record (`dynamo.kernel.model.formats.versions`). There is no pointer to
the current version: it is always the newest. A write therefore stores exactly one record, so
concurrent writes create two versions and a crash leaves no partial state.
"""

import re
from typing import Literal

import attrs
import msgspec

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import (
    DELETE_MARKER,
    ID_LENGTH,
    NULL,
    STAMP_MAX,
    VERSION_PREFIX,
    VERSIONING,
    is_delete_marker,
    make_version_id,
    stamp_of,
    supports_object_lock,
)
from dynamo.kernel.model.record import Record, Version, make_draft

Versioning = Literal["", "Enabled", "Suspended"]
"""The state of versioning. It is empty if versioning was never enabled."""


SALT_MAX = (1 << 32) - 1
"""The salt that makes a version ID sort last among those with the same timestamp."""

POSITION_META = "::place"
"""Metadata key that preserves a null version's order when it is rewritten with a higher timestamp.
The value holds the new and old timestamps, and is ignored on a copy with any other timestamp."""

_VERSION_MARK = VERSION_PREFIX.decode()
_POSITION_FORMAT = re.compile(r"([0-9]{1,20}) ([0-9]{1,20})")


def versioning_of(properties: BucketProperties) -> Versioning:
    """Return a bucket's versioning state.

    Object lock overrides a concurrent suspension; otherwise a write could replace a locked version.
    """
    state = properties.document(VERSIONING) if properties.documents else ""
    if state in ("", "Enabled"):
        return "Enabled" if state else ""
    return "Enabled" if supports_object_lock(properties) else "Suspended"


def max_null_stamp(properties: BucketProperties) -> int:
    """Return an upper bound on the timestamps of a bucket's null versions.

    None are written once versioning is enabled. The bound lets reads order other versions ahead of
    an unreadable null version.
    """
    for document in properties.documents:
        if document.name == VERSIONING and document.text == "Enabled":
            return document.stamp
    return STAMP_MAX


def null_order_stamp(null_version: Version, latest_null: int) -> int:
    """Return a null version's ordering timestamp, or the upper bound if it is unreadable."""
    return (
        _order_stamp(null_version.meta, null_version.stamp)
        if null_version.is_readable
        else latest_null
    )


def preserve_position(meta: dict[str, str], stamp: int, new_stamp: int) -> dict[str, str]:
    """Return metadata that preserves a null version's position when its timestamp is raised."""
    return (
        meta
        if new_stamp == stamp
        else {**meta, POSITION_META: f"{new_stamp} {_order_stamp(meta, stamp)}"}
    )


def _order_stamp(meta: dict[str, str], stamp: int) -> int:
    match = _POSITION_FORMAT.fullmatch(meta[POSITION_META]) if POSITION_META in meta else None
    return min(int(match[2]), stamp) if match and int(match[1]) == stamp else stamp


def version_id_after(base: FileVersion | None, ballot: int = 0, min_stamp: int = 0) -> str:
    """Return a version ID that directly follows `base`, before any later unconditional write.

    It is the next lower ordinary ID plus the conditional write's inverted ballot. Without a
    `ballot`, it also precedes all later conditional writes. If `base` is ordered before
    `min_stamp`, the ID follows that timestamp instead.
    """
    base_id = make_version_id(0 if base is None else base.stamp, SALT_MAX)
    if base is not None and base.id != NULL:
        base_id = base.id
    base_id = min(base_id, make_version_id(min_stamp, SALT_MAX))
    head = base_id[:ID_LENGTH]
    tail = base_id[ID_LENGTH:]
    if not tail:
        head = f"{int(head, 16) - 1:0{ID_LENGTH}x}"
    number = ballot or 1 + (STAMP_MAX - int(tail, 16) if tail else 0)
    return f"{head}{STAMP_MAX - number:016x}"


def make_delete_marker(write_id: bytes) -> Version:
    """Build a delete marker for the request with `write_id`."""
    return make_draft(write=write_id, size=0, etag="", meta={DELETE_MARKER: ""})


class FileVersion(msgspec.Struct, frozen=True, gc=False):
    key: str

    id: str
    stamp: int
    """The ordering timestamp. A conditional write inherits it from its base version."""

    version: Version
    is_latest: bool

    @property
    def is_delete_marker(self) -> bool:
        return is_delete_marker(self.version)


@attrs.define(eq=False)
class VersionSorter:
    """Turns records in key order into versions ordered by name, then newest first.

    A file's null version arrives first, so it is buffered until its position is reached. Pass
    `key` and its pending `null` version to resume in the middle of a file.
    """

    _key: str = ""
    null: Version | None = None
    """The buffered null version, if any."""

    _is_latest: bool = attrs.field(default=True, kw_only=True)
    """False if newer versions were skipped."""

    _latest_null: int = attrs.field(default=0, kw_only=True)
    """The position assumed for an unreadable null version."""

    def add(self, record_key: str, record: Record) -> list[FileVersion]:
        """Consume a record, and return the versions whose position is now known."""
        key, _, suffix = record_key.partition("\0")
        versions = []
        if key != self._key:
            if self.null is not None:
                versions = self.finish()
            self._key = key
            self._is_latest = True
        siblings = record.siblings()
        version = siblings[0] if siblings else None
        if not suffix:
            self.null = version
        elif not suffix.startswith(_VERSION_MARK):
            versions += self.finish()  # Other co-located records sort after all versions.
        elif version is not None:
            version_id = suffix[1:]
            stamp = stamp_of(version_id)
            if self.null is not None and null_order_stamp(self.null, self._latest_null) > stamp:
                versions += self.finish()
            versions.append(FileVersion(key, version_id, stamp, version, self._take_latest()))
        return versions

    def finish(self) -> list[FileVersion]:
        """Flush the buffered null version, if any."""
        null_version, self.null = self.null, None
        if null_version is None:
            return []
        position = null_order_stamp(null_version, self._latest_null)
        return [FileVersion(self._key, NULL, position, null_version, self._take_latest())]

    def skip(self, group: str) -> None:
        """Drop the buffered null version if its NUL-terminated key starts with `group`."""
        if self.null is not None and f"{self._key}\0".startswith(group):
            self.null = None

    def _take_latest(self) -> bool:
        is_latest, self._is_latest = self._is_latest, False
        return is_latest
