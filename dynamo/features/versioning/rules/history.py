"""Metadata in each version that summarizes its predecessors.

Removed versions leave no trace. This summary lets a restore distinguish a file that did not exist
from one whose version has expired.
"""

from typing import NamedTuple

from msgspec.structs import replace

from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version
from dynamo.text.timestamps import TIMESTAMP_MAX_MS

HISTORY = "::history"
"""Metadata key that stores `HistorySummary`."""

RESTORED = "::restored"
"""Metadata key of a restored version, with the ID of the version that first had its content."""


class HistorySummary(NamedTuple):
    """Summary of a file's history at the time of a write. Times are 0 for a new file."""

    first_ms: int = 0
    """When the file's first version was written, or 0 if unknown."""

    previous_ms: int = 0
    """When the previous version was written."""

    was_deleted: bool = False
    """True if the previous version was a delete marker."""


def written_ms(file_version: FileVersion) -> int:
    """Return a version's date, or its ordering time if it is unreadable."""
    if file_version.version.is_readable:
        return date_ms_of(file_version.version)
    return min(wall_ms_of(file_version.stamp), TIMESTAMP_MAX_MS)


def read_history_summary(version: Version) -> HistorySummary | None:
    """Return the history summary stored in a version, if any."""
    numbers = version.meta.get(HISTORY, "").split()
    if len(numbers) != len(HistorySummary._fields) or not all(map(str.isdecimal, numbers)):
        return None
    return HistorySummary(int(numbers[0]), int(numbers[1]), numbers[2] != "0")


def with_history(draft: Version, newest: FileVersion | None) -> Version:
    """Add the history summary to a new version that follows `newest`."""
    history = HistorySummary()
    if newest is not None:
        summary = read_history_summary(newest.version)
        previous_ms = written_ms(newest)
        first_ms = (
            0 if summary is None else summary.first_ms if summary.previous_ms else previous_ms
        )
        history = HistorySummary(first_ms, previous_ms, newest.is_delete_marker)
        if summary is not None and newest.version.write == draft.write:
            history = summary  # A retry of the same write.
    return replace(draft, meta={**draft.meta, HISTORY: "%d %d %d" % history})  # noqa: UP031


def original_version_id(version_id: str, version: Version) -> str:
    """Return the ID of the version that this one was restored from, or else its own ID."""
    return version.meta.get(RESTORED, version_id)
