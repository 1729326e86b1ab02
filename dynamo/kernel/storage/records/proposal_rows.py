"""The Paxos proposals of conditional writes that this node has accepted, in table `proposals`.

A file has at most one, until it is decided. Proposals reference chunks, so the kernel must know
their format even without the feature.
"""

from collections.abc import Iterator
from hashlib import blake2b
from itertools import islice

from dynamo.errors import Corrupt
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.chunk_references import update_references
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.row_codec import PROPOSAL

PROPOSALS = "proposals"

DELETE_BATCH_ROWS = 256


def row_key(bucket_id: bytes, key: bytes) -> bytes:
    """Return the row key for a file. `key` may also be that of one of its versions."""
    return blake2b(bucket_id + key.partition(b"\0")[0], digest_size=16).digest()


def has_proposal(view: View, bucket_id: bytes, key: bytes) -> bool:
    """Return True if there is a proposal for a file, even a corrupt one."""
    return view.get(PROPOSALS, row_key(bucket_id, key)) is not None


def read_proposal(view: View, bucket_id: bytes, key: bytes) -> Proposal | None:
    """Return the proposal for a file, or None. Raises `Corrupt`."""
    return PROPOSAL.read(view, row_key(bucket_id, key))


def walk_proposals(view: View, after: bytes = b"") -> Iterator[tuple[bytes, Proposal | None]]:
    """Yield the rows after `after` with their proposals, or with None if they are corrupt."""
    for row, data in view.scan(PROPOSALS, after + b"\0" if after else b""):
        yield row, PROPOSAL.decode_intact(row, data)


def put_proposal(
    txn: Transaction, effects: CommitEffects, old: Proposal | None, new: Proposal
) -> None:
    row = row_key(new.bucket_id, new.key)
    txn.put(PROPOSALS, row, PROPOSAL.encode(row, new))
    update_references(txn, effects, EMPTY if old is None else old.record, new.record)


def close_proposal(
    txn: Transaction, effects: CommitEffects, bucket_id: bytes, key: bytes, decided_ballot: int
) -> None:
    """Delete a file's proposal unless its ballot is above `decided_ballot`."""
    try:
        proposal = read_proposal(txn, bucket_id, key)
    except Corrupt:
        return  # `dynamo.features.conditional_writes.stale_proposals` finds the row.
    if proposal is not None and proposal.ballot <= decided_ballot:
        txn.delete(PROPOSALS, row_key(bucket_id, key))
        update_references(txn, effects, proposal.record, EMPTY)


def delete_if_older(
    txn: Transaction, effects: CommitEffects, bucket_id: bytes, key: bytes, purge_stamp: int
) -> None:
    """Delete a file's proposal if it precedes a purge, which has found all proposals decided."""
    row = row_key(bucket_id, key)
    proposal = PROPOSAL.decode_intact(row, txn.get(PROPOSALS, row))
    if proposal is not None and proposal.record.newest_stamp() <= purge_stamp:
        close_proposal(txn, effects, bucket_id, key, proposal.ballot)


def delete_batch(txn: Transaction, effects: CommitEffects) -> bool:
    """Delete up to `DELETE_BATCH_ROWS` proposals. Return False if there were none."""
    rows = list(islice(walk_proposals(txn), DELETE_BATCH_ROWS))
    for row, proposal in rows:
        txn.delete(PROPOSALS, row)
        if proposal is None:
            actor_epochs.handle_lost_record(txn)
        else:
            update_references(txn, effects, proposal.record, EMPTY)
    return bool(rows)


def delete_corrupt(txn: Transaction) -> None:
    """Delete all corrupt proposals. Their chunks remain until a recount."""
    for row in [row for row, proposal in walk_proposals(txn) if proposal is None]:
        txn.delete(PROPOSALS, row)
        actor_epochs.handle_lost_record(txn)
