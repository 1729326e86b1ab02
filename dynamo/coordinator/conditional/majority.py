"""Asks the owners of a key until a majority of each ring has answered."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred

from dynamo.coordinator.node_inquiry import ASK_NEXT_AFTER_S, Poll
from dynamo.coordinator.replication import ReplicationContext
from dynamo.core.quorum import JointQuorum, majority
from dynamo.core.ring.preference_list import PreferenceList
from dynamo.errors import QuorumNotMet, StorageFull
from dynamo.wire.peer_messages import PeerReply


@attrs.define(eq=False)
class Majority:
    """The owners of a key in `rings`, for a request that began at the moment `since` of
    `GracePeriods`. `operation` names the request in errors, and `until` is its deadline."""

    replication: ReplicationContext
    rings: Sequence[PreferenceList]
    operation: str
    since: int
    until: float

    quorum: JointQuorum = attrs.field(init=False)
    owners: list[str] = attrs.field(init=False)
    """The owners in the order in which they are asked."""

    _is_full: bool = False

    def __attrs_post_init__(self) -> None:
        groups = [(frozenset(ring.owners), majority(len(ring.owners))) for ring in self.rings]
        self.quorum, view = JointQuorum(tuple(groups)), self.replication.view
        self.owners = [*dict.fromkeys(name for ring in self.rings for name in ring.owners)]
        self.owners.sort(key=lambda name: (name != view.name, not view.is_healthy(name)))

    async def ask(
        self,
        ask: Callable[[str], Coroutine[Any, Any, Any]],
        done: Collection[str] = (),
        ends: type[PeerReply] | tuple[()] = (),
    ) -> dict[str, Any]:
        """Call `ask(name)` for as few owners as make a majority with those that are `done`.

        If one fails or is silent for a moment, all others are asked too. Return the results by name
        when there is a majority, or at the first one of the type `ends`. Raises `QuorumNotMet` and
        `StorageFull`.
        """
        clock, asked = self.replication.clock, set(done)
        poll = Poll(clock)

        def is_over() -> bool:
            if self.quorum.is_met({*done, *poll.answers}):
                return True
            return any(isinstance(answer, ends) for answer in poll.answers.values())

        for is_first in (True, False):
            left_s = self.until - clock.seconds()
            if is_over() or left_s <= 0:
                break
            for name in self.owners:
                if name not in asked and not (is_first and self.quorum.is_met(asked)):
                    asked.add(name)
                    poll.ask(name, Deferred.fromCoroutine(self._ask_one(ask(name))))
            if is_first:
                await poll.wait(lambda: is_over() or bool(poll.faults), ASK_NEXT_AFTER_S)
            else:
                await poll.wait(is_over, left_s)
        if is_over():
            self.owners.sort(key=lambda name: name not in poll.answers)
            return dict(poll.answers)
        why = poll.missing_answers() or "the time is over"
        if self._is_full:
            raise StorageFull(f"Too few nodes have room for this {self.operation} ({why}).")
        raise QuorumNotMet(self.operation, *self.quorum.shortfall({*done, *poll.answers}), why)

    async def _ask_one(self, asked: Coroutine[Any, Any, Any]) -> Any:
        """Wait for an owner. The request counts as in progress for as long, even if it has
        ended."""
        grace = self.replication.grace
        grace.enter(self.since)
        try:
            return await asked
        except StorageFull:
            self._is_full = self.operation == "write"
            raise
        finally:
            grace.leave(self.since)
