"""The stored format of a conditional write that is accepted but not yet decided (Paxos).

The protocol is in `dynamo.features.conditional_writes.rules.proposals`.
"""

import msgspec

from dynamo.kernel.model.formats.versions import NULL, record_key
from dynamo.kernel.model.record import DECIDED, EMPTY, Record

ACTOR = "if/version"
"""The actor of all conditional versions. Their counter is the ballot under which they were first
proposed. No node can have this name, and no two proposals for a file have the same ballot."""


class Proposal(msgspec.Struct, frozen=True, array_like=True):
    """A Paxos proposal for one file. Without a version, it is a no-op that overrides earlier
    ones."""

    bucket_id: bytes
    key: bytes

    ballot: int
    record: Record = EMPTY
    """The record to store, with content."""

    version_id: str = ""
    """The id of the new version in a bucket with versioning."""

    @property
    def record_key(self) -> bytes:
        """Return the key under which `record` is stored."""
        return record_key(self.key.decode(), self.version_id or NULL).encode()

    def decision(self) -> list[tuple[bytes, Record]]:
        """Return the (key, record) writes that commit this proposal.

        Each must reach a majority before the next is sent. The last one marks the ballot as
        decided.
        """
        decision_record = Record({DECIDED: self.ballot})
        if self.record_key == self.key:
            return [(self.key, self.record.merge(decision_record, latest=True))]
        write_stamps = {version.write: version.stamp for version in self.record.versions}
        return [
            (self.record_key, self.record),
            (self.key, Record(decision_record.context, (), write_stamps)),
        ]


def decided_ballot(record: Record) -> int:
    """Return the highest decided Paxos ballot in a file's record, or 0."""
    return max(record.context.get(DECIDED, 0), record.context.get(ACTOR, 0))
