"""Decides when a request is slow enough to hedge (Dean and Barroso, "The Tail at Scale").

With a fixed delay, an overloaded or distant cluster would hedge every request. The delay therefore
follows the latency of the fastest peer that could serve the request, which no slow peer affects.
Hedges that turn out to be useless have a budget.
"""

from collections.abc import Iterable
from typing import Protocol

from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.quorum.latency import DELAY_MAX_S, LOOKUP_COST
from dynamo.kernel.quorum.timeout_queue import TimeoutQueue

JITTER_S = 0.02
"""Differences in latency below this are noise. It is also the minimum delay of a hedged read."""
WRITE_HEDGE_DELAY_S = 0.15
"""Minimum delay of a hedge that costs more than a read: a sync, a transfer or a sibling."""
MARGIN = 2

BUDGET_MAX = 10.0
BUDGET_PER_RESPONSE = 0.05
"""Each response adds this much to the budget, and each useless hedge takes 1."""
BACKOFF = 3
"""Factor on the delay while the budget is spent. Hedges never stop, as a node may have failed."""


def overdue_after_s(latency_s: float) -> float:
    """Return the response time that counts as slow, if a peer with this latency is available."""
    return MARGIN * latency_s + JITTER_S


class PeerLatencies(Protocol):
    """`ReplicaSelector` implements this."""

    def fastest_s(self, names: Iterable[str], cost: float) -> float:
        """Return the lowest recent latency of the healthy peers among `names`, or else 0."""


class ClusterLoad(Protocol):
    """The part of `ClusterView` that measures the load."""

    def silence_grace_s(self) -> float:
        """Return for how long a live member may be silent because the whole cluster is busy."""


class HedgeTimer(TimeoutQueue):
    """The timer of all hedged requests of one `cost`. `seconds` is their minimum delay.

    `ScatterGather` asks for the actual delay only after that minimum, so fast requests never
    compute it. For expensive hedges, pass `load`, which rises before the first slow requests have
    completed. `backoff_min_s` is the minimum delay while the budget is spent.
    """

    def __init__(
        self,
        clock: IReactorTime,
        seconds: float,
        peers: PeerLatencies,
        cost: float = LOOKUP_COST,
        load: ClusterLoad | None = None,
        backoff_min_s: float = 0.0,
    ) -> None:
        super().__init__(clock, seconds)
        self._peers = peers
        self._cost = cost
        self._load = load
        self._backoff_min_s = backoff_min_s
        self._budget = BUDGET_MAX

    def add_response(self) -> None:
        if self._budget < BUDGET_MAX:
            self._budget += BUDGET_PER_RESPONSE

    def add_useless_hedge(self) -> None:
        """Record that the original requests were answered before their hedge."""
        self._budget = max(self._budget - 1, 0.0)

    def delay_s(self, names: Iterable[str]) -> float:
        """Return how long to wait before hedging a request that any of these nodes could serve."""
        delay_s = max(self.seconds, overdue_after_s(self._peers.fastest_s(names, self._cost)))
        if self._load is not None:
            delay_s = max(delay_s, self._load.silence_grace_s())
        if self._budget < 1:
            delay_s = max(BACKOFF * delay_s, self._backoff_min_s)
        return min(delay_s, DELAY_MAX_S)
