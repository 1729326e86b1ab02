"""The note of a version on those before it, in a bucket with versioning.

Old versions are removed by rules and by clients, and leave no trace of their own. So each write
notes what it has found. With that, a restore tells a file that did not exist from one that is gone.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version

HISTORY = "::history"
"""Name of the metadata with the numbers of a `EarlierVersions`."""

RESTORED = "::restored"
"""Name of the metadata of a restored version. It has the id under which the content came first."""


class EarlierVersions(NamedTuple):
    """The versions that a file had when another one was written. Times are 0 if there was none."""

    first_ms: int = 0
    """The time of the first version. It is also 0 if that is not known."""

    previous_ms: int = 0
    """The time of the newest one."""

    was_deleted: bool = False
    """True if the newest one was a delete marker."""


def written_ms(found: FileVersion) -> int:
    """Return when a version was written. Of one that nobody can read, only the place is known."""
    return wall_ms_of(found.version.stamp if found.version.is_readable else found.stamp)


def read_history(version: Version) -> EarlierVersions | None:
    """Return the history of a version, None if its write has noted none."""
    numbers = version.meta.get(HISTORY, "").split()
    if len(numbers) != len(EarlierVersions._fields) or not all(map(str.isdecimal, numbers)):
        return None
    return EarlierVersions(int(numbers[0]), int(numbers[1]), numbers[2] != "0")


def with_history(draft: Version, newest: FileVersion | None) -> Version:
    """Return the draft of a version that follows `newest`, with its history."""
    history = EarlierVersions()
    if newest is not None:
        before, previous_ms = read_history(newest.version), written_ms(newest)
        first_ms = 0 if before is None else before.first_ms if before.previous_ms else previous_ms
        history = EarlierVersions(first_ms, previous_ms, newest.is_delete_marker)
        if before is not None and newest.version.write == draft.write:
            history = before  # This is another try of the same write.
    return replace(draft, meta={**draft.meta, HISTORY: "%d %d %d" % history})  # noqa: UP031


def origin_of(version_id: str, version: Version) -> str:
    """Return the id of the version that has brought the content of this one."""
    return version.meta.get(RESTORED, version_id)
