"""The entries of a member's log, and the changes of a record that get one.

An entry only names a file. It says that the member's copy has changed, and not how. Its number is
the time in microseconds, or a little more, so that no number is ever used again.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from dynamo.features.feed.rules.changes import EXPIRED
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.versions import VERSION_MARK, is_delete_marker
from dynamo.kernel.model.record import DECIDED, Record

NUMBERS_A_MS = 1000

Weight = Literal["major", "minor", "none"]
"""The meaning of a change of a record to readers. Most readers skip minor ones."""

Entry = tuple[int, bytes, bool]
"""The number of an entry, the name of its file, and True if the change is minor."""


class LogRow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The entries of one commit. The row is stored under the number of its last entry."""

    previous: int
    """The number of the row before, so that a reader notices a gap."""

    files: tuple[bytes, ...] = ()
    minor: tuple[int, ...] = ()
    """The indexes in `files` of those whose change is minor."""

    pulled: tuple[int, ...] = ()
    """The indexes of those that the member has fetched with a partition from its other owners."""

    void: tuple[int, ...] = ()
    """The indexes of those for which `is_void` holds."""


class LogExcerpt(msgspec.Struct, frozen=True, array_like=True):
    """The entries of a member's log behind a reader's position."""

    is_continued: bool
    """False if the log does not go on at that position. It then only tells its `last` number."""

    last: int
    """The number up to which the entries are complete."""

    is_at_end: bool = True
    entries: tuple[Entry, ...] = ()

    pulled: tuple[int, ...] = ()
    void: tuple[int, ...] = ()
    """The numbers of the entries that are among `LogRow.pulled` and `LogRow.void`."""


def file_of(key: bytes) -> bytes:
    """Return the file of which a record holds a version, or b"" if it holds something else."""
    name, is_companion, rest = key.partition(b"\0")
    return b"" if is_companion and not rest.startswith(VERSION_MARK) else name


def is_void(old: Record | None, new: Record) -> bool:
    """Return True if a change deletes nothing, or if a rule removes a marker that hides nothing."""
    if old is None or new.siblings():
        return False
    is_expired = any(text_of(version.notes, EXPIRED) for version in new.versions)
    return all(is_expired and is_delete_marker(version) for version in old.siblings())


def weigh_change(old: Record | None, new: Record) -> Weight:
    """Return the weight of a change from `old`, which is None if it was corrupt, to `new`.

    Each write that is new to the record counts, even if the file looks the same afterwards. Other
    members may have shown another state in between. A refused write and a purge do not count.
    """
    if old is None:
        return "major"
    if not old.versions and new.versions:
        return "major"
    before, after = old.siblings(), new.siblings()
    if after and [v.place for v in before] == [v.place for v in after]:
        if [v.notes for v in before] != [v.notes for v in after]:
            return "minor"
    elif new.has_history() and (before or after):
        return "major"
    known = old.context
    knows_more = any(n > known.get(by, 0) for by, n in new.context.items() if by != DECIDED)
    return "major" if knows_more else "none"
