"""The findings of a mirror about the other bucket, and the name at which its audit goes on.

An *audit* goes through the listings of both buckets, round after round. It notices copies that are
missing, and copies that this side does not know (`dynamo.features.mirrors.rules.last_copies`).
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from dynamo.features.mirrors.rules.last_copies import BlindSpot, Risk

HELD_MAX = 1000
"""Held files whose names a mirror remembers. It finds the others again in each round."""


class AuditFindings(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The stored state of a mirror's audit. Times are by the clock here, unless it says there."""

    spots: tuple[BlindSpot, ...] = ()

    foreign_after_ms: int | None = None
    """See `OverwriteGuard`. It is None while members of release 0.3 may send for the mirror."""

    makes_offers: bool = False
    """True if the copies since then were made by offers, and not with labels."""

    keeps_labels: bool | None = None
    """None until a copy was read back."""

    held: dict[str, Risk] = {}
    """The files whose copies stay until somebody decides, each with the reason."""

    has_more_held: bool = False

    resumed_ms: int = 0
    """`MirrorRule.resumed_ms` when the last round for it began."""

    caught_up_ms: int = 0
    """The time at which the mirror had read all files that the feed named at its beginning."""

    missed_ms: int = 0
    """The last time at which copies were missing that had been made."""

    omissions: tuple[str, ...] = ()
    """The things that some copies were sent without."""

    cursor: str = ""
    """The name behind which the round goes on."""

    @property
    def is_stopped(self) -> bool:
        """True if this side has lost files, so that no copy is replaced or deleted."""
        return "lost" in self.held.values()

    def hold(self, key: str, risk: Risk) -> None:
        """Note why a file is held, or with "" that it is not."""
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

    def pass_page(self, last: str | None, risks: set[Risk]) -> None:
        """Go on behind the name `last`, or with None begin the next round.

        `risks` are those of the copies on this page that nobody has decided on.
        """
        spots = []
        for spot in self.spots:
            is_clean = "lost" not in risks and not (risks and not spot.after_ms)
            if not is_clean or spot.checked < self.cursor:
                spots.append(spot)
            elif last is not None:
                spots.append(replace(spot, checked=max(spot.checked, last)))
        self.spots, self.cursor = tuple(spots), last or ""
