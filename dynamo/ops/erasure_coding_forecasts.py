"""The forecasts that routes for operators need, because erasure codes change what files take.

`dynamo.features.erasure_coding` has the answers. These classes give those of a cluster without
codes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from dynamo.kernel.ring.ring import Ring


class FragmentMoves(NamedTuple):
    """The effect of a change of the ring on coded files. The sizes are estimates, in bytes."""

    bytes: int = 0
    most_bytes: int = 0
    """The most that one member gets."""

    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    fit: bool = True
    """False if a disk lacks the room for its new fragments."""


class Forecast:
    """The coded files as they were at one moment. Its methods take long, and may run in threads."""

    def coded_bytes(self, member: str) -> int:
        """Return the size of the files of which a member owns the record, but has no full copy."""
        return 0

    def plan_change(self, before: Ring, after: Ring, whole: Collection[str]) -> FragmentMoves:
        """Return what a change does. `whole` has the members that are up and lack nothing."""
        return FragmentMoves()


class CodeForecasts:
    """The source of forecasts."""

    async def forecast(self) -> Forecast | None:
        """Ask the members about their coded files. Return None if no bucket has had a code."""
        return None

    async def shares(self) -> Mapping[str, Mapping[str, float]]:
        """Return for each code in use the room that each member needs for a byte of large files."""
        return {}
