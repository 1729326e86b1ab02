"""The oracle's decoded shadow copy of a drive, and helpers for comparing records."""

import attrs

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.model.record import EMPTY, Context, Record
from sim.world.history import FileId


@attrs.define(eq=False)
class DriveShadowCopy:
    """A decoded shadow copy of one drive's committed data."""

    records: dict[bytes, Record] = attrs.field(factory=dict)
    """The records that the node holds as an owner, by row."""

    fallback_records: dict[bytes, Record] = attrs.field(factory=dict)
    """The records that the node holds as a fallback, by row."""

    hints: dict[bytes, bool] = attrs.field(factory=dict)
    """Maps each hint row to whether it was ever written while its target was considered down."""

    buckets: dict[str, Bucket] = attrs.field(factory=dict)
    """The state of each bucket, by name."""

    unreferenced_at: dict[bytes, float] = attrs.field(factory=dict)
    """For each chunk digest, when a record referencing it was last removed or replaced."""

    pinned_chunks: set[bytes] = attrs.field(factory=set)
    """Chunks referenced by rows that became corrupt. The node may keep these even if unused."""

    corrupt_records: dict[bytes, Record] = attrs.field(factory=dict)
    """The original records of owned rows that are corrupt and not yet repaired."""

    fragments: dict[bytes, Fragment] = attrs.field(factory=dict)
    """Erasure coding fragments, by row."""

    is_outdated: bool = False
    """True while the node knows that its drive is outdated, and reviews its records."""

    def rows(self) -> dict[bytes, None]:
        """Return the rows of the owned and the fallback records."""
        return dict.fromkeys((*self.records, *self.fallback_records))

    def referenced_chunks(self) -> set[bytes]:
        """Return the digests of all chunks referenced by records and fragments."""
        fragment_records = [fragment.as_record() for fragment in self.fragments.values()]
        records = (*self.records.values(), *self.fallback_records.values(), *fragment_records)
        return {digest for record in records for digest in record.chunk_digests()}

    def track_hint(self, row: bytes, exists: bool, is_target_down: bool) -> None:
        """Record that a commit wrote a hint, or removed it if `exists` is False."""
        if exists:
            self.hints[row] = is_target_down or self.hints.get(row, False)
        else:
            self.hints.pop(row, None)

    def intact_record(self, row: bytes) -> Record:
        """Return the record in an owned row. For a corrupt row, return its last intact value."""
        return self.corrupt_records.get(row, self.records.get(row, EMPTY))

    def covers_dot(self, row: bytes, actor: str, counter: int) -> bool:
        """Return True if the drive's causal context covers a version, even a superseded one."""
        records = (self.records.get(row), self.fallback_records.get(row))
        return any(knows_dot(record, actor, counter) for record in records)

    def merged_record(self, row: bytes) -> Record:
        """Return the merge of the owned and the fallback record.

        Use only the resulting context: the merge ignores the bucket's conflict resolution mode.
        """
        owned_record = self.records.get(row)
        fallback_record = self.fallback_records.get(row)
        if owned_record is None:
            return fallback_record or EMPTY
        return owned_record if fallback_record is None else owned_record.merge(fallback_record)


@attrs.frozen
class RowLocation:
    """The key and the bucket that a row belongs to."""

    file: FileId
    bucket: Bucket


def covers(context: Context, other_context: Context) -> bool:
    """Return True if the vector clock `context` dominates or equals `other_context`."""
    return all(counter <= context.get(actor, 0) for actor, counter in other_context.items())


def describe_record(record: Record) -> str:
    """Format a record's dots as `[n1.2 n3.1x] with context {n1:2,n3:1}`, where x is a tombstone."""
    dots = " ".join(version.id + ("x" if version.deleted else "") for version in record.versions)
    context = ",".join(f"{actor}:{counter}" for actor, counter in record.context.items())
    return f"[{dots}] with context {{{context}}}"


def dots_of(record: Record) -> list[tuple[str, int]]:
    return [(version.actor, version.counter) for version in record.versions]


def knows_dot(record: Record | None, actor: str, counter: int) -> bool:
    return record is not None and counter <= record.context.get(actor, 0)
