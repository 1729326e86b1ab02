"""One round of Paxos for a file: get promises, have a proposal accepted, and store the decision."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

import msgspec

from dynamo.coordinator.conditional.majority import Majority
from dynamo.coordinator.preference_cache import PreferenceCache
from dynamo.coordinator.replication import ReplicaFanOut, ReplicationContext, ReplicaWrite
from dynamo.coordinator.requests import QuorumOptions
from dynamo.core.quorum import majority
from dynamo.core.versions.proposals import Proposal, decided_ballot, open_proposal
from dynamo.core.versions.record import EMPTY, Context, Record
from dynamo.replica.delivery import with_chunks
from dynamo.wire.peer_messages import PeerReply, Read, ReadReply
from dynamo.wire.proposal_messages import Accept, Outbid, Prepare, Promised


class RoundLost(Exception):
    """An owner has promised `ballot` to another round, or the ring has changed."""

    def __init__(self, ballot: int) -> None:
        super().__init__(ballot)
        self.ballot = ballot


class Round:
    """An attempt to decide the next conditional write of a file.

    `blank` has the file and the ballot. `since` is the moment of `GracePeriods` at which the round
    began, and `until` its deadline. The methods raise `RoundLost`, `QuorumNotMet` and
    `StorageFull`.
    """

    def __init__(
        self,
        replication: ReplicationContext,
        preferences: PreferenceCache,
        blank: Proposal,
        terms: QuorumOptions,
        since: int,
        until: float,
    ) -> None:
        self._replication, self._preferences = replication, preferences
        self.blank, self.terms, self.since = blank, terms, since
        self.place = (blank.bucket_id, blank.key)
        self._layout = replication.view.layout
        rings = preferences.preference_list(*self.place, terms.copies, True).by_ring
        self._owners = Majority(replication, rings, "write", since, until)
        self.copies: dict[str, Record] = {}
        """The file's own record on each node that was asked, without content."""
        self.known = EMPTY
        """The merge of these records."""

    async def prepare(self) -> Proposal | None:
        """Get the promises of a majority. Return the proposal that must be completed first, if
        any."""
        replies = await self._ask(self._promise_of)
        self.copies = dict(self.copies)  # Late answers must not change it.
        for copy in self.copies.values():
            self.known = self.known.merge(copy, latest=True)
        self.known = self.known.newest()
        if decided_ballot(self.known) >= self.blank.ballot:
            raise RoundLost(decided_ballot(self.known))
        accepted = [r.proposal for r in replies if isinstance(r, Promised) and r.proposal]
        found = open_proposal(self.known, accepted)
        return found and msgspec.structs.replace(found, ballot=self.blank.ballot)

    async def _promise_of(self, name: str) -> PeerReply:
        view, copies = self._replication.view, self.copies
        reply = await view.replica(name).call(Prepare(*self.place, self.blank.ballot))
        if isinstance(reply, Promised):
            for holder in reply.awaiting:
                hinted = await view.replica(holder).call(Read(*self.place, False))
                assert isinstance(hinted, ReadReply)
                copies[holder] = copies.get(holder, EMPTY).merge(hinted.record, latest=True)
            copies[name] = copies.get(name, EMPTY).merge(reply.record, latest=True)
        return reply

    async def decide(self, proposal: Proposal) -> dict[str, Context]:
        """Have a majority accept a proposal, and then store it.

        Return the nodes that have stored its record, each with its context.
        """
        view, op = self._replication.view, Accept(proposal)

        async def accept(name: str) -> PeerReply:
            owner = view.replica(name)
            return await with_chunks(view, owner, lambda: owner.call(op))

        await self._ask(accept)
        acks = [await self._store(key, record) for key, record in proposal.decision()]
        return acks[0]

    async def _ask(self, ask: Callable[[str], Coroutine[Any, Any, PeerReply]]) -> list[PeerReply]:
        """Return the votes of a majority of the owners that the round began with."""
        if self._replication.view.layout != self._layout:
            raise RoundLost(0)
        replies = list((await self._owners.ask(ask, ends=Outbid)).values())
        for reply in replies:
            if isinstance(reply, Outbid):
                raise RoundLost(reply.ballot)
        return replies

    async def _store(self, key: bytes, record: Record) -> dict[str, Context]:
        """Send a record to its present owners, and return when a majority has it."""
        bucket_id, terms = self.blank.bucket_id, self.terms
        preference = self._preferences.preference_list(bucket_id, key, terms.copies, True)
        most = max(majority(len(ring.owners)) for ring in preference.by_ring)
        change = ReplicaWrite(
            bucket_id=bucket_id,
            key=key,
            record=record,
            w=max(terms.w, most),
            strict=True,
            latest=True,
            timeout=terms.timeout,
            stored=False,
        )
        spread = ReplicaFanOut(self._replication, change, preference, self.since)
        spread.start()
        await spread.answered
        return spread.acks
