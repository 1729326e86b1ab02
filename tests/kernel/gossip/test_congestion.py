"""Only a load that affects most members extends the failure detector's timings."""

import pytest

from dynamo.kernel.gossip.congestion import (
    DELAY_FACTOR,
    SAMPLE_AGE_MAX_S,
    SILENCE_GRACE_MAX_S,
    compute_silence_grace_s,
)
from dynamo.kernel.quorum.latency import PeerLatency


@pytest.mark.parametrize(
    ("delays", "expected"),
    [([9], 0), ([0, 9], 0), ([0, 0.25, 9], DELAY_FACTOR / 4), ([9, 9], SILENCE_GRACE_MAX_S)],
)
def test_patience_follows_the_median_member_and_expires(delays, expected):
    latencies = [PeerLatency(responded_at=0, last_delay_s=delay_s) for delay_s in delays]
    assert compute_silence_grace_s(latencies, 1) == expected
    assert compute_silence_grace_s(latencies, SAMPLE_AGE_MAX_S) == 0
