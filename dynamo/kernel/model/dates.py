"""The modification date that clients see (decision record 26).

A version's date is normally the time of its timestamp. If a clock is wrong, or has been corrected,
the write stores another date, by these rules:

- A new file is dated by the clock.
- An overwrite is never dated before the version that it replaces.
- No write changes the date of another version.

For example, file A is written at 15:00:00 by a clock that is then set back to 12:00:00. A new file
B is dated 12:00:00, although its timestamp is after 15:00:00. The overwrites of A are dated
15:00:01, 15:00:02 and so on, so that caches and sync tools notice each of them.

Never use dates to order or to remove data.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from dynamo.kernel.model.formats.metadata import CLOCK_META, DATE_META
from dynamo.kernel.model.hybrid_clock import DRIFT_MS_MAX, LOGICAL_BITS, wall_ms_of
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.kernel.model.record import Version
from dynamo.text.timestamps import TIMESTAMP_MAX_MS

_ENTRY_FORMAT = re.compile(r"([0-9]{1,20}) ([0-9]{1,15})")


class Dating(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """What a write must know about the date of the version that it replaces."""

    date_ms: int
    clock_ms: int = 0
    """The latest clock reading of the writes that led to this date, or 0 if none was stored."""


NEW_FILE = Dating(0)


class DateBasis(msgspec.Struct, frozen=True, gc=False):
    """What a coordinator knows when it leaves the date of a write to a local commit."""

    now_ms: int
    replaced: Dating


def latest_dating(versions: Iterable[Version], dating: Dating = NEW_FILE) -> Dating:
    """Return the latest of `dating` and the datings of those `versions` that clients can see."""
    for version in versions:
        if version.deleted or not version.actor:
            continue
        if DATE_META in version.meta:
            version_dating = Dating(date_ms_of(version), _read_entry(version, CLOCK_META) or 0)
        else:
            version_dating = Dating(version.stamp >> LOGICAL_BITS)
        if version_dating > dating:
            dating = version_dating
    return dating


def with_date(draft: Version, stamp: int, now_ms: int, replaced: Dating) -> Version:
    """Date a draft, given the final timestamp of its write.

    A revision or an import has its own timestamp, and keeps its date.
    """
    stamp_ms = stamp >> LOGICAL_BITS
    if draft.stamp or draft.deleted or replaced.date_ms <= stamp_ms <= now_ms + CLOCK_SKEW_MS:
        return draft
    return _store_date(draft, stamp, _choose_date_ms(stamp_ms, now_ms, replaced), now_ms, replaced)


def with_current_date(draft: Version, now_ms: int, replaced: Dating) -> Version:
    """Date a new write by the clock, although it has a timestamp in the past."""
    date_ms = _choose_date_ms(now_ms, now_ms, replaced)
    return _store_date(draft, draft.stamp, date_ms, now_ms, replaced)


def with_imported_date(draft: Version, date_ms: int) -> Version:
    """Give a version that has its timestamp the date that it had in another store."""
    if date_ms == wall_ms_of(draft.stamp):
        return draft
    return _store_date(draft, draft.stamp, date_ms, wall_ms_of(draft.stamp), NEW_FILE)


def _store_date(draft: Version, stamp: int, date_ms: int, now_ms: int, replaced: Dating) -> Version:
    entries = {
        DATE_META: f"{stamp} {date_ms}",
        CLOCK_META: f"{stamp} {max(now_ms, replaced.clock_ms)}",
    }
    return msgspec.structs.replace(draft, meta={**draft.meta, **entries})


def _choose_date_ms(stamp_ms: int, now_ms: int, replaced: Dating) -> int:
    if replaced == NEW_FILE:
        return now_ms
    # A timestamp this close may come from a peer's clock, and that may be the right one.
    time_ms = stamp_ms if stamp_ms <= now_ms + DRIFT_MS_MAX else now_ms
    is_replaced_ahead = replaced.date_ms > now_ms + CLOCK_SKEW_MS
    if is_replaced_ahead and now_ms // 1000 > replaced.clock_ms // 1000:
        # HTTP dates have whole seconds. A second for every write would outrun the clock.
        return max(time_ms, (replaced.date_ms // 1000 + 1) * 1000)
    return max(time_ms, replaced.date_ms + 1)


def date_ms_of(version: Version) -> int:
    """Return a version's date as Unix time in milliseconds."""
    if DATE_META in version.meta and (date_ms := _read_entry(version, DATE_META)) is not None:
        return date_ms
    return version.stamp >> LOGICAL_BITS


def may_be_backdated(version: Version) -> bool:
    """Return True if a version has a date but no clock entry. Such a date may go backwards."""
    return (
        DATE_META in version.meta
        and _read_entry(version, DATE_META) is not None
        and _read_entry(version, CLOCK_META) is None
    )


def _read_entry(version: Version, name: str) -> int | None:
    """Return the time in a metadata entry, unless that is invalid or belongs to another version."""
    match = _ENTRY_FORMAT.fullmatch(version.meta.get(name, ""))
    if match and int(match[1]) == version.stamp and int(match[2]) <= TIMESTAMP_MAX_MS:
        return int(match[2])
    return None


class DateValidator(NamedTuple):
    """Compares a version with the date in a precondition, in whole seconds of Unix time.

    A date after `date_s`, and up to `stamp_s`, may be that of a deleted file of the same name, or
    of a version that a backdated one replaced. For such a date, both predicates can be False.
    """

    date_s: int
    stamp_s: int
    now_s: int

    @classmethod
    def from_version(cls, version: Version, now_ms: int) -> DateValidator:
        return cls(date_ms_of(version) // 1000, wall_ms_of(version.stamp) // 1000, now_ms // 1000)

    def is_unmodified_since(self, since_s: int) -> bool:
        """Return True if a copy with this date is current."""
        return since_s == self.date_s or since_s > max(self.date_s, self.stamp_s)

    def is_modified_since(self, since_s: int) -> bool:
        """Return True if a copy with this date is outdated."""
        may_be_clock_reading = self.date_s < since_s <= self.now_s + CLOCK_SKEW_MS // 1000
        if may_be_clock_reading and since_s != self.stamp_s:
            return False
        return not self.is_unmodified_since(since_s)
