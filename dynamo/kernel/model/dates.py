"""The modification date that clients see (decision record 26).

It is the time of the version's timestamp, unless that was ahead of the clock at the write, as after
a clock correction. Dates can go back, so never use them to order or to remove data.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from msgspec.structs import replace

from dynamo.kernel.model.formats.metadata import DATE_META
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, wall_ms_of
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.kernel.model.record import Version

_DATE_FORMAT = re.compile(r"([0-9]{1,20}) ([0-9]{1,15})")


def with_date(draft: Version, stamp: int, now_ms: int) -> Version:
    """Date a draft `now_ms`, given the final timestamp of its write.

    A revision or an import has its own timestamp, and keeps its date.
    """
    if (stamp >> LOGICAL_BITS) - now_ms <= CLOCK_SKEW_MS or draft.stamp or draft.deleted:
        return draft
    return replace(draft, meta={**draft.meta, DATE_META: f"{stamp} {now_ms}"})


def date_ms_of(version: Version) -> int:
    """Return a version's date as Unix time in milliseconds. It is never after the timestamp."""
    stamp_ms = version.stamp >> LOGICAL_BITS
    if DATE_META not in version.meta:
        return stamp_ms
    match = _DATE_FORMAT.fullmatch(version.meta[DATE_META])
    return min(int(match[2]), stamp_ms) if match and int(match[1]) == version.stamp else stamp_ms


class DateValidator(NamedTuple):
    """Compares a version with the date in a precondition, in whole seconds of Unix time.

    A date after `date_s`, and up to `stamp_s`, may be that of a version which this one replaced.
    For such a date, both predicates can be False.
    """

    date_s: int
    stamp_s: int
    now_s: int

    @classmethod
    def from_version(cls, version: Version, now_ms: int) -> DateValidator:
        return cls(date_ms_of(version) // 1000, wall_ms_of(version.stamp) // 1000, now_ms // 1000)

    def is_unmodified_since(self, since_s: int) -> bool:
        """Return True if a copy with this date is current."""
        return since_s == self.date_s or since_s > self.stamp_s

    def is_modified_since(self, since_s: int) -> bool:
        """Return True if a copy with this date is outdated."""
        may_be_clock_reading = self.date_s < since_s <= self.now_s + CLOCK_SKEW_MS // 1000
        if may_be_clock_reading and since_s != self.stamp_s:
            return False
        return not self.is_unmodified_since(since_s)
