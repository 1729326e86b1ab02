"""The Paxos messages for conditional writes, handled by `acceptor`."""

from dynamo.kernel.model.chunk_spans import allow_for_counting_s
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.record import Record
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.wire.message import VOTES, WRITES, PeerReply, PeerRequest, RequestLane

PROMISES = RequestLane(2)


class Promised(PeerReply, frozen=True, tag=60):
    """The reply to `Prepare`."""

    record: Record
    """The file's main record, without content."""

    proposal: Proposal | None = None
    """The last proposal that the owner has accepted, if it still has it."""

    awaiting: tuple[str, ...] = ()
    """Members that hold hints for this owner. Their records must be merged with `record`."""

    def payload_bytes(self) -> int:
        return 0 if self.proposal is None else estimate_record_size(self.proposal.record)


class Outbid(PeerReply, frozen=True, tag=63):
    """Rejects a `Prepare` or `Accept`, because the owner has already promised `ballot`."""

    ballot: int


class Prepare(PeerRequest[Promised | Outbid], frozen=True, tag=60):
    """Ask an owner to promise that it accepts no proposal for a file with a lower ballot."""

    lane = PROMISES
    is_foreground = needs_same_ring = True

    bucket_id: bytes
    key: bytes
    ballot: int


class Accepted(PeerReply, frozen=True, tag=61):
    """The reply to `Accept`, sent when the proposal is on disk."""


class Accept(PeerRequest[Accepted | Outbid], frozen=True, tag=61):
    """Ask an owner to store a proposal in place of the last one for the file."""

    lane = WRITES
    is_foreground = needs_same_ring = is_fenced = True

    proposal: Proposal

    def payload_bytes(self) -> int:
        return len(self.proposal.key) + estimate_record_size(self.proposal.record)

    def extra_timeout_s(self) -> float:
        return allow_for_counting_s(self.proposal.record.versions)


class ProposalsReply(PeerReply, frozen=True, tag=62):
    """The reply to `TakeOver`."""

    highest: int
    """The highest ballot that the member has promised for any file."""

    proposals: tuple[Proposal, ...] = ()
    last: bytes = b""
    """The pagination cursor for further proposals, or b"" on the last page."""


class TakeOver(PeerRequest[ProposalsReply], frozen=True, tag=62):
    """Ask a member to promise a ballot for all files, and to send its proposals."""

    lane = VOTES

    ballot: int
    """The ballot to promise, or 0 to only query the member's highest promised ballot."""

    after: bytes = b""
    """`ProposalsReply.last` from the previous page."""


MESSAGES = (Prepare, Accept, TakeOver, Promised, Accepted, Outbid, ProposalsReply)
