"""Preserves writes that a minority partition accepted into a bucket deleted by the majority.

Such writes were acknowledged, so they must survive the cleanup of the deleted generation. Before
freeing it, each node copies versions newer than the deletion into the current generation, and
recreates the bucket if necessary (`dynamo.kernel.repair.isolated_files`). The copies have
deterministic dots, so duplicates merge.

A bucket that a client has created under the same name is another bucket, with other permissions.
Nothing moves into it, not even a delete: the versions are set aside (`select_stranded`). Timestamps
cannot tell such a bucket from a recreated one, so a recreation records the former ids as proof.

Timestamps alone are unreliable, so evidence of the partition is required too: a hint, or a flag
that the coordinator set because it could not reach a majority (`mark_isolated`). Only flagged
versions recreate a bucket, because a hint can also come from a write that failed during the
deletion.

The files of an interim cluster move in the same way (`dynamo.kernel.model.reconciliation`).
"""

import hashlib
from collections.abc import Iterable

import msgspec

from dynamo.kernel.model.bucket import GENERATIONS_MAX, Bucket
from dynamo.kernel.model.documents import join_documents, make_documents, text_of
from dynamo.kernel.model.formats.settings import RECREATED
from dynamo.kernel.model.formats.upload_names import parse_upload_key
from dynamo.kernel.model.formats.versions import has_versions, is_delete_marker
from dynamo.kernel.model.hybrid_clock import DRIFT_MS_MAX, wall_ms_of
from dynamo.kernel.model.reconciliation import import_cutoff_ms
from dynamo.kernel.model.record import EMPTY, IDEMPOTENT_ID_BYTES, Record, Version, join_contexts

NOTE = "isolated"
"""The attribute that flags a version written in a minority partition."""

CLOCK_SKEW_MS = 2000
"""Maximum clock skew between members (`dynamo.kernel.membership.cluster_clock`)."""

RECREATED_IDS_MAX = 8
"""How many of its ids a recreated bucket records. Writes under older ones are set aside."""


def mark_isolated(draft: Version) -> Version:
    """Flag a new version as written while the coordinator could not reach a majority."""
    notes = join_documents(draft.notes, make_documents({NOTE: "true"}))
    return msgspec.structs.replace(draft, notes=notes)


def make_delete_write_id(node: str, stamp: int) -> bytes:
    """Return a write id for a delete, which makes the record retain the delete's timestamp."""
    return hashlib.blake2b(f"{node} {stamp}".encode(), digest_size=IDEMPOTENT_ID_BYTES).digest()


def has_isolated_write(record: Record) -> bool:
    """Return True if any version of `record` was written in a minority partition."""
    return any(text_of(version.notes, NOTE) for version in record.versions)


def recreate(deleted: Bucket) -> Bucket:
    """Return the deleted bucket in a new generation, with the proof that it is the same bucket.

    It outranks a client's failed creation, which has the same id and could inherit the files.
    """
    state = deleted.restore()
    ids = [state.bucket_id.hex(), *_list_ids(deleted)][:RECREATED_IDS_MAX]
    properties = state.properties.with_documents(state.stamp, {RECREATED: " ".join(ids)})
    return state.change(state.stamp, properties)


def is_heir(bucket: Bucket, old_id: bytes) -> bool:
    """Return True if `bucket` is provably the one that had `old_id`, or imports its files."""
    return old_id.hex() in _list_ids(bucket) or import_cutoff_ms(bucket, old_id) is not None


def _list_ids(bucket: Bucket) -> list[str]:
    """Return a bucket's id and its former ones. An entry copied from another bucket is ignored."""
    own_ids = [bucket.bucket_id.hex()]
    ids = bucket.properties.document(RECREATED).split()
    return ids if ids[:1] == own_ids else own_ids


def needs_bucket(old_id: bytes, key: bytes, record: Record, bucket: Bucket, *, now_ms: int) -> bool:
    """Return True if a write from a minority partition requires recreating the deleted bucket."""
    return (
        bucket.deleted
        and is_heir(bucket, old_id)
        and bucket.generation < GENERATIONS_MAX
        and _is_file(key)
        and any(
            not is_delete_marker(v)
            for v in _versions_after(record, bucket.last_emptied_at_ms, now_ms, missed=False)
        )
    )


def select_stranded(
    old_id: bytes, key: bytes, record: Record, bucket: Bucket, *, now_ms: int, missed: bool
) -> list[Version]:
    """Return the versions written under `old_id` after its deletion, if `bucket` is not its heir.

    The time of that deletion is lost once it is purged and a later bucket is deleted too. Then
    every flagged version counts, because nothing proves that it was deleted with its bucket.
    """
    if is_heir(bucket, old_id) or not _is_file(key):
        return []
    deleted_ms = _find_deletion_ms(bucket, old_id)
    flagged = _versions_after(record, deleted_ms or 0, now_ms, missed=False)
    hinted = _versions_after(record, deleted_ms or bucket.last_emptied_at_ms, now_ms, missed=missed)
    return [v for v in record.siblings() if v in (*flagged, *hinted) and not is_delete_marker(v)]


def _find_deletion_ms(bucket: Bucket, old_id: bytes) -> int | None:
    """Return the Unix time at which an earlier bucket of this name was deleted, if it is known."""
    for retained in bucket.retained:
        if retained.bucket.bucket_id == old_id:
            return wall_ms_of(retained.stamp)
    is_predecessor = Bucket(bucket.name, bucket.generation - 1).bucket_id == old_id
    return wall_ms_of(bucket.since) if is_predecessor else None


def carry_to_next_generation(
    old_id: bytes, key: bytes, record: Record, successor: Bucket, *, now_ms: int, missed: bool
) -> tuple[bytes, Record]:
    """Return the key and record to carry over from deleted generation `old_id` into `successor`.

    `missed` is True if a hint shows that an owner missed the record. Versions timestamped far
    beyond `now_ms` are ignored. The record is empty if nothing qualifies.
    """
    if not (successor.exists and is_heir(successor, old_id) and _is_file(key)):
        return key, EMPTY
    if (cutoff_ms := import_cutoff_ms(successor, old_id)) is None:
        emptied_ms = successor.last_emptied_at_ms
        moved_versions = _versions_after(record, emptied_ms, now_ms, missed=missed)
    else:
        moved_versions = [v for v in record.versions if wall_ms_of(v.stamp) > cutoff_ms]
        missed = True
    if b"\0" in key and not has_versions(successor.properties):
        return key.partition(b"\0")[0], _collapse_versions(old_id, moved_versions)
    remaining_actors = {
        v.actor for v in record.versions if v not in moved_versions and not v.deleted
    }
    context = {version.actor: version.counter for version in moved_versions}
    if missed and (moved_versions or record.is_tombstone()):
        # Keep the causal history: another node may carry over a version that was superseded.
        history = {actor: n for actor, n in record.context.items() if actor not in remaining_actors}
        context = join_contexts(history, context)
    new_context = {_qualify_actor(actor, old_id): counter for actor, counter in context.items()}
    copies = [_copy_version(v, _qualify_actor(v.actor, old_id), v.counter) for v in moved_versions]
    copies.sort(key=lambda version: (version.actor, version.counter))
    new_record = Record(dict(sorted(new_context.items())), tuple(copies))
    return key, new_record.newest() if successor.properties.conflicts == "latest" else new_record


def _is_file(key: bytes) -> bool:
    """Return False for the internal keys of multipart uploads and of the bucket itself."""
    return not key.startswith(b"\0") and parse_upload_key(key.decode("utf-8", "replace")) is None


def _versions_after(record: Record, deleted_ms: int, now_ms: int, *, missed: bool) -> list[Version]:
    """Return the versions written after a deletion of their bucket.

    A delete must be later by more than the clock skew, or an old one could hide a new file.
    """
    return [
        version
        for version in record.versions
        if deleted_ms + CLOCK_SKEW_MS * version.deleted
        < wall_ms_of(version.stamp)
        <= now_ms + DRIFT_MS_MAX
        and (missed or text_of(version.notes, NOTE))
    ]


def _collapse_versions(old_id: bytes, versions: Iterable[Version]) -> Record:
    """Collapse object versions into one record, for a bucket recreated without versioning.

    They share one actor and use their timestamps as counters, so the newest supersedes the rest.
    """
    actor = f"~{old_id.hex()}"
    record = EMPTY
    for version in versions:
        copies = (
            () if is_delete_marker(version) else (_copy_version(version, actor, version.stamp),)
        )
        record = record.merge(Record({actor: version.stamp}, copies))
    return record


def _copy_version(version: Version, actor: str, counter: int) -> Version:
    notes = tuple(note for note in version.notes if note.name != NOTE)
    # Fragments belong to the old generation, so the new one gets full replicas.
    return msgspec.structs.replace(version, actor=actor, counter=counter, notes=notes, coded=False)


def _qualify_actor(actor: str, old_id: bytes) -> str:
    """Qualify an actor with the old bucket id, so its dots cannot collide in the new generation."""
    node, separator, suffix = actor.partition("~")
    return f"{node}~{old_id.hex()}{separator}{suffix}"
