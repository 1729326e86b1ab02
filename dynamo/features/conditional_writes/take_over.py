"""Copies the votes on conditional writes to a node that has lost its own, or that is a new owner.

A proposal is decided when a majority of the owners has accepted it. If one of them loses its disk,
or the ring changes, a later majority could miss it. So before a node compares its records with a
member, it copies that member's proposals. In this order it misses no decision: one that is no
proposal any more is a record by then.

All sources promise one ballot for all files, above any that one of them has promised before. So
what was not decided yet can no longer be decided with a lost vote.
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
"""Seconds for which a member may be silent about its highest ballot. The others go on then."""

NO_BALLOTS = -1
"""Stands for the highest ballot of a member whose release has no conditional writes."""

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
        """Copy the votes of these members. Return the error of each one that failed."""
        highest, failed = await _ask_each(members, self._highest_of)
        ballot = max(highest.values(), default=0)
        if ballot > 0:
            # Ballots rise with the time, and one may still be on its way to the sources.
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
    """Ask all members at once. Return the results and the errors, each by name."""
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
