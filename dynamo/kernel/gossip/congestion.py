"""Measures how busy the cluster is, so that failure detection does not suspect busy members.

A false suspicion causes handshakes, fallback writes and hints, which make the cluster busier still.
The measure is a median over members, so one slow or frozen member gains no time from it.
"""

from collections.abc import Iterable
from statistics import median_low

from dynamo.kernel.quorum.latency import PeerLatency

SAMPLE_AGE_MAX_S = 5.0

DELAY_FACTOR = 12
"""The ratio of the longest response time that load explains to the median queueing delay."""
SILENCE_GRACE_MAX_S = 5.0


def compute_silence_grace_s(latencies: Iterable[PeerLatency], now: float) -> float:
    """Return for how long a live member may be silent because of the current load."""
    cutoff = now - SAMPLE_AGE_MAX_S
    delays = [latency.last_delay_s for latency in latencies if latency.responded_at > cutoff]
    if len(delays) < 2:
        return 0.0
    return min(DELAY_FACTOR * median_low(delays), SILENCE_GRACE_MAX_S)
