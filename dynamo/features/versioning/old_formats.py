"""Keeps the dates of the versions that release 0.9.0 stored in the order of their writes.

That release could date a version before the one that it replaced. Clients such as `mc undo` sort
versions by date, and would then delete the wrong ones. The older versions are therefore listed
just before it. If a page ends among them, its marker carries the next date.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.kernel.model.dates import date_ms_of, may_be_backdated

_DATED_MARKER = re.compile(r"(\w+)\.([0-9]{1,15})")


class VersionMarker(NamedTuple):
    """The version after which a page begins."""

    key: str
    version_id: str
    date_max_ms: int | None = None
    """The latest date to list for the next version of that key."""

    @classmethod
    def parse(cls, key: str, text: str) -> VersionMarker:
        match = _DATED_MARKER.fullmatch(text)
        return cls(key, match[1], int(match[2])) if match else cls(key, text)


def list_dates(versions: Iterable[FileVersion], marker: VersionMarker) -> list[int]:
    """Return the date to list for each version, in Unix milliseconds. 0 means unreadable."""
    key = marker.key
    date_max_ms = marker.date_max_ms
    dates_ms = []
    for file_version in versions:
        if file_version.key != key:
            key = file_version.key
            date_max_ms = None
        date_ms = date_ms_of(file_version.version)
        if date_max_ms is not None and date_ms >= date_max_ms:
            date_ms = date_max_ms
            date_max_ms = max(date_ms - 1, 0)
        elif may_be_backdated(file_version.version):
            date_max_ms = max(date_ms - 1, 0)
        dates_ms.append(date_ms)
    return dates_ms


def format_marker(version_id: str, next_version: FileVersion, next_date_ms: int) -> str:
    """Return the marker for the page that begins with `next_version`."""
    is_moved = next_date_ms != date_ms_of(next_version.version)
    return f"{version_id}.{next_date_ms}" if is_moved else version_id
