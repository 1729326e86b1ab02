"""Decides whether a set-aside version may return, and where it is ordered."""

from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from dynamo.features.conditional_writes.rules.proposals import can_order_after, position_after
from dynamo.features.versioning.rules.import_order import rank_version
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.documents import join_documents
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.record import WRITE_BYTES, Record, Version


def derive_write_id(version: Version) -> bytes:
    """Return the id of all writes that restore a version, so that repeated ones count once."""
    fields = (version.stamp, version.etag, version.content_type, sorted(version.meta.items()))
    return blake2b(msgspec.msgpack.encode(fields), digest_size=WRITE_BYTES).digest()


def is_restored(version: Version) -> bool:
    return version.write == derive_write_id(version)


def find_same_version(version: Version, record: Record) -> Version | None:
    """Return the live version in `record` that stems from the same write by a client."""
    write_id = derive_write_id(version)
    return next((live for live in record.siblings() if derive_write_id(live) == write_id), None)


def is_superseded(version: Version, record: Record, *, latest: bool) -> bool:
    """Return True if `record` has a later write or delete instead of this version.

    A tombstone without a timestamp counts as later. Restored siblings do not exclude each other.
    """
    if find_same_version(version, record):
        return False
    return not can_order_after(record) or any(
        other.stamp >= version.stamp and (latest or not is_restored(other))
        for other in record.versions
    )


def would_hide(version_id: str, version: Version, current_id: str, current: Version) -> bool:
    """Return True if an object version is ordered after the current one, although it is older.

    A conditional write is ordered by the version that it has read, and not by its own time.
    """
    if current.stamp <= version.stamp or is_restored(current):
        return False
    return rank_version(version_id, version) > rank_version(current_id, current)


def make_restoring_draft(
    version_id: str, version: Version, record: Record, new_write_id: bytes, *, latest: bool
) -> Version:
    """Return the draft that adds a version to `record`, with its timestamp but without its dot.

    Under last-write-wins it is ordered directly after `record`, so that every concurrent write
    wins, even a conditional one. If `record` has the version, the draft only adds later locks and
    tags, under `new_write_id`.
    """
    notes = tuple(note for note in version.notes if note.name != isolated_writes.NOTE)
    write_id = derive_write_id(version)
    position = version.follows
    if live := find_same_version(version, record):
        notes = join_documents(live.notes, notes) if latest else live.notes
        write_id = live.write if notes == live.notes else new_write_id
        position = live.follows
    elif latest and version_id == NULL:
        stamp, etag, ballot = position_after(record, None)
        # Ballots are even, and follow the clock. The timestamp orders concurrent restores.
        position = (stamp, etag, max(ballot, version.stamp | 1))
    return replace(
        version,
        actor="",
        counter=0,
        write=write_id,
        notes=notes,
        follows=position,
        twin=b"",
        coded=False,
    )
