"""Builds the Paxos proposals for conditional writes.

A file's conditional writes are decided in sequence (Lamport, "Paxos Made Simple", 2001). Its record
stores the last decided ballot in its context. A proposal with a higher ballot is *open*: it may
have been chosen, so the next round must complete it.

Plain writes bypass Paxos. A conditional version is ordered directly after the version it read, so a
concurrent plain write comes later (Burke, Cheng and Lloyd, "Gryff", 2020). See
docs/internals/features/conditional-writes.md.
"""

from collections.abc import Iterable

import msgspec

from dynamo.features.versioning.rules.file_versions import FileVersion, Versioning, version_id_after
from dynamo.features.versioning.rules.history import with_history
from dynamo.kernel.model.conditions import Refusal
from dynamo.kernel.model.formats.proposals import ACTOR, Proposal, decided_ballot
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.record import DECIDED, REFUSAL_BYTES, Position, Record, Version

BALLOT_STEP = 2
"""Ballots are even, which leaves odd positions in the version order to lifecycle delete markers."""

_REFUSAL_PREFIXES: dict[Refusal, bytes] = {"differs": b"d", "missing": b"m"}


def open_proposal(record: Record, accepted: Iterable[Proposal]) -> Proposal | None:
    """Return the proposal that may have been decided, or None.

    `record` is the merged record of a majority, and `accepted` are the proposals that it holds.
    """
    latest_proposal = max(accepted, key=lambda proposal: proposal.ballot, default=None)
    return (
        latest_proposal
        if latest_proposal is not None and latest_proposal.ballot > decided_ballot(record)
        else None
    )


def can_order_after(record: Record) -> bool:
    """Return True if a conditional write can be ordered after this record.

    That is impossible for a tombstone written while the bucket kept siblings: it has no timestamp.
    """
    return bool(record.versions) or record.context.keys() <= {DECIDED}


def position_after(
    record: Record, newest: FileVersion | None, ballot: int = 0, min_stamp: int = 0
) -> Position:
    """Return the position in the version order directly after the file's latest version.

    Tombstones count too. Without a `ballot`, the position precedes all future conditional writes.
    It is never before `min_stamp`.
    """
    places = [(min_stamp, "", 0), *(version.place for version in record.versions)]
    if newest is not None:
        # The version `null` may have been written after the record was read.
        places.append(newest.version.place if newest.id == NULL else (newest.stamp, "", 0))
    stamp, etag, last_ballot = max(places)
    return stamp, etag, ballot or last_ballot + 1


def propose_version(
    blank_proposal: Proposal,
    draft: Version,
    stamp: int,
    main_record: Record,
    versioning: Versioning = "",
    newest: FileVersion | None = None,
    min_stamp: int = 0,
) -> Proposal:
    """Build a proposal for a version ordered directly after the current one, or after `min_stamp`.

    `newest` is the file's latest version in a versioned bucket.
    """
    ballot = blank_proposal.ballot
    if versioning:
        draft = with_history(draft, newest)
    if versioning == "Enabled":
        new_record = Record({ACTOR: ballot}, (draft.with_dot(ACTOR, ballot, stamp),))
        return msgspec.structs.replace(
            blank_proposal,
            record=new_record,
            version_id=version_id_after(newest, ballot, min_stamp),
        )
    draft = msgspec.structs.replace(
        draft, follows=position_after(main_record, newest, ballot, min_stamp)
    )
    new_record = Record({ACTOR: ballot}, (draft.with_dot(ACTOR, ballot, stamp),))
    record = main_record.merge(new_record, latest=True)
    return msgspec.structs.replace(
        blank_proposal, record=record, version_id=NULL if versioning else ""
    )


def propose_refusal(
    blank_proposal: Proposal, write_id: bytes, refusal: Refusal, stamp: int
) -> Proposal:
    """Build a proposal that rejects a request, so that none of its attempts can commit."""
    refusal_record = Record({}, (), {refusal_id(write_id, refusal): stamp})
    return msgspec.structs.replace(blank_proposal, record=refusal_record)


def refusal_id(write_id: bytes, refusal: Refusal) -> bytes:
    """Return the id under which `Record.replaced` records a rejected request."""
    return _REFUSAL_PREFIXES[refusal] + write_id[: REFUSAL_BYTES - 1]


def earlier_refusal(record: Record, write_id: bytes) -> Refusal | None:
    """Return why an earlier attempt of a request was rejected, or None."""
    for refusal in _REFUSAL_PREFIXES:
        if refusal_id(write_id, refusal) in record.replaced:
            return refusal
    return None
