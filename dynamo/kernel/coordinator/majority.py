"""Sends a request to a key's owners until a majority of each ring has responded."""

from collections.abc import Callable, Collection, Set
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.errors import QuorumNotMet, StorageFull
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.quorum.scatter_gather import HedgedRequest
from dynamo.kernel.ring.preference_list import PreferenceList


class MajorityRequest(HedgedRequest[Any]):
    """A hedged request to as few owners as a majority needs, beside those already `counted`.

    Pending requests stay registered in `WorkInFlight`, even after `run` returns.
    """

    def __init__(
        self,
        replication: ReplicationContext,
        send: Callable[[str], Deferred[Any]],
        preference: PreferenceList,
        epoch: int,
        *,
        counted: Collection[str] = (),
        preferred: Collection[str] = (),
    ) -> None:
        """The `preferred` owners are queried before the others."""
        view = replication.view
        self._quorum = preference.majorities
        self._counted = frozenset(counted)
        self._in_flight = replication.in_flight
        self._epoch = epoch
        # Consistently prefer the next node by name, so that requests share batches.
        names = [name for name in preference.all_owners if name not in counted]
        names = replication.selector.rank(sorted(names, key=lambda name: (name < view.name, name)))
        names.sort(key=lambda name: name not in preferred)
        HedgedRequest.__init__(self, send, names, 0, replication.write_timer)

    async def run(self, operation: str, deadline: float) -> None:
        """Wait until a majority has responded. Raises `QuorumNotMet` and `StorageFull`.

        `operation` names the request in error messages.
        """
        remaining_s = deadline - self.clock.seconds()
        if remaining_s > 0:
            await self.start(remaining_s)
        if self.is_enough():
            return
        reason = self.describe_failures() or "the request timed out"
        if operation == "write" and any(isinstance(e, StorageFull) for e in self.errors.values()):
            raise StorageFull(f"Too few nodes have enough free space for this write ({reason}).")
        raise QuorumNotMet(
            operation, *self._quorum.shortfall(self._counted.union(self.responses)), reason
        )

    def track(self, name: str, deferred: Deferred[Any]) -> None:
        self._in_flight.enter(self._epoch)
        HedgedRequest.track(self, name, deferred)

    def on_response(self, name: str, response: Any) -> None:
        self.responses[name] = response
        self._in_flight.leave(self._epoch)

    def on_error(self, name: str, error: BaseException) -> None:
        HedgedRequest.on_error(self, name, error)
        self._in_flight.leave(self._epoch)

    def is_quorum(self, names: Set[str]) -> bool:
        return self._quorum.is_met(self._counted.union(names))
