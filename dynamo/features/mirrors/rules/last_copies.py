"""Prevents a mirror from overwriting or deleting the last copy of some data.

A target copy may be replaced if the source once had that version and has superseded it. Two kinds
of copy lack this proof. A *lost* one came from the source, which no longer knows it, as after a
snapshot rollback. A *foreign* one was written to the target by another client. See
docs/internals/features/mirrors.md.
"""

from typing import Literal, NamedTuple

import attrs
import msgspec

from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.hybrid_clock import wall_ms_of

SPOTS_MAX = 16
"""Maximum intervals per mirror that await a rollback check. The shortest are dropped first."""

TIME_MARGIN_MS = 2000
"""Error margin for the target's timestamps, which S3 reports only in whole seconds."""

Risk = Literal["", "lost", "foreign"]

Deletes = Literal["all", "markers", "none"]
"""Which deletes are replicated. With `markers`, the target keeps deleted versions."""

Ruling = Literal["go", "hold", "wait", "kept", "extra", "gap"]
"""What to do with a target copy that differs from the source.

`go`: overwrite or delete it. `hold`: it may be the last copy. `wait`: the mirror is stopped.
`kept`: such deletes are not replicated, or it is history that nobody has deleted by its id.
`extra`: no source delete applies to it.
`gap`: the source may have deleted it, but no tombstone is left to prove that.
"""


class TargetCopy(NamedTuple):
    """An object version in the target bucket."""

    etag: str

    stamp: int
    """The source version's timestamp, or 0 if the target does not report it."""

    arrived_ms: int
    """When the target stored the copy, by the target's clock, or 0 if unknown."""

    is_ours: bool
    """True if the copy is known to come from this source bucket."""

    id: str = NULL
    """The source version id."""

    target_version: str = ""
    """The target version id, or "" for the current version."""

    is_marker: bool = False


class SourceRecordSummary(NamedTuple):
    """A summary of the source record that corresponds to a target copy."""

    stamp: int | None
    """Timestamp of the last write or delete, 0 if unknown, or None if there is no record."""

    etag: str | None = None
    """ETag of the live source version, or None if the file is deleted or missing."""

    may_step_back: bool = False
    """True if the record shows that an older write may have won against a newer one."""

    is_reported: bool = False
    """True for a delete without a timestamp that the feed reported under the current policy."""

    erased_stamp: int | None = None
    """Timestamp of the version `null` that this tombstone has deleted by its id."""


class BlindSpot(msgspec.Struct, frozen=True):
    """An interval in which the source has no record of sending anything. A copy from this interval
    indicates that the source was rolled back."""

    after_ms: int
    """Start of the interval: the newest timestamp known to be sent, or 0 for a new mirror."""

    before_ms: int
    """End of the interval, by the target's clock."""

    checked: str = ""
    """The key up to which the audit found no unknown copies from this interval."""


def add_blind_spot(spots: tuple[BlindSpot, ...], new_spot: BlindSpot) -> tuple[BlindSpot, ...]:
    """Add an interval, replacing any with the same start."""
    other_spots = [spot for spot in spots if spot.after_ms != new_spot.after_ms]
    other_spots.sort(key=lambda spot: spot.after_ms - spot.before_ms)
    return (*other_spots[: SPOTS_MAX - 1], new_spot)


@attrs.frozen(kw_only=True, repr=False)
class OverwriteGuard:
    """Decides whether a target copy may be replaced. Times use the source's clock by default."""

    spots: tuple[BlindSpot, ...] = ()

    foreign_after_ms: int | None = None
    """Time, by the target's clock, since which this mirror's copies identify their source."""

    drops_labels: bool = False
    """True if the target discards the metadata that identifies source versions."""

    offset_ms: int = 0
    """How far the target's clock is ahead of the source's."""

    remembered_after_ms: int | None = None
    """Every file written after this time still has a source record or tombstone."""

    deletes: Deletes = "all"

    deletes_since_ms: int = 0
    """Deletes before this time are not replicated: the copies may have been kept on purpose."""

    caught_up_ms: int = 0
    """When the mirror finished its initial scan of the bucket."""

    is_two_way: bool = False
    """True for bidirectional replication, where last-write-wins resolves conflicts."""

    is_stopped: bool = False

    was_late: bool = False
    """True if the mirror has lagged for so long that any delete may have lost its tombstone."""

    released_ms: int = 0
    """An operator has allowed overwriting the target copies that existed at this time."""

    is_repair: bool = False
    """True in a repair, which also overwrites and deletes other clients' files on the target."""

    def assess_risk(self, key: str, copy: TargetCopy, source: SourceRecordSummary) -> Risk:
        """Return why the target may hold the last copy of this content, or ""."""
        if (copy.is_marker and not copy.is_ours) or (copy.etag and copy.etag == source.etag):
            return ""
        spots = [
            spot
            for spot in self.spots
            if key > spot.checked and 0 < copy.arrived_ms < spot.before_ms
        ]
        if copy.is_ours:
            return self._assess_own_copy(copy, source, spots)
        if any(not spot.after_ms for spot in spots):
            return "foreign"
        if self.is_two_way:
            return ""
        if source.stamp is not None and copy.stamp > source.stamp:
            return "foreign"
        if self.drops_labels:
            arrived_ms = copy.arrived_ms - self.offset_ms - TIME_MARGIN_MS
            return "foreign" if any(spot.after_ms < arrived_ms for spot in spots) else ""
        since_ms = self.foreign_after_ms
        return "foreign" if since_ms is not None and since_ms <= copy.arrived_ms else ""

    def _assess_own_copy(
        self, copy: TargetCopy, source: SourceRecordSummary, spots: list[BlindSpot]
    ) -> Risk:
        written_ms = wall_ms_of(copy.stamp)
        since_ms = self.remembered_after_ms
        if source.stamp is None:
            if since_ms is not None and written_ms > since_ms:
                return "lost"
        elif (
            copy.id != NULL
            and source.etag is None
            and source.stamp >= copy.stamp
            and copy.target_version
        ):
            return ""  # The source's tombstone is for exactly this version.
        elif copy.stamp > source.stamp and not source.may_step_back:
            return "lost"
        if any(0 < spot.after_ms < written_ms for spot in spots):
            return "lost"
        return "foreign" if any(not spot.after_ms for spot in spots) else ""

    def decide_overwrite(
        self, key: str, copy: TargetCopy, source: SourceRecordSummary
    ) -> tuple[Ruling, Risk]:
        """Return the action for a target copy that differs from the source, and the remaining
        risk."""
        risk = self.assess_risk(key, copy, source)
        is_released = self.written_at_ms(copy) <= self.released_ms
        is_requested = self.is_repair or (risk == "lost" and is_released)
        if is_released or (self.is_repair and risk == "foreign"):
            risk = ""
        if source.etag is None and risk != "lost":
            if self.deletes == "none" or (self.deletes == "markers" and not copy.is_marker):
                return "kept", risk
            if not (is_requested or self._is_delete_due(copy, source)):
                is_gap = not risk and self._may_have_missed_delete(copy, source)
                return "gap" if is_gap else "extra", risk
        if risk:
            return "hold", risk
        is_harmless = copy.is_marker or (bool(copy.etag) and copy.etag == source.etag)
        return "wait" if self.is_stopped and not is_harmless else "go", ""

    def decide_erasure(
        self, key: str, copy: TargetCopy, source: SourceRecordSummary
    ) -> tuple[Ruling, Risk]:
        """Like `decide_overwrite`, for a version in a versioned target that the source lacks.

        A copy of `null` is history unless the source has deleted exactly that version by its id,
        or has lost it (see `null_versions`).
        """
        source = source._replace(etag=None)
        ruling, risk = self.decide_overwrite(key, copy, source)
        is_history = copy.id == NULL and copy.stamp != source.erased_stamp
        if is_history and not risk and self.assess_risk(key, copy, source) != "lost":
            return "kept", ""
        return ruling, risk

    def _is_delete_due(self, copy: TargetCopy, source: SourceRecordSummary) -> bool:
        if source.stamp is None:
            return False
        is_new_delete = wall_ms_of(source.stamp) >= self.deletes_since_ms or source.is_reported
        return is_new_delete or self._is_new_copy(copy)

    def _may_have_missed_delete(self, copy: TargetCopy, source: SourceRecordSummary) -> bool:
        # In a two-way setup, the target's own files may be on their way to the source.
        # A marker that a plain delete has made there is history.
        if source.stamp is not None or (not copy.is_ours and (self.is_two_way or copy.is_marker)):
            return False
        # An older copy may have been kept on purpose, so it counts only after a long lag.
        return self._is_new_copy(copy) or self.was_late

    def _is_new_copy(self, copy: TargetCopy) -> bool:
        """Return True if this mirror sent the copy under its current rule for deletes."""
        return copy.is_ours and copy.arrived_ms - self.offset_ms >= self.deletes_since_ms

    def written_at_ms(self, copy: TargetCopy) -> int:
        """Return when a target copy's content was written, by the source's clock."""
        if copy.is_ours or not copy.arrived_ms:
            return max(1, wall_ms_of(copy.stamp))
        return copy.arrived_ms - self.offset_ms

    def unchecked_after_ms(self, key: str, source: SourceRecordSummary) -> int | None:
        """Return the arrival time after which this mirror's copies may be overwritten unchecked.

        The time is by the target's clock. None means that every copy must be inspected first.
        """
        is_due = source.stamp is not None and wall_ms_of(source.stamp) >= self.deletes_since_ms
        if self.is_stopped or (source.etag is None and not (self.deletes == "all" and is_due)):
            return None
        spots = [spot for spot in self.spots if key > spot.checked]
        if self.is_two_way and any(not spot.after_ms for spot in spots):
            return None
        return max((spot.before_ms for spot in spots), default=0)
