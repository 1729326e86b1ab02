"""The latency estimate of one peer, which orders replicas and sets the delay of hedges.

It is the network's round trip plus a peak-sensitive moving average of the time beyond that. Slow
responses raise it at once, and only time lowers it. A peer that stalls intermittently thus stays
slow between its stalls, and one that is avoided is eventually tried again.
"""

from math import exp2, inf

import attrs

from dynamo.kernel.quorum.round_trip import MinRttEstimator

HALF_LIFE_S = 2.0
ROUND_TRIP_HALF_LIFE_S = 60.0
"""For the order of replicas. Distance rarely changes, but a peer may only have seemed distant."""

DELAY_MAX_S = 3.0
"""The limit of one sample, and of the delay of a hedge."""

LOOKUP_COST = 1.0
DISK_COST = 3.0
"""A request's cost is the factor by which it may take longer than the lookup of a record. Samples
are divided by it, so that a peer does not seem slow because it gets the syncs, scans and chunks."""

RequestSample = tuple[float, float]
"""The time at which a request was sent, and its cost."""


@attrs.define(eq=False, repr=False)
class PeerLatency:
    round_trip: MinRttEstimator = attrs.field(factory=MinRttEstimator)
    responded_at: float = -inf
    last_delay_s: float = 0.0
    """By how much the latest response exceeded the round trip."""
    pending: list[RequestSample] = attrs.field(factory=list)
    """The unanswered requests. The transport adds and removes them."""
    _peak_s: float = 0.0
    _updated_at: float = -inf

    def add_response(self, request: RequestSample, now: float) -> None:
        sent_at, _ = request
        self.round_trip.add_sample(sent_at, now)
        self.responded_at = now
        self.last_delay_s = now - sent_at - self.round_trip.seconds
        self.add_wait(request, now)

    def add_wait(self, request: RequestSample, now: float) -> None:
        """Record the duration of a request that has ended, with or without a response."""
        sent_at, cost = request
        delay_s = min((now - sent_at - self.round_trip.seconds) / cost, DELAY_MAX_S)
        peak_s = self._peak_s * self._decay(now, HALF_LIFE_S)
        self._peak_s = max(peak_s, (peak_s + delay_s) / 2)
        self._updated_at = now

    def recent_peak_s(self, now: float, cost: float = LOOKUP_COST) -> float:
        """Return how long the slower requests of this cost have taken lately, or 0 if unknown."""
        return (self.round_trip.seconds + cost * self._peak_s) * self._decay(now, HALF_LIFE_S)

    def expected_s(self, now: float) -> float:
        """Return how long a lookup may take now. Overdue requests reveal a stall before it ends."""
        round_trip_s = self.round_trip.seconds * self._decay(now, ROUND_TRIP_HALF_LIFE_S)
        expected_s = max(self.recent_peak_s(now), round_trip_s)
        for sent_at, cost in self.pending:
            if now - sent_at > cost * expected_s:
                expected_s = (now - sent_at) / cost
        return expected_s

    def _decay(self, now: float, half_life_s: float) -> float:
        return exp2(min(self._updated_at - now, 0) / half_life_s)
