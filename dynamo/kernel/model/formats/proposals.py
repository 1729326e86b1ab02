"""A conditional write as the owners of its file store it until it is decided.

`dynamo.features.conditional_writes.rules.proposals` says how proposals are made and decided.
"""

from __future__ import annotations

import msgspec

from dynamo.kernel.model.formats.versions import NULL, record_key
from dynamo.kernel.model.record import DECIDED, EMPTY, Record

ACTOR = "if/version"
"""The actor of all conditional versions. Their counter is the ballot under which they were first
proposed. No node can have this name, and no two proposals for a file have the same ballot."""


class Proposal(msgspec.Struct, frozen=True, array_like=True):
    """A change of a file that may be decided. Without a version, it only closes earlier ones."""

    bucket_id: bytes
    key: bytes
    """The key of the file."""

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
        """Return the keys and records to store if the proposal is decided.

        Each must be with a majority before the next is sent. The last one closes the proposal.
        """
        closing = Record({DECIDED: self.ballot})
        if self.record_key == self.key:
            return [(self.key, self.record.merge(closing, latest=True))]
        stored = {version.write: version.stamp for version in self.record.versions}
        return [(self.record_key, self.record), (self.key, Record(closing.context, (), stored))]


def decided_ballot(record: Record) -> int:
    """Return the ballot of the last decision that the record of a file knows, or 0."""
    return max(record.context.get(DECIDED, 0), record.context.get(ACTOR, 0))
