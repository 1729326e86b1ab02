"""The rules by which a mirror tells a copy that it may replace from one that may be the last.

A copy may go if this side has had its original, and has replaced or deleted that since. Two kinds
of copies lack this proof. The original of a *lost* one was here, but this side no longer knows it,
as after it was put back from snapshots. A *foreign* one was stored there by somebody else.

docs/internals/features/mirrors.md explains how both are recognized.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

import attrs
import msgspec

from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.hybrid_clock import wall_ms_of

SPOTS_MAX = 16
"""Blind spots that a mirror remembers. The shortest ones are forgotten first."""

ROUGH_MS = 2000
"""The error of a time that is told in whole seconds, by a clock that is known in whole seconds."""

Risk = Literal["", "lost", "foreign"]

Deletes = Literal["all", "markers", "none"]
"""The deletes that a mirror copies. With `markers`, the copies of deleted versions stay."""

Ruling = Literal["go", "hold", "wait", "kept", "extra"]
"""The fate of a copy that differs.

`go`: it is replaced or deleted. `hold`: it may be the last one. `wait`: it could go, but the mirror
has stopped. `kept`: such deletes are not copied. `extra`: nobody has asked to delete it.
"""


class Copy(NamedTuple):
    """A version in the other bucket."""

    etag: str

    stamp: int
    """The stamp of its original, 0 if the other store does not tell it."""

    arrived_ms: int
    """The time at which it was stored there, by the clock there. 0 if that is not known."""

    is_ours: bool
    """True if it is known to have come from this bucket."""

    id: str = NULL
    """The id of its original."""

    id_there: str = ""
    """The id by which it is read there, "" for the current version."""

    is_marker: bool = False


class KnownState(NamedTuple):
    """The state that this side has of the record that a copy stands for."""

    stamp: int | None
    """The stamp of the last write or delete. It is 0 if that has none, None without a record."""

    etag: str | None = None
    """None if no version is left."""

    may_step_back: bool = False
    """True if the record shows that an older write may have won against a newer one."""

    is_reported: bool = False
    """True if the feed has reported a delete without a stamp, and later than `deletes_since_ms`."""


class BlindSpot(msgspec.Struct, frozen=True):
    """A time in which this side has sent nothing, as far as it knows."""

    after_ms: int
    """No state that was sent before is younger. It is 0 for the time before the mirror."""

    before_ms: int
    """The end, by the clock there."""

    checked: str = ""
    """The name up to which all copies from that time are known here."""


def add_spot(spots: tuple[BlindSpot, ...], new: BlindSpot) -> tuple[BlindSpot, ...]:
    """Return the spots with a new one. It replaces one that it only prolongs."""
    others = [spot for spot in spots if spot.after_ms != new.after_ms]
    others.sort(key=lambda spot: spot.after_ms - spot.before_ms)
    return (*others[: SPOTS_MAX - 1], new)


@attrs.frozen(kw_only=True)
class OverwriteGuard:
    """All that decides whether a mirror replaces a copy. Times are by the clock here."""

    spots: tuple[BlindSpot, ...] = ()

    foreign_after_ms: int | None = None
    """From this time on, by the clock there, all of our copies can be recognized."""

    drops_labels: bool = False
    """True if the other store keeps nothing by which a copy could be recognized."""

    offset_ms: int = 0
    """The time by which the clock there is ahead."""

    remembered_after_ms: int | None = None
    """Each file that was written after this time has a record here, even if it is deleted."""

    deletes: Deletes = "all"

    deletes_since_ms: int = 0
    """Earlier deletes are not copied, because their copies may have been kept on purpose."""

    caught_up_ms: int = 0
    """See `AuditFindings.caught_up_ms`."""

    is_two_way: bool = False
    """True if clients are meant to write there too. The later write then wins."""

    is_stopped: bool = False

    released_ms: int = 0
    """The copies that were there at this time may go, because somebody has decided so."""

    is_repair: bool = False
    """True if somebody has asked to replace and delete foreign copies."""

    def weigh(self, key: str, copy: Copy, here: KnownState) -> Risk:
        """Return why a copy may be the last one of its content, or ""."""
        if (copy.is_marker and not copy.is_ours) or (copy.etag and copy.etag == here.etag):
            return ""
        spots = [s for s in self.spots if key > s.checked and 0 < copy.arrived_ms < s.before_ms]
        if copy.is_ours:
            return self._weigh_ours(copy, here, spots)
        if any(not spot.after_ms for spot in spots):
            return "foreign"
        if self.is_two_way:
            return ""
        if here.stamp is not None and copy.stamp > here.stamp:
            return "foreign"
        if self.drops_labels:
            arrived_ms = copy.arrived_ms - self.offset_ms - ROUGH_MS
            return "foreign" if any(spot.after_ms < arrived_ms for spot in spots) else ""
        since_ms = self.foreign_after_ms
        return "foreign" if since_ms is not None and since_ms <= copy.arrived_ms else ""

    def _weigh_ours(self, copy: Copy, here: KnownState, spots: list[BlindSpot]) -> Risk:
        written_ms, since_ms = wall_ms_of(copy.stamp), self.remembered_after_ms
        if here.stamp is None:
            if since_ms is not None and written_ms > since_ms:
                return "lost"
        elif copy.id != NULL and here.etag is None and here.stamp >= copy.stamp and copy.id_there:
            return ""  # The tombstone is that of this very version.
        elif copy.stamp > here.stamp and not here.may_step_back:
            return "lost"
        if any(0 < spot.after_ms < written_ms for spot in spots):
            return "lost"
        return "foreign" if any(not spot.after_ms for spot in spots) else ""

    def rule(self, key: str, copy: Copy, here: KnownState) -> tuple[Ruling, Risk]:
        """Return what becomes of a copy that is not like `here`, and the risk that is left."""
        risk = self.weigh(key, copy, here)
        is_released = self.time_of(copy) <= self.released_ms
        is_asked = self.is_repair or (risk == "lost" and is_released)
        if is_released or (self.is_repair and risk == "foreign"):
            risk = ""
        if here.etag is None and risk != "lost":
            if self.deletes == "none" or (self.deletes == "markers" and not copy.is_marker):
                return "kept", risk
            if not (is_asked or self._is_delete_due(copy, here)):
                return "extra", risk
        if risk:
            return "hold", risk
        is_harmless = copy.is_marker or (bool(copy.etag) and copy.etag == here.etag)
        return "wait" if self.is_stopped and not is_harmless else "go", ""

    def _is_delete_due(self, copy: Copy, here: KnownState) -> bool:
        if here.stamp is None:
            return False
        since_ms = self.deletes_since_ms
        is_new_copy = copy.is_ours and copy.arrived_ms - self.offset_ms >= since_ms
        return wall_ms_of(here.stamp) >= since_ms or here.is_reported or is_new_copy

    def time_of(self, copy: Copy) -> int:
        """Return the time at which a copy, or else its original, was written."""
        if copy.is_ours or not copy.arrived_ms:
            return max(1, wall_ms_of(copy.stamp))
        return copy.arrived_ms - self.offset_ms

    def unasked_after_ms(self, key: str, here: KnownState) -> int | None:
        """Return a time there after which all our copies of a file may go, if they are older.

        None means that the mirror has to see the copy first.
        """
        is_due = here.stamp is not None and wall_ms_of(here.stamp) >= self.deletes_since_ms
        if self.is_stopped or (here.etag is None and not (self.deletes == "all" and is_due)):
            return None
        spots = [spot for spot in self.spots if key > spot.checked]
        if self.is_two_way and any(not spot.after_ms for spot in spots):
            return None
        return max((spot.before_ms for spot in spots), default=0)
