"""The persistent state of a mirror's audit.

The audit repeatedly compares the source and target listings, to find missing copies and copies
unknown to the source (see `last_copies`).
"""

from collections.abc import Collection, Iterable

import msgspec
from msgspec.structs import replace

from dynamo.features.deliveries.rules.deliveries import EXAMPLE_KEYS_MAX
from dynamo.features.mirrors.rules.last_copies import BlindSpot, Risk

HELD_MAX = 1000
"""Maximum conflicting keys stored. Each audit round rediscovers the rest."""

LATE_SHARE = 0.75
"""A mirror is late if it has not been on time for this share of the tombstones' retention."""

ON_TIME_SHARE = 0.1
"""A mirror is on time if it lags by less than this share. That is also recorded only this often."""


class AuditFindings(msgspec.Struct, kw_only=True, omit_defaults=True):
    """Audit results and cursor. Times use the source's clock unless stated otherwise."""

    spots: tuple[BlindSpot, ...] = ()

    foreign_after_ms: int | None = None
    """Time, by the target's clock, since which this mirror's copies identify their source bucket.
    None until a sender has recorded it."""

    makes_offers: bool = False
    """True if the native protocol, not plain S3, has been used since `foreign_after_ms`."""

    keeps_labels: bool | None = None
    """Whether the target preserves the metadata that identifies source versions. None if
    untested."""

    held: dict[str, Risk] = {}
    """Conflicting files that await an operator's decision, each with the reason."""

    has_more_held: bool = False

    resumed_ms: int = 0
    """Time of the latest rescan request for which an audit round has been started."""

    caught_up_ms: int = 0
    """When the mirror finished its initial scan of the bucket."""

    missed_ms: int = 0
    """When the audit last found replicated files missing on the target."""

    omissions: tuple[str, ...] = ()
    """Kinds of metadata that were omitted from some copies."""

    on_time_ms: int = 0
    """When the mirror last had no old change to send, and no missed delete to look for."""

    gap_keys: tuple[str, ...] = ()
    """The first files whose deletes may have been missed. Each audit round rediscovers the rest."""

    late_delete_ms: int = 0
    """When the mirror was late with a change that may be a delete, or caught up after that."""

    cursor: str = ""
    """The key after which the audit continues."""

    @property
    def is_stopped(self) -> bool:
        """True if the source has lost files, which suspends overwrites and deletes on the
        target."""
        return "lost" in self.held.values()

    @property
    def has_late_delete(self) -> bool:
        """True if a delete may have been among the changes since the mirror was last on time."""
        return self.late_delete_ms > self.on_time_ms

    def is_late(self, now_ms: int, keep_s: float) -> bool:
        """Return True if a delete may have waited for longer than its tombstone is kept."""
        return now_ms - self.on_time_ms > LATE_SHARE * keep_s * 1000

    def record_lag(self, lag_s: float, now_ms: int, keep_s: float) -> bool:
        """Advance `on_time_ms` if it is due, and return True. This does not end lateness."""
        limit_s = ON_TIME_SHARE * keep_s
        is_on_time = lag_s < limit_s and not self.is_stopped and not self.is_late(now_ms, keep_s)
        is_due = is_on_time and now_ms - self.on_time_ms > limit_s * 1000
        if is_due:
            self.on_time_ms = now_ms
        return is_due

    def add_gaps(self, keys: Iterable[str]) -> None:
        self.gap_keys = tuple(sorted({*self.gap_keys, *keys})[:EXAMPLE_KEYS_MAX])

    def assume_watermark_ms(self, offset_ms: int) -> int:
        """Return the watermark of a mirror that has sent files, but has never stored one.

        Nothing recorded its copies from before `foreign_after_ms`, so they indicate no rollback.
        `offset_ms` is how far the target's clock is ahead.
        """
        return 0 if self.foreign_after_ms is None else self.foreign_after_ms - offset_ms

    def close_gaps(self, keys: Collection[str]) -> None:
        self.gap_keys = tuple(key for key in self.gap_keys if key not in keys)

    def record_conflict(self, key: str, risk: Risk) -> None:
        """Record a file's conflict, or clear it if `risk` is empty."""
        if not risk:
            self.held.pop(key, None)
            self.has_more_held &= bool(self.held)
        elif key in self.held or len(self.held) < HELD_MAX:
            self.held[key] = risk
        else:
            self.has_more_held = True
            if risk == "lost" and not self.is_stopped:
                self.held.popitem()
                self.held[key] = risk

    def advance_cursor(self, last_key: str | None, risks: set[Risk]) -> None:
        """Advance the audit cursor to `last_key`, or start the next round if it is None.

        `risks` are the unresolved conflicts on the page just checked.
        """
        spots = []
        for spot in self.spots:
            is_clean = "lost" not in risks and not (risks and not spot.after_ms)
            if not is_clean or spot.checked < self.cursor:
                spots.append(spot)
            elif last_key is not None:
                spots.append(replace(spot, checked=max(spot.checked, last_key)))
        self.spots = tuple(spots)
        self.cursor = last_key or ""
