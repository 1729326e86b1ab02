"""The Paxos acceptor for conditional writes to the files that this node owns.

Proposals are durable before they are acknowledged. Promises are kept in memory, under a durable
upper bound that runs ten seconds ahead. After a restart, that bound counts as promised for all
keys, so promises rarely wait for the disk and are never broken.

An owner that may have lost Paxos state or records does not vote (see `take_over`).
"""

import attrs

from dynamo.errors import Corrupt, NoSuchBucket, NotReady
from dynamo.features.conditional_writes.key_locks import KeyLocks
from dynamo.features.conditional_writes.messages import (
    Accept,
    Accepted,
    Outbid,
    Prepare,
    Promised,
    ProposalsReply,
    TakeOver,
)
from dynamo.features.conditional_writes.rules.ballots import BALLOT_MARGIN, PromiseTable
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.formats.proposals import Proposal, decided_ballot
from dynamo.kernel.model.record import EMPTY, RecordId
from dynamo.kernel.model.size_limits import RECORD_BYTES_MAX, estimate_record_size
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.facts import read_fact, write_fact
from dynamo.kernel.storage.records import proposal_rows
from dynamo.kernel.storage.records.chunk_references import require_chunks
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import load_owned
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.message import AnyRequest, PeerReply

BALLOTS = b"ballots"
"""The `meta` row that stores an upper bound on this node's promised ballots."""


@attrs.define(eq=False, repr=False)
class Acceptor:
    records: RecordStore
    view: ClusterView
    read_dependencies: ReadDependencies
    promises: PromiseTable = attrs.field(factory=PromiseTable)
    has_lost_promises: bool = False
    """True if the stored ballot bound is corrupt. Voting stops until `stale_proposals` recovers
    it."""

    _bound: int = 0
    _target_bound: int = 0
    """The highest ballot bound that is stored or being written."""

    _locks: KeyLocks = attrs.field(factory=KeyLocks)
    """Serializes requests per file, including their disk commits."""

    def __attrs_post_init__(self) -> None:
        try:
            stored_bound = read_fact(self.records.engine.view(), BALLOTS)
        except Corrupt:
            stored_bound = None
            self.has_lost_promises = True
        self._bound = int.from_bytes(stored_bound or b"")
        self.promises.promise_all(self._bound)

    def handlers(self) -> dict[type[AnyRequest], Handler]:
        return {
            Prepare: self._handle_prepare,
            Accept: lambda op: self._handle_accept(op.proposal),
            TakeOver: self._handle_take_over,
        }

    async def _handle_prepare(self, op: Prepare) -> PeerReply:
        record_id = (op.bucket_id, op.key)
        records = self.records
        async with self._locks.lock_for(record_id):
            await self._wait_until_ready(record_id, op.ballot)
            if op.ballot <= self.promises.ballot_for(record_id):
                return Outbid(self.promises.ballot_for(record_id))
            self.promises.promise(record_id, op.ballot)
            # One commit stores a decision and deletes its proposal. Read in this order, the reply
            # has at least one of them.
            proposal = proposal_rows.read_proposal(records.engine.view(), *record_id)
            return Promised(
                records.read(*record_id, with_body=False), proposal, self.view.hint_holders()
            )

    async def _handle_accept(self, proposal: Proposal) -> PeerReply:
        record_id = (proposal.bucket_id, proposal.key)
        in_flight = self.records.in_flight
        with in_flight.track():
            async with self._locks.lock_for(record_id):
                await self._wait_until_ready(record_id, proposal.ballot)
                self.records.buckets.require_not_deleted(proposal.bucket_id)
                if proposal.ballot < self.promises.ballot_for(record_id):
                    return Outbid(self.promises.ballot_for(record_id))
                self.promises.promise(record_id, proposal.ballot)
                higher_ballot = await self.store(proposal)
                return Outbid(higher_ballot) if higher_ballot else Accepted()

    async def _wait_until_ready(self, record_id: RecordId, ballot: int) -> None:
        """Wait until this node can vote on a ballot. Raise `NotReady` if it must not vote."""
        await self._raise_ballot_bound(ballot)
        await self.records.wait_until_loaded(*record_id)
        if not self.view.joined:
            raise NotReady(self.view.not_joined_reason())
        if self.has_lost_promises or self.read_dependencies.is_missing_data(*record_id):
            raise NotReady("This node must first copy data from the other owners of the file.")

    async def _raise_ballot_bound(self, ballot: int) -> None:
        """Raise the stored bound if a promise of `ballot` would exceed it."""
        if ballot <= self._bound:
            return

        def job(txn: Transaction, effects: CommitEffects) -> None:
            # Jobs run in order, and so the highest bound is the last one written.
            write_fact(txn, BALLOTS, bound.to_bytes(8))

        self._target_bound = bound = max(self._target_bound, ballot + BALLOT_MARGIN)
        await self.records.submit(job, frees_space=True)
        self._bound = max(self._bound, bound)

    async def store(self, proposal: Proposal) -> int:
        """Store a proposal and return 0, or return the ballot that supersedes it.

        Raises `MissingChunks`, `Corrupt`, `NoSuchBucket` and `StorageFull`.
        """
        records = self.records
        bucket_id = proposal.bucket_id
        key = proposal.key

        def job(txn: Transaction, effects: CommitEffects) -> int:
            if (name := records.buckets.purged.get(bucket_id)) is not None:
                raise NoSuchBucket(name)
            old_proposal = proposal_rows.read_proposal(txn, bucket_id, key)
            last_ballot = decided_ballot(load_owned(txn, bucket_id, key))
            if last_ballot >= proposal.ballot:
                return last_ballot
            if old_proposal is not None and old_proposal.ballot > proposal.ballot:
                return old_proposal.ballot
            old_record = EMPTY if old_proposal is None else old_proposal.record
            require_chunks(records.chunks, effects, old_record, proposal.record)
            proposal_rows.put_proposal(txn, effects, old_proposal, proposal)
            return 0

        records.watches.record_write(bucket_id, key)
        records.watches.record_write(bucket_id, proposal.record_key)
        return await records.submit_versions((bucket_id, key), proposal.record.versions, [], job)

    async def promise_all(self, ballot: int) -> None:
        """Promise a ballot for all files, and wait for in-flight votes to commit."""
        await self._raise_ballot_bound(ballot)
        self.promises.promise_all(ballot)
        await self._locks.wait_for_all()

    async def drop_corrupt_state(self) -> None:
        """Delete corrupt Paxos state. Call this only after data recovery has started."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            proposal_rows.delete_corrupt(txn)
            write_fact(txn, BALLOTS, bound.to_bytes(8))

        bound = max(self._target_bound, self._bound)
        await self.records.submit(job, frees_space=True)
        self.has_lost_promises = False

    async def _handle_take_over(self, op: TakeOver) -> PeerReply:
        if self.has_lost_promises:
            raise Corrupt(
                "This node has lost its Paxos promises, and is recovering them from other members."
            )
        if not op.ballot:
            return ProposalsReply(self.promises.highest)
        await self.promise_all(op.ballot)
        proposals: list[Proposal] = []
        size = 0
        last_row = b""
        for row, proposal in proposal_rows.walk_proposals(self.records.engine.view(), op.after):
            if proposal is None:
                raise Corrupt("A Paxos proposal on this node is corrupt and awaiting repair.")
            size += estimate_record_size(proposal.record)
            if proposals and size > RECORD_BYTES_MAX:
                return ProposalsReply(self.promises.highest, tuple(proposals), last_row)
            proposals.append(proposal)
            last_row = row
        return ProposalsReply(self.promises.highest, tuple(proposals))
