"""Reference counts of chunks, updated in the same commits as the records.

Counting a huge file in one commit would block other writes for seconds. Above `CHUNKS_PER_JOB`
chunks, `reference_jobs` counts in small jobs while a *pending list* in `meta` holds the references:

- On a write, the list is counted first. The commit of the record then takes over its references.
- On a delete, the commit moves the references to a list, and later jobs release them.

A count thus always equals the records plus pending lists that hold the chunk. After a crash, the
next start releases leftover lists. References of corrupt records remain until a `recount`.
"""

import struct
from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from operator import attrgetter

from dynamo.errors import Corrupt, MissingChunks
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.chunks import DIGEST_BYTES, Chunks
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.commit_effects import ChunkLists, CommitEffects
from dynamo.kernel.storage.row_codec import META, REFS

CHUNKS_PER_JOB = 500
"""Chunks counted per job, which takes milliseconds. Beside a busy reactor it takes far longer,
because each lookup waits for the interpreter's lock, and the disk must not seem to hang."""

PENDING_PREFIX = b"pending:"
"""Prefix of the `meta` rows with each pending list's total and counted number of chunk groups."""

DIGESTS_PREFIX = b"digests:"
"""Prefix of the `meta` rows with each pending list's chunk digests."""

UPLOAD_PREFIX = b"parts:"
"""Prefix of the `meta` rows with the upload that a pending list waits for (`retained_parts`)."""

LAST_LIST_KEY = b"pending"
"""The row of `meta` with the number of the last pending list. No number is used twice."""

PINNED_COUNT = 1 << 40
"""The value assumed for a corrupt reference count: high enough that the chunk is never freed."""

_CHUNKS = attrgetter("chunks")
_NUMBER = struct.Struct(">Q")
_PROGRESS = struct.Struct(">II")


def change_references(txn: Transaction, digest: bytes, change: int) -> bool:
    """Adjust a chunk's reference count. Return False if it drops to zero."""
    new_count = count_references(txn, digest) + change
    if new_count > 0:
        txn.put("refs", digest, REFS.seal(digest, _NUMBER.pack(new_count)))
        return True
    txn.delete("refs", digest)
    return False


def restore_references(txn: Transaction, record: Record) -> None:
    """Count one reference for each chunk of a record whose count was lost."""
    for digest in sorted(record.chunk_digests()):
        if not count_references(txn, digest):
            change_references(txn, digest, 1)


def count_references(view: View, digest: bytes) -> int:
    """Return a chunk's reference count."""
    data = view.get("refs", digest)
    return 0 if data is None else parse_count(digest, data)


def parse_count(digest: bytes, data: bytes) -> int:
    """Return the count in a row of `refs`, or `PINNED_COUNT` if it is corrupt."""
    try:
        return int(_NUMBER.unpack(REFS.unseal(digest, data))[0])
    except Corrupt:
        return PINNED_COUNT


def update_references(txn: Transaction, effects: CommitEffects, old: Record, new: Record) -> None:
    """Update reference counts for a changed record, and add unreferenced chunks to `effects`."""
    if not any(map(_CHUNKS, old.versions + new.versions)):
        return
    old_lists = old.chunk_lists()
    new_lists = new.chunk_lists()
    if old_lists == new_lists:
        return
    if _count_chunks(old_lists) + _count_chunks(new_lists) > CHUNKS_PER_JOB:
        _update_many_references(txn, effects, old_lists, new_lists)
        return
    old_digests = old.chunk_digests()
    new_digests = new.chunk_digests()
    _adjust_references(txn, effects, new_digests - old_digests, old_digests - new_digests)


def _update_many_references(
    txn: Transaction, effects: CommitEffects, old_lists: ChunkLists, new_lists: ChunkLists
) -> None:
    """Update the reference counts of a record with many chunks, using pending lists."""
    pending_list = effects.pending_list
    counted_lists = []
    if pending_list is not None and all(chunks in new_lists for chunks in pending_list.chunks):
        counted_lists = (
            [*pending_list.chunks] if delete_pending_list(txn, pending_list.number) else []
        )
    added_digests: Collection[bytes] = ()
    surplus_lists = old_lists
    if counted_lists != new_lists:
        # The usual cases avoid this, because each of these sets may take a tenth of a second.
        old_digests, new_digests, counted_digests = (
            set(chain(*lists)) for lists in (old_lists, new_lists, counted_lists)
        )
        added_digests = new_digests - old_digests - counted_digests
        surplus_lists = [[*(old_digests - new_digests), *(old_digests & counted_digests)]]
    if _count_chunks(surplus_lists) > CHUNKS_PER_JOB:
        _adjust_references(txn, effects, added_digests, ())
        effects.released_lists = (
            *effects.released_lists,
            add_pending_list(txn, surplus_lists, is_counted=True),
        )
    else:
        _adjust_references(txn, effects, added_digests, set(chain(*surplus_lists)))


def _adjust_references(
    txn: Transaction,
    effects: CommitEffects,
    added_digests: Collection[bytes],
    removed_digests: Collection[bytes],
) -> None:
    for digest in sorted(added_digests):
        change_references(txn, digest, 1)
    effects.unused_chunks += [
        digest for digest in sorted(removed_digests) if not change_references(txn, digest, -1)
    ]


def track_incoming_chunks(
    effects: CommitEffects, versions: Iterable[Version], merged_record: Record
) -> None:
    """Record the chunks of incoming versions in `effects`, so that their upload pins are released.
    Chunks that the merged record does not reference are listed as unused."""
    for version in versions:
        if version.chunks and not version.coded:
            effects.arrived_chunks.append((version.write, version.chunks))
            if version.chunks not in merged_record.chunk_lists():
                referenced = merged_record.chunk_digests()
                effects.unused_chunks += [
                    digest for digest in version.chunks if digest not in referenced
                ]


def has_many_chunks(versions: Iterable[Version]) -> bool:
    """Return True if a version has too many chunks to count in one job."""
    return max(map(len, map(_CHUNKS, versions)), default=0) > CHUNKS_PER_JOB


def require_chunks(
    chunks: Chunks,
    effects: CommitEffects,
    old: Record,
    new: Record,
    lost_chunks: Iterable[bytes] = (),
) -> None:
    """Raise `MissingChunks` if `new` adds references to chunks that are not durable on this disk.

    Call this before writing the record, because `merge_all` does not roll back after the error.
    `lost_chunks` are missing on all members, and are not required.
    """
    if not any(map(_CHUNKS, new.versions)):
        return
    counted_lists = [] if effects.pending_list is None else effects.pending_list.chunks
    if new.chunk_lists() in (counted_lists, old.chunk_lists()):
        return
    added_digests = sorted(
        new.chunk_digests().difference(old.chunk_digests(), lost_chunks, *counted_lists)
    )
    missing_chunks = tuple([digest for digest in added_digests if not chunks.has(digest)])
    if missing_chunks:
        raise MissingChunks(missing_chunks)


def _count_chunks(lists: ChunkLists) -> int:
    return sum(map(len, lists))


# Pending lists.


def add_pending_list(txn: Transaction, lists: ChunkLists, *, is_counted: bool) -> int:
    """Create a pending list and return its number. If `is_counted`, it takes over references."""
    last_number = _read_uncached(txn, LAST_LIST_KEY)
    list_number = 1 if last_number is None else _NUMBER.unpack(last_number)[0] + 1
    write_fact(txn, LAST_LIST_KEY, _NUMBER.pack(list_number))
    digests = b"".join([b"".join(chunks) for chunks in lists])
    write_fact(txn, DIGESTS_PREFIX + _NUMBER.pack(list_number), digests)
    group_count = _count_groups(lists)
    _write_progress(txn, list_number, group_count, group_count if is_counted else 0)
    return list_number


def has_pending_list(view: View, list_number: int) -> bool:
    return view.get("meta", PENDING_PREFIX + _NUMBER.pack(list_number)) is not None


def pending_list_numbers(view: View) -> list[int]:
    rows = scan_prefix(view, "meta", PENDING_PREFIX)
    return [_NUMBER.unpack(row.removeprefix(PENDING_PREFIX))[0] for row, _ in rows]


def _count_groups(lists: ChunkLists) -> int:
    return _count_chunks(lists) // CHUNKS_PER_JOB + 1


def group_chunks(lists: ChunkLists, group_count: int = 0) -> list[list[bytes]]:
    """Split chunks by digest range, so that each job dirties few pages. May take half a second."""
    group_count = group_count or _count_groups(lists)
    groups: list[set[bytes]] = [set() for _ in range(group_count)]
    for digest in chain(*lists):
        groups[(digest[0] << 8 | digest[1]) * group_count >> 16].add(digest)
    return [sorted(group) for group in groups]


def read_counted_groups(view: View, list_number: int) -> list[list[bytes]]:
    """Return the counted chunk groups of a pending list. Raises `Corrupt`.

    This may take a second, so do not call it on the reactor thread.
    """
    group_count, counted_groups = read_progress(view, list_number)
    digests = _read_uncached(view, DIGESTS_PREFIX + _NUMBER.pack(list_number)) or b""
    starts = range(0, len(digests), DIGEST_BYTES)
    chunks = [digests[start : start + DIGEST_BYTES] for start in starts]
    return group_chunks([chunks], group_count)[:counted_groups]


def adjust_group_references(
    txn: Transaction, list_number: int, counted_groups: int, group: Sequence[bytes], change: int
) -> list[bytes]:
    """Add `change` to a group's reference counts, and return the chunks that have none left.

    The list's first `counted_groups` hold references afterwards, so release them in reverse order.
    """
    _write_progress(txn, list_number, read_progress(txn, list_number)[0], counted_groups)
    return [digest for digest in group if not change_references(txn, digest, change)]


def delete_pending_list(txn: Transaction, list_number: int) -> bool:
    """Delete a pending list without changing reference counts. Return True if it existed."""
    existed = has_pending_list(txn, list_number)
    txn.delete("meta", PENDING_PREFIX + _NUMBER.pack(list_number))
    txn.delete("meta", DIGESTS_PREFIX + _NUMBER.pack(list_number))
    txn.delete("meta", UPLOAD_PREFIX + _NUMBER.pack(list_number))
    return existed


def drop_corrupt_list(txn: Transaction, list_number: int) -> None:
    """Delete a corrupt pending list and request a recount."""
    delete_pending_list(txn, list_number)
    write_fact(txn, actor_epochs.RECOUNT_REQUEST, PENDING_PREFIX + _NUMBER.pack(list_number))


def read_progress(view: View, list_number: int) -> tuple[int, int]:
    """Return how many groups a pending list has, and how many are counted. Raises `Corrupt`."""
    group_count, counted_groups = _PROGRESS.unpack(
        _read_uncached(view, PENDING_PREFIX + _NUMBER.pack(list_number)) or bytes(8)
    )
    return group_count, counted_groups


def _write_progress(
    txn: Transaction, list_number: int, group_count: int, counted_groups: int
) -> None:
    row = PENDING_PREFIX + _NUMBER.pack(list_number)
    write_fact(txn, row, _PROGRESS.pack(group_count, counted_groups))


def _read_uncached(view: View, row: bytes) -> bytes | None:
    # Bypass the cache of `read_fact`, because these rows are large.
    data = view.get("meta", row)
    return None if data is None else bytes(META.unseal(row, data))
