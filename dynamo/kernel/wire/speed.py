"""Process and disk latency, as reported to other members (`dynamo.ops.speed`)."""

import msgspec

OVERLOADS = ("starved", "throttled", "backlog")
"""The values of `SpeedReport.stalls` that mean more work than capacity."""


class SpeedReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """Scheduling delays and disk latency of a process over the last 30 seconds."""

    stalls: str = ""
    """The cause of significant stalls: `paused`, `starved`, `throttled`, or `backlog` for work
    that queues for a responsive disk. Empty if none."""

    is_slow: bool = False
    """True if the stalls have lasted long enough to need an operator's attention."""

    delay: float = 0.0
    """Mean delay of the work that was stalled, in seconds."""

    sync: float | None = None
    """Typical fsync latency in seconds, or None if there are too few samples."""

    slow_disk: str = ""
    """The data directory if its disk is slow, otherwise ""."""
