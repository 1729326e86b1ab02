"""The speed of a process and of its disk, as it tells the other members (`dynamo.ops.speed`)."""

from __future__ import annotations

import msgspec


class SpeedReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """The last half minute of a process."""

    stalls: str = ""
    """The reason if it has lost much time: `paused`, `starved` or `throttled`."""

    is_slow: bool = False
    """True if that has gone on for so long that somebody should act."""

    delay: float = 0.0
    """Seconds that work has waited, on average, if it had to."""

    sync: float | None = None
    """Seconds that its disk usually needs to make a write durable. None if it has had too few."""

    slow_disk: str = ""
    """The folder whose disk is slow, or ""."""
