"""Reconciles two states of one name that come from separately bootstrapped clusters.

`Bucket.merge` assumes one history, in which a later creation or deletion knows the earlier ones.
Between clusters it would let a bucket that empty nodes created replace the *established* one.
`reconcile` is an update, not another merge rule: its result outranks both states under
`Bucket.merge`, so all members converge on it.
"""

import msgspec
from msgspec.structs import replace

from dynamo.kernel.model.bucket import Bucket, RetainedBucket
from dynamo.kernel.model.formats.entries import ACCESS_KEY_PREFIX, PERMISSION_PREFIX
from dynamo.kernel.model.formats.settings import IMPORTS
from dynamo.kernel.model.merging.merge_conflicts import NO_FACTS, MergeFacts, combine_buckets
from dynamo.kernel.model.merging.merged_settings import (
    Terms,
    choose_safe_value,
    read_settings,
    write_settings,
)

RETENTION_MS = 7 * 86_400_000
"""How long the originals of imported files are retained, for members that are down."""


class _Imports(msgspec.Struct, frozen=True):
    generation: int
    """The generation that imports. A later one may inherit the entry, and ignores it."""

    cutoffs_ms: dict[str, int]
    """By bucket id in hex, the Unix time up to which its files belong to a deleted bucket."""


def import_cutoff_ms(bucket: Bucket, source_id: bytes) -> int | None:
    """Return the time after which files under `source_id` belong to `bucket`. None if none do."""
    return _read_cutoffs(bucket).get(source_id.hex())


def _read_cutoffs(bucket: Bucket) -> dict[str, int]:
    if bucket.deleted or not (text := bucket.properties.document(IMPORTS)):
        return {}
    try:
        imports = msgspec.json.decode(text, type=_Imports)
    except msgspec.MsgspecError:
        return {}
    return imports.cutoffs_ms if imports.generation == bucket.generation else {}


def reconcile(
    established: Bucket, interim: Bucket, *, after: int, now_ms: int, facts: MergeFacts = NO_FACTS
) -> Bucket:
    """Return a state with the files of both, and settings that are safe for them.

    Its creation timestamp exceeds `after`.
    """
    stamp = max(after, established.last_ballot, interim.last_ballot) + 1
    if established.is_system_entry:
        state = _reconcile_entries(established, interim, stamp, facts.terms)
    else:
        state = _combine_settings(established, interim, stamp, facts)
        if not (established.exists and interim.exists and _have_same_storage(state, interim)):
            state = _reconcile_generations(
                state, interim, stamp, now_ms + RETENTION_MS, facts.default_n
            )
    return replace(state, made=stamp).merge(established).merge(interim)


def _reconcile_entries(established: Bucket, interim: Bucket, stamp: int, terms: Terms) -> Bucket:
    generation = max(established.generation, interim.generation)
    if established.exists and interim.deleted:
        is_revocation = established.name.startswith((ACCESS_KEY_PREFIX, PERMISSION_PREFIX))
        if is_revocation and terms is not Terms.CONSENT:
            return replace(established.delete(stamp), generation=generation)
        generation = max(generation, interim.generation + 1)
    return replace(established, generation=generation)


def _combine_settings(
    established: Bucket, interim: Bucket, stamp: int, facts: MergeFacts
) -> Bucket:
    # The files of a deleted interim bucket reappear if they are stored under the same id.
    rival = interim if interim.exists else interim.stored_buckets().get(established.bucket_id)
    if established.deleted or rival is None:
        return established
    return combine_buckets(established, rival, stamp, facts)


def _have_same_storage(first: Bucket, second: Bucket) -> bool:
    is_same_id = (first.generation, first.bucket_id) == (second.generation, second.bucket_id)
    return is_same_id and not (first.retained or second.retained)


def _share_storage(deleted: Bucket, interim: Bucket, default_n: int) -> Bucket:
    """Keep the replicas and siblings of interim files that have the id of a deleted bucket."""
    first, second = (read_settings(bucket.properties) for bucket in (deleted, interim))
    values = {
        name: choose_safe_value(name, first.get(name), second.get(name), default_n)
        for name in ("n", "conflicts")
    }
    return write_settings(deleted, values, deleted.stamp)


def _reconcile_generations(
    established: Bucket, interim: Bucket, stamp: int, until_ms: int, default_n: int
) -> Bucket:
    """Give each stored bucket a generation that neither cluster has deleted. Bucket ids stay."""
    by_id = {old.bucket.bucket_id: old for old in (*interim.retained, *established.retained)}
    if established.exists:
        by_id.pop(established.bucket_id, None)
    needs_import = interim.exists and (
        established.deleted or established.bucket_id != interim.bucket_id
    )
    if needs_import:
        source = by_id.get(interim.bucket_id, RetainedBucket(interim.without_history(), stamp, 0))
        by_id[interim.bucket_id] = RetainedBucket(
            _share_storage(source.bucket, interim, default_n),
            source.stamp,
            max(source.until_ms, until_ms),
        )
    generation = max(established.generation, interim.generation)
    retained = tuple(
        replace(old, bucket=_renumber(old.bucket, generation + number))
        for number, old in enumerate(sorted(by_id.values(), key=lambda old: old.stamp), 1)
    )
    generation += len(retained)
    if established.exists:
        state = _renumber(established, generation + 1)
    elif interim.exists:
        # A new id keeps the files and permissions of the deleted bucket out.
        state = replace(
            interim, generation=generation + 1, data_generation=0, since=established.stamp
        )
    else:
        return replace(established, generation=generation, retained=retained)
    cutoffs_ms = _read_cutoffs(interim) | _read_cutoffs(established)
    if needs_import:
        cutoffs_ms[interim.bucket_id.hex()] = _choose_cutoff_ms(established, interim)
    if cutoffs_ms:
        text = msgspec.json.encode(_Imports(state.generation, cutoffs_ms)).decode()
        state = replace(state, properties=state.properties.with_documents(stamp, {IMPORTS: text}))
    return replace(state, retained=retained)


def _choose_cutoff_ms(established: Bucket, interim: Bucket) -> int:
    """Return the time that separates a deleted bucket's files from interim ones under its id."""
    if (interim.data_generation or interim.generation) > established.deleted_generations:
        return 0
    return min(established.last_emptied_at_ms, interim.created_ms - 1)


def _renumber(bucket: Bucket, generation: int) -> Bucket:
    data_generation = bucket.data_generation or bucket.generation
    return replace(bucket, generation=generation, data_generation=data_generation)
