"""Transfers Paxos state to a new owner, or to one that has lost its disk.

Otherwise a later majority could miss a chosen proposal. A node copies a member's proposals before
its records, so a proposal committed in between is found as a record.

All sources first promise one ballot for all files, above any earlier promise. A lost vote can then
no longer help to choose a proposal.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, NoReturn, TypeVar

import attrs
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import (
    DynamoError,
    MissingChunks,
    NoSuchBucket,
    PeerRefused,
    PeerUnreachable,
)
from dynamo.features.conditional_writes.acceptor import Acceptor
from dynamo.features.conditional_writes.messages import TakeOver
from dynamo.features.conditional_writes.rules.ballots import AHEAD
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.replica.transfer import with_chunks
from dynamo.log import make_logger

PATIENCE_S = 2.0
"""Timeout for querying a member's highest ballot. The transfer then continues without it."""

NO_BALLOTS = -1
"""Placeholder ballot for a member whose release has no conditional writes."""

T = TypeVar("T")
log = make_logger()


@attrs.define(eq=False)
class ProposalTakeOver:
    """The `MovedState` of conditional writes."""

    view: ClusterView
    acceptor: Acceptor
    clock: IReactorTime
    agreed_clock: AgreedClock

    async def copy_from(self, members: Sequence[str]) -> dict[str, DynamoError]:
        """Copy these members' Paxos state. Return the errors by member."""
        highest, failed = await _ask_each(members, self._highest_of)
        ballot = max(highest.values(), default=0)
        if ballot > 0:
            # Ballots follow the clock, and a higher one may still be in flight.
            ballot = max(ballot, self.agreed_clock.wall_ms() << LOGICAL_BITS) + AHEAD
            await self.acceptor.promise_all(ballot)
            using = [name for name, number in highest.items() if number != NO_BALLOTS]
            failed |= (await _ask_each(using, lambda name: self._copy(name, ballot)))[1]
        return failed

    async def _highest_of(self, name: str) -> int:
        """Return the highest ballot that a member has promised."""
        asked = self.view.replica(name).call(TakeOver(0))
        asked.addTimeout(PATIENCE_S, self.clock, partial(_silent, name))
        try:
            return (await asked).highest
        except PeerRefused:
            return NO_BALLOTS

    async def _copy(self, name: str, ballot: int) -> None:
        """Have a member promise the ballot, and store its proposals for files that this node
        owns."""
        in_flight, after = self.acceptor.records.in_flight, b""
        while True:
            with in_flight.work():
                reply = await self.view.replica(name).call(TakeOver(ballot, after))
                for proposal in filter(self._is_owned, reply.proposals):
                    await self._store(proposal)
            if reply.last <= after:
                return
            after = reply.last

    def _is_owned(self, proposal: Proposal) -> bool:
        view, copies = self.view, self.acceptor.records.merkle_index.copies_of(proposal.bucket_id)
        partition = view.ring.partition(proposal.bucket_id, proposal.key)
        rings = [ring for ring in (view.ring, view.second_ring) if ring is not None]
        return any(view.name in ring.owners(partition, copies) for ring in rings)

    async def _store(self, proposal: Proposal) -> None:
        here = self.view.replica(self.view.name)
        try:
            await with_chunks(self.view, here, lambda: self.acceptor.store(proposal))
        except (MissingChunks, NoSuchBucket) as error:
            log.debug("Skipping a Paxos proposal that cannot be completed: {why}", why=error)


async def _ask_each(
    names: Sequence[str], ask: Callable[[str], Coroutine[Any, Any, T]]
) -> tuple[dict[str, T], dict[str, DynamoError]]:
    """Run `ask` for all members concurrently. Return the results and errors by member."""
    calls = [Deferred.fromCoroutine(ask(name)) for name in names]
    outcomes: list[tuple[bool, Any]] = await DeferredList(calls, consumeErrors=True)
    results, errors = {}, {}
    for name, (ok, outcome) in zip(names, outcomes, strict=True):
        if ok:
            results[name] = outcome
        elif outcome.check(DynamoError):
            errors[name] = outcome.value
        else:
            outcome.raiseException()
    return results, errors


def _silent(name: str, result: object, seconds: float) -> NoReturn:
    raise PeerUnreachable(name, f"did not respond within {seconds:g} s")
