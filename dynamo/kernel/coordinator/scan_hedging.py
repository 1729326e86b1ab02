"""Hedges a scan against one slow host.

While a scan waits for only that host, it also requests the first rows from nodes that cover the
keys without it. It restarts with those nodes only if they all respond first. A hedge that fails or
is slow too therefore changes nothing.
"""

from collections.abc import Callable, Coroutine, Iterable, Sequence
from math import inf
from typing import Any, NamedTuple

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.kernel.coordinator.node_scan import HintsPending, NodeScan, NodeUnusable
from dynamo.kernel.hosts import host_of
from dynamo.kernel.quorum.hedging import HedgeTimer
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.runtime.outcomes import gather_results


@attrs.define
class HedgeWon(Exception):
    """Raised if a scan should restart with `scans`, whose first rows have arrived."""

    scans: list[NodeScan]


@attrs.define(eq=False, repr=False)
class ScanHedger:
    """Sends the requests of one attempt of a scan."""

    timer: HedgeTimer
    scans_without: Callable[[str], list[NodeScan]]
    """Returns new scans that cover the keys without a host, or none."""

    started_at: float = attrs.Factory(lambda hedger: hedger.timer.clock.seconds(), takes_self=True)

    async def run_on_all[T](
        self, scans: Sequence[NodeScan], request: Callable[[NodeScan], Coroutine[Any, Any, T]]
    ) -> list[T]:
        """Run a request on several nodes concurrently. Raise the first error, or `HedgeWon`."""
        if len(scans) == 1 and scans[0].is_local:
            return [await request(scans[0])]
        round_ = _Round(self, len(scans))
        for scan in sorted(scans, key=lambda scan: scan.is_local):
            round_.start(_RequestId(scan.node, scan.is_local), request(scan))
        await round_.wait(inf)
        if round_.error is not None:
            raise round_.error
        return list(round_.responses.values())


class _RequestId(NamedTuple):
    node: str
    is_local: bool = False
    is_hedge: bool = False


class _Round(ScatterGather[_RequestId, Any]):
    """One request to each of several nodes, and at most one hedge."""

    error: BaseException | None = None
    """The reason for a restart."""

    _alternative: list[NodeScan] | None = None

    def __init__(self, hedger: ScanHedger, request_count: int) -> None:
        ScatterGather.__init__(self, hedger.timer.clock, hedger.timer)
        self._hedger = hedger
        self._request_count = request_count

    def start(self, request_id: _RequestId, request: Coroutine[Any, Any, object]) -> None:
        self.track(request_id, Deferred.fromCoroutine(request).addErrback(_return_refusal))

    def is_enough(self) -> bool:
        return self.error is not None or len(self.responses) == self._request_count

    def on_response(self, request_id: _RequestId, response: object) -> None:
        if isinstance(response, Exception):
            self.on_error(request_id, response)
        elif not request_id.is_hedge:
            self.responses[request_id] = response
        elif not self.is_enough():
            assert self._alternative is not None
            self.error = HedgeWon(self._alternative)

    def on_error(self, request_id: _RequestId, error: BaseException) -> None:
        if request_id.is_hedge:
            self._hedger.timer.add_useless_hedge()
        elif not self.is_enough():
            self.error = error

    def hedge_candidates(self) -> Iterable[str]:
        # The hedge needs all its nodes, so it is as fast as the slowest.
        names = [scan.node for scan in self._find_alternative() or () if not scan.first_exchange]
        slowest = sorted(names, key=lambda name: self._hedger.timer.delay_s([name]))[-1:]
        return (*ScatterGather.hedge_candidates(self), *slowest)

    def on_hedge_timeout(self, remaining_s: float) -> float:
        # A restart repeats the work of the earlier rounds, so it pays only after as long a wait.
        earlier_rounds_s = self.clock.seconds() - self.waited_s - self._hedger.started_at
        scans = self._find_alternative()
        if scans is None or self.waited_s < earlier_rounds_s:
            return max(self._hedger.timer.seconds, earlier_rounds_s - self.waited_s)
        if scans:
            prefetches = gather_results([scan.prefetch() for scan in scans])
            self.start(_RequestId(scans[-1].node, is_hedge=True), prefetches)
        return inf

    def _find_alternative(self) -> list[NodeScan] | None:
        """Return the scans of the hedge, or None while more than one remote host is awaited."""
        hosts = {host_of(request_id.node) for request_id in self.pending}
        if len(hosts) != 1 or any(request_id.is_local for request_id in self.pending):
            return None
        if self._alternative is None:
            self._alternative = self._hedger.scans_without(hosts.pop())
        return self._alternative


def _return_refusal(failure: Failure) -> BaseException | None:
    """Turn an expected error into a response, because `ScatterGather` would log it."""
    failure.trap(NodeUnusable, HintsPending)
    return failure.value
