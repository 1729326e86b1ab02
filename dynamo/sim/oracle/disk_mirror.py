"""Mirrors of the simulated drives, and functions that compare and describe records."""

from __future__ import annotations

import attrs

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.model.record import EMPTY, Context, Record
from dynamo.sim.world.history import FileId


@attrs.define(eq=False)
class Mirror:
    """The decoded content of one drive, as its commits have left it."""

    records: dict[bytes, Record] = attrs.field(factory=dict)
    """The records that the node holds as an owner, by row."""

    held: dict[bytes, Record] = attrs.field(factory=dict)
    """The copies that it keeps for other nodes as a fallback, by row."""

    hints: dict[bytes, bool] = attrs.field(factory=dict)
    """The hints, by row. True if the node believed that the target was down when it wrote the hint,
    at least once."""

    buckets: dict[str, Bucket] = attrs.field(factory=dict)
    """The state of each bucket, by name."""

    unnamed: dict[bytes, float] = attrs.field(factory=dict)
    """The digests of chunks that former records named, with the time of the last commit that
    removed or replaced such a record."""

    pinned: set[bytes] = attrs.field(factory=set)
    """The digests of chunks that were named by rows which became corrupt. The node may keep them,
    because it cannot know that they are unused."""

    rotten: dict[bytes, Record] = attrs.field(factory=dict)
    """The corrupt rows of owned keys that are not repaired yet, with the records that were in
    them."""

    fragments: dict[bytes, Fragment] = attrs.field(factory=dict)
    """The fragments of coded files, by row."""

    def named(self) -> set[bytes]:
        """Return the digests of all chunks that records and fragments name."""
        parts = [fragment.as_record() for fragment in self.fragments.values()]
        kept = (*self.records.values(), *self.held.values(), *parts)
        return {digest for record in kept for digest in record.chunk_digests()}

    def note_hint(self, row: bytes, there: bool, away: bool) -> None:
        """Record that a commit wrote a hint, or removed it if `there` is False.

        `away` is True if the node believes that the hint's target is down.
        """
        if there:
            self.hints[row] = away or self.hints.get(row, False)
        else:
            self.hints.pop(row, None)

    def seems(self, row: bytes) -> Record:
        """Return the record that the drive holds as an owner. If the row is corrupt, return what
        was in it."""
        return self.rotten.get(row, self.records.get(row, EMPTY))

    def holds(self, row: bytes, actor: str, counter: int) -> bool:
        """Return True if the drive knows a version, be it replaced or not."""
        kept = (self.records.get(row), self.held.get(row))
        return any(knows(record, actor, counter) for record in kept)

    def known(self, row: bytes) -> Record:
        """Return the owned record, merged with the copy that is kept for others.

        The merge ignores the bucket's rule for conflicts. So use the context of the result, and not
        its versions.
        """
        owned, held = self.records.get(row), self.held.get(row)
        if owned is None:
            return held or EMPTY
        return owned if held is None else owned.merge(held)


@attrs.frozen
class Located:
    """The key and the bucket that a row belongs to."""

    file: FileId
    bucket: Bucket


def covers(context: Context, other: Context) -> bool:
    """Return True if `context` knows everything that `other` knows."""
    return all(counter <= context.get(actor, 0) for actor, counter in other.items())


def describe(record: Record) -> str:
    """Return a record as text, for example `[n1.2 n3.1x] with context {n1:2,n3:1}`.

    The brackets contain the dots of its versions. An x marks a delete.
    """
    dots = " ".join(version.id + ("x" if version.deleted else "") for version in record.versions)
    context = ",".join(f"{actor}:{counter}" for actor, counter in record.context.items())
    return f"[{dots}] with context {{{context}}}"


def dots_of(record: Record) -> list[tuple[str, int]]:
    return [(version.actor, version.counter) for version in record.versions]


def knows(record: Record | None, actor: str, counter: int) -> bool:
    return record is not None and counter <= record.context.get(actor, 0)
