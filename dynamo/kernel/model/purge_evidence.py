"""What a purge leaves of a tombstone, and which versions of an outdated record that proves deleted.

The argument is in docs/internals/decisions/0023-only-evidence-of-a-delete-removes-a-version.md.
"""

import zlib
from collections.abc import Sequence

import msgspec

from dynamo.errors import Corrupt
from dynamo.kernel.model.formats.merge_attributes import LOCKS, REMOVED, SETTLED
from dynamo.kernel.model.record import EMPTY, REFUSAL_BYTES, Record, Version

JournalEntry = tuple[bytes, bytes, Record]
"""A bucket id, a key, and the result of `make_evidence` for its record."""

ENTRIES_BYTES_MAX = 64 * 1024 * 1024
"""The limit on a round's entries after decompression."""

_MERGE_ATTRIBUTES = (*LOCKS, REMOVED, SETTLED)
_entries_decoder = msgspec.msgpack.Decoder(list[JournalEntry])


class JournalRound(msgspec.Struct, frozen=True, array_like=True):
    """The tombstones of one purge round, and the records whose contexts it prunes."""

    generation: int
    round_id: int

    stamp: int
    """A timestamp that no version had exceeded on any member when the round began."""

    entries: bytes
    """The result of `pack_entries`."""

    is_inherited: bool = False
    """True if it has come through a directory that took no part in it."""


class JournalCoverage(msgspec.Struct, frozen=True, array_like=True):
    """The generations of which a journal has every round."""

    after: int = 0
    through: int = -1

    gap_stamp: int | None = None
    """A timestamp that no round up to generation `after` has exceeded, or None if unknown."""


def pack_entries(entries: Sequence[JournalEntry]) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(entries))


def unpack_entries(data: bytes) -> list[JournalEntry]:
    """Reverse `pack_entries`. Raises `Corrupt`."""
    try:
        return _entries_decoder.decode(zlib.decompressobj().decompress(data, ENTRIES_BYTES_MAX))
    except (zlib.error, msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Corrupt(f"A round of the purge journal does not decode: {error}.") from error


def make_evidence(record: Record) -> Record:
    """Reduce a record to what decides a merge: its context, its order and deduplication tags."""
    versions = [
        Version(
            version.actor,
            version.counter,
            version.stamp,
            write=b"",
            size=0,
            etag=version.etag,
            deleted=version.deleted,
            notes=tuple(note for note in version.notes if note.name.startswith(_MERGE_ATTRIBUTES)),
            follows=version.follows,
        )
        for version in record.versions
    ]
    tags = {tag: stamp for tag, stamp in record.replaced.items() if len(tag) == REFUSAL_BYTES}
    return Record(record.context, tuple(versions), tags)


def apply_evidence(
    record: Record, evidence: Record, stamp: int, *, latest: bool, was_absent: bool
) -> Record:
    """Return `record` without what a round at `stamp` has purged, or `EMPTY` if nothing is left.

    `was_absent` means that the round ran without this directory, rather than with a later state of
    it. Only then can the directory have a deleted version that the tombstone never saw, such as the
    first attempt of a retried write.
    """

    def is_purged(version: Version) -> bool:
        if version.stamp > stamp:
            return False
        if version.deleted:  # It would outrank a conditional write that followed the purge.
            return evidence.is_tombstone()
        if not was_absent and version.counter > evidence.context.get(version.actor, 0):
            return False
        merged = Record(record.context, (version,)).merge(evidence, latest=latest)
        return all(
            survivor.id != version.id for survivor in merged.versions if not survivor.deleted
        )

    versions = tuple(version for version in record.versions if not is_purged(version))
    has_other_deletes = not latest and any(
        counter > evidence.context.get(actor, 0) for actor, counter in record.context.items()
    )
    # A record without versions may have deleted those that a pruned record still has.
    is_tombstone_needed = has_other_deletes or not (record.versions or evidence.is_tombstone())
    if versions or is_tombstone_needed:
        return Record(record.context, versions, record.replaced)
    return EMPTY
