"""Writes in a bucket that others had deleted, without the writing node knowing it.

While nodes are cut off from most members, they do not hear what becomes of a bucket. They go on to
store files in the generation that they know, and acknowledge them. Such a file must not be deleted
with its generation. If it was written after the deletion, it belongs to the present generation.
Each node that has the version copies it there before it frees the old generation
(`dynamo.kernel.repair.isolated_files`). If nobody has made the bucket again, that node does.

Only a time stamp says whether the write or the deletion came first, and clocks differ. So a second
sign is needed that the writing node did not reach everybody. Either an owner missed the version,
and a hint says so. Or most members were away when it was written, and the version has a note that
says so (`mark`). A bucket is made again only for versions with this note. A hint alone may also
come from a write that failed because the bucket was being deleted.

All nodes make the same copy with the same dot. So it does no harm if several of them do it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import msgspec

from dynamo.kernel.model.bucket import GENERATIONS_MAX, Bucket
from dynamo.kernel.model.documents import join_documents, make_documents, text_of
from dynamo.kernel.model.formats.upload_names import upload_of
from dynamo.kernel.model.formats.versions import has_versions, is_delete_marker
from dynamo.kernel.model.hybrid_clock import DRIFT_MS_MAX, wall_ms_of
from dynamo.kernel.model.record import EMPTY, RETRY_KEY_BYTES, Record, Version, join_contexts

NOTE = "isolated"
"""Name of the note on these versions."""

CLOCKS_MS = 2000
"""Milliseconds by which the clocks of two members may differ
(`dynamo.kernel.membership.cluster_clock`). If two stamps are closer, nobody knows which of them is
the later one."""


def mark(draft: Version) -> Version:
    """Return the draft of a write that is made while the node reaches too few members."""
    notes = join_documents(draft.notes, make_documents({NOTE: "true"}))
    return msgspec.structs.replace(draft, notes=notes)


def make_write_id(node: str, stamp: int) -> bytes:
    """Return an id for a delete that a node makes at `stamp`, and whose time must be known."""
    return hashlib.blake2b(f"{node} {stamp}".encode(), digest_size=RETRY_KEY_BYTES).digest()


def is_marked(record: Record) -> bool:
    """Return True if a version of `record` was written while its node reached too few members."""
    return any(text_of(version.notes, NOTE) for version in record.versions)


def needs_bucket(key: bytes, record: Record, gone: Bucket, *, now_ms: int) -> bool:
    """Return True if a deleted bucket has to be made again, because of a file that is later.

    `record` is stored under `key` in a deleted generation of the bucket. `gone` is the present
    state of the bucket, and `now_ms` the present time in milliseconds since the epoch.
    """
    return (
        gone.deleted
        and gone.generation < GENERATIONS_MAX
        and _is_file(key)
        and any(not is_delete_marker(v) for v in _later(record, gone, now_ms, missed=False))
    )


def move(
    old_id: bytes, key: bytes, record: Record, present: Bucket, *, now_ms: int, missed: bool
) -> tuple[bytes, Record]:
    """Return the part of a record that belongs to the present generation of its bucket.

    The record has the key `key` in the deleted generation with the bucket id `old_id`. `missed` is
    True if an owner missed it. `now_ms` is the present time in milliseconds since the epoch.
    Versions with a much later stamp were written by a wrong clock, and are left out. The result is
    the key and the record for the present generation. The record is empty if nothing belongs there.
    """
    if not present.is_there or not _is_file(key):
        return key, EMPTY
    moving = _later(record, present, now_ms, missed=missed)
    if b"\0" in key and not has_versions(present.properties):
        return key.partition(b"\0")[0], _join_history(old_id, moving)
    staying = {v.actor for v in record.versions if v not in moving and not v.deleted}
    context = {version.actor: version.counter for version in moving}
    if missed and (moving or record.is_tombstone()):
        # Another node may have missed what replaced its version, and bring that one.
        known = {actor: n for actor, n in record.context.items() if actor not in staying}
        context = join_contexts(known, context)
    renamed = {_rename(actor, old_id): counter for actor, counter in context.items()}
    copies = [_copy(v, _rename(v.actor, old_id), v.counter) for v in moving]
    copies.sort(key=lambda version: (version.actor, version.counter))
    moved = Record(dict(sorted(renamed.items())), tuple(copies))
    return key, moved.newest() if present.properties.conflicts == "latest" else moved


def _is_file(key: bytes) -> bool:
    """Return False if a key belongs to an unfinished upload, or to the bucket itself."""
    return not key.startswith(b"\0") and upload_of(key.decode("utf-8", "replace")) is None


def _later(record: Record, bucket: Bucket, now_ms: int, *, missed: bool) -> list[Version]:
    """Return the versions that are later than the last deletion of their bucket.

    A delete must be so much later that no clock can be the reason. Otherwise one from before could
    hide a new file.
    """
    return [
        version
        for version in record.versions
        if bucket.emptied_ms + CLOCKS_MS * version.deleted
        < wall_ms_of(version.stamp)
        <= now_ms + DRIFT_MS_MAX
        and (missed or text_of(version.notes, NOTE))
    ]


def _join_history(old_id: bytes, versions: Iterable[Version]) -> Record:
    """Return the record of a file that had a record for each version.

    Without versioning it has only one record, with the newest version. So all of them get one actor
    and count by their stamps.
    """
    actor, record = f"~{old_id.hex()}", EMPTY
    for version in versions:
        kept = () if is_delete_marker(version) else (_copy(version, actor, version.stamp),)
        record = record.merge(Record({actor: version.stamp}, kept))
    return record


def _copy(version: Version, actor: str, counter: int) -> Version:
    notes = tuple(note for note in version.notes if note.name != NOTE)
    # Fragments belong to the old generation, so the new one gets full copies.
    return msgspec.structs.replace(version, actor=actor, counter=counter, notes=notes, coded=False)


def _rename(actor: str, old_id: bytes) -> str:
    """Return the name of an actor that no node uses for its own writes.

    The same dot may name another write in the present generation.
    """
    node, mark, rest = actor.partition("~")
    return f"{node}~{old_id.hex()}{mark}{rest}"
