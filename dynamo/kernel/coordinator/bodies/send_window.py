"""Flow control for the chunks of one upload to one replica.

The window is the measured delivery rate times a delay that grows with the round-trip time. It thus
fills a fast, long link, but does not queue so much on a slow one that requests would time out.
"""

from math import ceil

import attrs

from dynamo.kernel.interfaces import DISTANT_S

GROUP_CHUNKS = 4
"""Maximum chunks of the ordinary size per request. A large chunk counts as one such group."""

NEARBY_CHUNKS_MAX = 16
DISTANT_CHUNKS_MAX = 32
"""Maximum unacknowledged chunks per upload to a replica on a high-latency link."""

ROUND_TRIPS = 16
"""The send window holds what a replica can receive in this many round trips. The margin lets it
grow even while new connections are still in their handshakes or TCP slow start."""

DELAY_MIN_S = 0.2
DELAY_MAX_S = 2.0
"""Lower and upper bound, in seconds, on the transfer time for which a send window is sized."""


@attrs.define(eq=False, repr=False)
class SendWindow:
    """Limits the unacknowledged chunks that one upload may have in flight to one replica."""

    round_trip_s: float
    group_chunks: int = GROUP_CHUNKS
    """Maximum chunks per request, the initial window, and the step by which the window changes."""
    size: int = attrs.Factory(lambda window: window.group_chunks, takes_self=True)
    in_flight: int = 0
    delivered: int = 0
    """Total number of acknowledged chunks."""

    @property
    def is_distant(self) -> bool:
        return self.round_trip_s > DISTANT_S

    @property
    def size_max(self) -> int:
        chunks_max = DISTANT_CHUNKS_MAX if self.is_distant else NEARBY_CHUNKS_MAX
        return chunks_max // GROUP_CHUNKS * self.group_chunks

    def resize(self, chunks: int, seconds: float) -> None:
        """Adapt the window to a replica that has acknowledged `chunks` within `seconds`."""
        delay_s = min(max(ROUND_TRIPS * self.round_trip_s, DELAY_MIN_S), DELAY_MAX_S)
        ideal_size = chunks * delay_s / seconds if seconds > 0 else self.size_max
        groups = max(ceil(ideal_size / self.group_chunks), 1)
        self.size = min(groups * self.group_chunks, self.size_max)
