"""One Paxos round for a file: prepare, accept and commit."""

from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.errors import NotReady, PeerUnreachable
from dynamo.features.conditional_writes.messages import Accept, Outbid, Prepare, Promised
from dynamo.features.conditional_writes.rules.proposals import open_proposal
from dynamo.kernel.coordinator.bodies.chunk_fan_out import ChunkFanOut
from dynamo.kernel.coordinator.majority import MajorityRequest
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.reads import OWNER_TIMEOUT_S
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.replication import ReplicaFanOut
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.formats.proposals import Proposal, decided_ballot
from dynamo.kernel.model.record import EMPTY, Context, Record
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.replica.transfer import store_sending_chunks
from dynamo.kernel.wire.message import PeerReply
from dynamo.kernel.wire.peer_messages import Read, ReadReply

HOLDER_RETRY_S = 0.5
"""How long to wait for a majority of other owners after a hint holder fails."""


class RoundLost(Exception):
    """An owner has promised `ballot` to another round, or the ring has changed."""

    def __init__(self, ballot: int) -> None:
        super().__init__(ballot)
        self.ballot = ballot


class _BallotRequest(MajorityRequest):
    """A majority request that ends early if any owner replies `Outbid`."""

    outbid: Outbid | None = None

    def on_response(self, name: str, reply: PeerReply) -> None:
        if type(reply) is Outbid:
            self.outbid = reply
        MajorityRequest.on_response(self, name, reply)

    def is_enough(self) -> bool:
        return self.outbid is not None or MajorityRequest.is_enough(self)


class PaxosRound:
    """One Paxos round. Methods raise `RoundLost`, `QuorumNotMet` and `StorageFull`.

    `blank_proposal` has only the key and ballot. `epoch` is the round's `WorkInFlight` marker.
    """

    def __init__(
        self,
        replicas: Replicas,
        blank_proposal: Proposal,
        quorum: QuorumOptions,
        epoch: int,
        deadline: float,
    ) -> None:
        self._replication = replication = replicas.replication
        self._preferences = replicas.preferences
        self._deadline = deadline
        self.blank_proposal = blank_proposal
        self.quorum = quorum
        self.epoch = epoch
        self.record_id = (blank_proposal.bucket_id, blank_proposal.key)
        self._layout = replication.view.layout
        self._owners = self._preferences.preference_list(*self.record_id, quorum.copies, True)
        self._voters: dict[str, PeerReply] = {}
        """The owners' latest replies. The next phase contacts these owners first."""
        self.copies: dict[str, Record] = {}
        """Each queried node's replica of the file's main record, without content."""
        self._hinted_copies: dict[str, Record] = {}
        self.merged_record = EMPTY
        """The file's record, merged from all replicas read in the prepare phase."""

    async def prepare(self) -> Proposal | None:
        """Get the promises of a majority. Return the proposal that must be completed first, if
        any."""
        view = self._replication.view
        op = Prepare(*self.record_id, self.blank_proposal.ballot)
        await self._collect_votes(
            lambda name: view.replica(name).call(op).addCallback(self._await_hint_reads)
        )
        accepted_proposals = []
        for name, reply in self._voters.items():
            assert isinstance(reply, Promised)
            self.copies[name] = reply.record
            if reply.proposal is not None:
                accepted_proposals.append(reply.proposal)
        for name, copy in self._hinted_copies.items():
            self.copies[name] = self.copies.get(name, EMPTY).merge(copy, latest=True)
        for copy in self.copies.values():
            self.merged_record = self.merged_record.merge(copy, latest=True)
        self.merged_record = self.merged_record.newest()
        if decided_ballot(self.merged_record) >= self.blank_proposal.ballot:
            raise RoundLost(decided_ballot(self.merged_record))
        return open_proposal(self.merged_record, accepted_proposals)

    def _await_hint_reads(self, reply: PeerReply) -> PeerReply | Deferred[PeerReply]:
        """Delay a promise until the members holding hints for its owner have been read.

        If one is unreachable, the round is lost unless other owners form a majority first. A later
        round succeeds once the owner learns that the member is down.
        """
        clock = self._replication.clock

        async def read_hints(holders: tuple[str, ...]) -> PeerReply:
            try:
                for name in holders:
                    self._hinted_copies[name] = await self._read_hint_holder(name)
            except PeerUnreachable, NotReady:
                if clock.seconds() + 2 * HOLDER_RETRY_S >= self._deadline:
                    raise
                await deferLater(clock, HOLDER_RETRY_S)  # type: ignore[arg-type]
                return Outbid(0)
            return reply

        if isinstance(reply, Promised) and reply.awaiting:
            return Deferred.fromCoroutine(read_hints(reply.awaiting))
        return reply

    async def _read_hint_holder(self, name: str) -> Record:
        """Return the record of a hint holder. Wait for it only while it is believed to be up."""
        view = self._replication.view
        poll = ScatterGather[str, ReadReply](self._replication.clock)
        poll.track(name, view.replica(name).call(Read(*self.record_id, False)))
        while poll.pending:
            await poll.wait(OWNER_TIMEOUT_S)
            if poll.pending and not may_be_up(view, name):
                raise PeerUnreachable(name, "holds hints for an owner, and is down")
        if poll.errors:
            raise poll.errors[name]
        return poll.responses[name].record

    async def decide(
        self, proposal: Proposal, transfer: ChunkFanOut | None = None
    ) -> dict[str, Context]:
        """Run the accept and commit phases. Return the causal context of each acknowledging node.

        An owner is asked only after the chunks that `transfer` is still sending to it.
        """
        view = self._replication.view
        op = Accept(proposal)

        def accept(name: str) -> Deferred[PeerReply]:
            owner = view.replica(name)
            if not has_chunks:
                return owner.call(op)
            return Deferred.fromCoroutine(accept_with_chunks(owner))

        async def accept_with_chunks(owner: Replica) -> PeerReply:
            if transfer is not None:
                await transfer.when_delivered(owner.name)
            return await store_sending_chunks(view, owner, lambda: owner.call(op))

        has_chunks = bool(proposal.record.chunk_lists())
        await self._collect_votes(accept)
        acks = []
        for key, record in proposal.decision():
            fan_out = self._write_record(key, record, transfer if record.chunk_lists() else None)
            await fan_out.outcome
            acks.append(fan_out.acks)
        return acks[0]

    async def _collect_votes(self, send: Callable[[str], Deferred[PeerReply]]) -> None:
        """Get the votes of a majority of the owners that the round began with."""
        replication = self._replication
        if replication.view.layout != self._layout:
            raise RoundLost(0)
        votes = _BallotRequest(replication, send, self._owners, self.epoch, preferred=self._voters)
        await votes.run("write", self._deadline)
        if votes.outbid is not None:
            raise RoundLost(votes.outbid.ballot)
        self._voters = dict(votes.responses)

    def _write_record(
        self, key: bytes, record: Record, transfer: ChunkFanOut | None
    ) -> ReplicaFanOut:
        """Write a record to its current owners, requiring a majority."""
        record_id = (self.blank_proposal.bucket_id, key)
        quorum = self.quorum
        preference = self._preferences.preference_list(*record_id, quorum.copies, True)
        majority_size = max(needed for _, needed in preference.majorities.groups)
        if quorum.w < majority_size:  # The ring has grown since the request began.
            quorum = attrs.evolve(quorum, w=majority_size)
        fan_out = ReplicaFanOut(self._replication, record_id, quorum, preference, self.epoch)
        fan_out.transfer = transfer
        fan_out.start(record)
        return fan_out
