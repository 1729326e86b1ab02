"""Change log entries, and which record updates produce one.

An entry holds only the key of a file whose local replica changed. Its number is the time in
microseconds, raised if necessary so that it is never reused.
"""

from typing import Literal

import msgspec

from dynamo.features.feed.rules.changes import EXPIRED
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.versions import VERSION_PREFIX, is_delete_marker
from dynamo.kernel.model.record import DECIDED, Record

OFFSETS_PER_MS = 1000

Significance = Literal["major", "minor", "none"]
"""The significance of a record update. Most consumers skip minor changes."""

LogEntry = tuple[int, bytes, bool]
"""A change log entry: (offset, file key, whether the change is minor)."""


class LogRow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The entries of one commit. The row is stored under the number of its last entry."""

    previous: int
    """The number of the previous row, for detecting gaps."""

    files: tuple[bytes, ...] = ()
    minor: tuple[int, ...] = ()
    """Indexes in `files` of minor changes."""

    pulled: tuple[int, ...] = ()
    """Indexes in `files` of changes received by partition transfer."""

    void: tuple[int, ...] = ()
    """Indexes in `files` of no-op deletes (`is_noop_delete`)."""


class LogExcerpt(msgspec.Struct, frozen=True, array_like=True):
    """The entries of a member's log after a consumer's position."""

    is_continued: bool
    """False if the log cannot be resumed at the requested offset. Only `last` is then valid."""

    last: int
    """The log offset up to which this excerpt is complete."""

    is_at_end: bool = True
    entries: tuple[LogEntry, ...] = ()

    pulled: tuple[int, ...] = ()
    void: tuple[int, ...] = ()
    """Offsets of the entries for no-op deletes. `pulled` lists those from partition transfers."""


def file_key_of(key: bytes) -> bytes:
    """Return the file key of a version's record, or b"" for internal records."""
    name, is_companion, rest = key.partition(b"\0")
    return b"" if is_companion and not rest.startswith(VERSION_PREFIX) else name


def is_noop_delete(old: Record | None, new: Record) -> bool:
    """Return True for a delete of a missing file, or the removal of an expired delete marker."""
    if old is None or new.siblings():
        return False
    is_expired = any(text_of(version.notes, EXPIRED) for version in new.versions)
    return all(is_expired and is_delete_marker(version) for version in old.siblings())


def classify_change(old: Record | None, new: Record) -> Significance:
    """Classify a record update. `old` is None if the record was corrupt.

    Every new write counts, even without a visible effect, because other replicas may have exposed
    an intermediate state. Rejected writes and tombstone purges do not count.
    """
    if old is None:
        return "major"
    if not old.versions and new.versions:
        return "major"
    old_siblings = old.siblings()
    new_siblings = new.siblings()
    if new_siblings and [v.place for v in old_siblings] == [v.place for v in new_siblings]:
        if [v.notes for v in old_siblings] != [v.notes for v in new_siblings]:
            return "minor"
    elif new.has_history() and (old_siblings or new_siblings):
        return "major"
    old_context = old.context
    has_new_writes = any(
        counter > old_context.get(actor, 0)
        for actor, counter in new.context.items()
        if actor != DECIDED
    )
    return "major" if has_new_writes else "none"
