"""Transfers Paxos state to a new owner, or to one that has lost its disk.

Otherwise a later majority could miss a chosen proposal. A node copies a member's proposals before
its records, so a proposal committed in between is found as a record.

All sources first promise one ballot for all files, above any earlier promise. A lost vote can then
no longer help to choose a proposal.
"""

from collections.abc import Sequence

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import (
    DynamoError,
    MissingChunks,
    NoSuchBucket,
    PeerUnreachable,
)
from dynamo.features.conditional_writes.acceptor import Acceptor
from dynamo.features.conditional_writes.messages import TakeOver
from dynamo.features.conditional_writes.rules.ballots import BALLOT_MARGIN
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.replica.transfer import store_sending_chunks
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_outcomes

QUERY_TIMEOUT_S = 2.0
"""Timeout for querying a member's highest ballot. The transfer then continues without it."""


log = make_logger()


@attrs.define(eq=False, repr=False)
class ProposalTakeOver:
    """Copies Paxos state from other members before a partition transfer."""

    view: ClusterView
    acceptor: Acceptor
    clock: IReactorTime
    agreed_clock: AgreedClock

    async def copy_from(self, members: Sequence[str]) -> dict[str, DynamoError]:
        """Copy these members' Paxos state. Return the errors by member."""
        highest_ballots, failures = await self._read_highest_ballots(members)
        ballot = max(highest_ballots.values(), default=0)
        if ballot > 0:
            # Ballots follow the clock, and a higher one may still be in flight.
            ballot = max(ballot, self.agreed_clock.wall_ms() << LOGICAL_BITS) + BALLOT_MARGIN
            await self.acceptor.promise_all(ballot)
            outcomes = await gather_outcomes(
                self._copy_proposals(name, ballot) for name in highest_ballots
            )
            for name, (ok, result) in zip(highest_ballots, outcomes, strict=True):
                if not ok:
                    result.trap(DynamoError)
                    failures[name] = result.value
        return failures

    async def _read_highest_ballots(
        self, members: Sequence[str]
    ) -> tuple[dict[str, int], dict[str, DynamoError]]:
        """Return each member's highest promised ballot, and the errors of those that failed."""
        replies, errors = await query_members(
            self.view, self.clock, members, TakeOver(0), QUERY_TIMEOUT_S
        )
        highest_ballots = {}
        failures = dict[str, DynamoError]()
        for name in members:
            if name in replies:
                highest_ballots[name] = replies[name].highest
            elif not isinstance(error := errors.get(name), DynamoError):
                failures[name] = PeerUnreachable(
                    name, f"did not respond within {QUERY_TIMEOUT_S:g} s"
                )
            else:
                failures[name] = error
        return highest_ballots, failures

    async def _copy_proposals(self, name: str, ballot: int) -> None:
        """Have a member promise the ballot, and store its proposals for files that this node
        owns."""
        in_flight = self.acceptor.records.in_flight
        cursor = b""
        while True:
            with in_flight.track():
                reply = await self.view.replica(name).call(TakeOver(ballot, cursor))
                for proposal in filter(self._is_owned, reply.proposals):
                    await self._store_proposal(proposal)
            if reply.last <= cursor:
                return
            cursor = reply.last

    def _is_owned(self, proposal: Proposal) -> bool:
        view = self.view
        copies = self.acceptor.records.merkle_index.copies_of(proposal.bucket_id)
        partition = view.ring.partition(proposal.bucket_id, proposal.key)
        rings = [ring for ring in (view.ring, view.second_ring) if ring is not None]
        return any(view.name in ring.owners(partition, copies) for ring in rings)

    async def _store_proposal(self, proposal: Proposal) -> None:
        local_replica = self.view.replica(self.view.name)
        try:
            await store_sending_chunks(
                self.view, local_replica, lambda: self.acceptor.store(proposal)
            )
        except (MissingChunks, NoSuchBucket) as error:
            log.debug("Skipping a Paxos proposal that cannot be completed: {why}", why=error)
