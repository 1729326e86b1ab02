"""Proposals: what the owners of a file vote on before a conditional write is stored.

The conditional writes of a file are decided one after another, each by Paxos (Lamport, "Paxos Made
Simple", 2001). A *ballot* numbers one attempt. The file's own record notes the ballot of the last
decision in its context. A proposal with a higher ballot is *open*: it may have been decided, so the
next attempt must complete it. All others are closed.

Plain writes take no part in this. A conditional version gets the place directly behind its base, so
a plain write at the same moment is simply the later one (Burke, Cheng and Lloyd, "Gryff", 2020).
docs/internals/features/conditional-writes.md explains the whole protocol.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from dynamo.features.versioning.rules.file_versions import FileVersion, Versioning, id_behind
from dynamo.features.versioning.rules.history import with_history
from dynamo.kernel.model.conditions import Refusal
from dynamo.kernel.model.formats.proposals import ACTOR, Proposal, decided_ballot
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.record import DECIDED, REFUSAL_BYTES, Position, Record, Version

BALLOT_STEP = 2
"""All ballots are even. That leaves a place between a version and its conditional successor for the
delete marker of a lifecycle rule."""

FIRST: Position = (0, "", 0)
"""The place that a file follows if nothing is known of it. It lies before all plain writes, because
any of them may be under way."""

_MARKS: dict[Refusal, bytes] = {"differs": b"d", "missing": b"m"}


def open_proposal(known: Record, accepted: Iterable[Proposal]) -> Proposal | None:
    """Return the proposal that may have been decided, or None.

    `known` is the merged record of a majority, and `accepted` are the proposals that it holds.
    """
    last = max(accepted, key=lambda proposal: proposal.ballot, default=None)
    return last if last is not None and last.ballot > decided_ballot(known) else None


def has_place(known: Record) -> bool:
    """Return False if the record is a tombstone from a time when its bucket kept siblings.

    Nobody knows the stamps of the versions that it has deleted, so no place is certainly later.
    """
    return bool(known.versions) or known.context.keys() <= {DECIDED}


def place_behind(known: Record, newest: FileVersion | None, ballot: int = 0) -> Position:
    """Return the place directly behind the version in a file's own record, even if that is deleted.

    In a bucket with versioning, it is also behind the `newest` version of all. Without a `ballot`,
    the place lies before that of any conditional write that is still to come.
    """
    places = [version.place for version in known.versions]
    if newest is not None:
        # The version `null` may have been written after the record was read.
        places.append(newest.version.place if newest.id == NULL else (newest.stamp, "", 0))
    stamp, etag, last = max(places, default=FIRST)
    return stamp, etag, ballot or last + 1


def propose_version(
    blank: Proposal,
    draft: Version,
    stamp: int,
    known: Record,
    versioning: Versioning = "",
    newest: FileVersion | None = None,
) -> Proposal:
    """Return `blank` with a new version, which follows the current one directly.

    `known` is the file's own record. `newest` is its newest version if the bucket has versioning.
    """
    ballot = blank.ballot
    if versioning:
        draft = with_history(draft, newest)
    if versioning == "Enabled":
        made = Record({ACTOR: ballot}, (draft.named(ACTOR, ballot, stamp),))
        return msgspec.structs.replace(blank, record=made, version_id=id_behind(newest, ballot))
    draft = msgspec.structs.replace(draft, follows=place_behind(known, newest, ballot))
    made = Record({ACTOR: ballot}, (draft.named(ACTOR, ballot, stamp),))
    record = known.merge(made, latest=True)
    return msgspec.structs.replace(blank, record=record, version_id=NULL if versioning else "")


def propose_refusal(blank: Proposal, write: bytes, refusal: Refusal, stamp: int) -> Proposal:
    """Return `blank` with the note that a request is refused, so that no try of it is stored."""
    refused = Record({}, (), {refusal_id(write, refusal): stamp})
    return msgspec.structs.replace(blank, record=refused)


def refusal_id(write: bytes, refusal: Refusal) -> bytes:
    """Return the id under which `Record.replaced` remembers that a request was refused."""
    return _MARKS[refusal] + write[: REFUSAL_BYTES - 1]


def earlier_refusal(record: Record, write: bytes) -> Refusal | None:
    """Return why another try of a request was refused, or None if the record knows of none."""
    return next((each for each in _MARKS if refusal_id(write, each) in record.replaced), None)
