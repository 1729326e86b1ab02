"""Reference counts of chunks, updated in the same commits as the records.

Counting a huge file in one commit would block other writes for seconds. Above `AT_ONCE` chunks,
`reference_jobs` counts in small jobs while a *pending list* in `meta` holds the references:

- On a write, the list is counted first. The commit of the record then takes over its references.
- On a delete, the commit moves the references to a list, and later jobs release them.

A count thus always equals the records plus pending lists that hold the chunk. After a crash, the
next start releases leftover lists. References of corrupt records remain until a `recount`.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from operator import attrgetter

from dynamo.errors import Corrupt, MissingChunks
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.chunks import DIGEST_BYTES, Chunks
from dynamo.kernel.storage.disk.engine import Transaction, View, after_prefix
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.commit_effects import ChunkLists, CommitEffects
from dynamo.kernel.storage.row_codec import META, REFS
from dynamo.kernel.storage.state.store_format import CODED_FILES, raise_format

AT_ONCE = 2000
"""Chunks counted per job, which takes milliseconds. With fewer, the largest uploads would time
out."""

PENDING = b"pending:"
"""Prefix of the `meta` rows with each pending list's total and counted number of chunk groups."""

DIGESTS = b"digests:"
"""Prefix of the `meta` rows with each pending list's chunk digests."""

LAST = b"pending"
"""The row of `meta` with the number of the last pending list. No number is used twice."""

PINNED = 1 << 40
"""The value assumed for a corrupt reference count: high enough that the chunk is never freed."""

_CHUNKS = attrgetter("chunks")
_NUMBER = struct.Struct(">Q")
_PROGRESS = struct.Struct(">II")


def change_references(txn: Transaction, digest: bytes, change: int) -> bool:
    """Adjust a chunk's reference count. Return False if it drops to zero."""
    left = references(txn, digest) + change
    if left > 0:
        txn.put("refs", digest, REFS.seal(digest, _NUMBER.pack(left)))
        return True
    txn.delete("refs", digest)
    return False


def restore_references(txn: Transaction, record: Record) -> None:
    """Count one reference for each chunk of a record whose count was lost."""
    for digest in sorted(record.chunk_digests()):
        if not references(txn, digest):
            change_references(txn, digest, 1)


def references(view: View, digest: bytes) -> int:
    """Return a chunk's reference count."""
    held = view.get("refs", digest)
    return 0 if held is None else parse_count(digest, held)


def parse_count(digest: bytes, held: bytes) -> int:
    """Return the count in a row of `refs`, or `PINNED` if it is corrupt."""
    try:
        return int(_NUMBER.unpack(REFS.unseal(digest, held))[0])
    except Corrupt:
        return PINNED


def update_references(txn: Transaction, effects: CommitEffects, old: Record, new: Record) -> None:
    """Update reference counts for a changed record, and add unreferenced chunks to `effects`."""
    if not any(map(_CHUNKS, old.versions + new.versions)):
        return
    if any(version.coded for version in new.versions):
        raise_format(txn, CODED_FILES)  # Earlier releases would report the chunks as lost.
    was = old.chunk_lists()
    now = new.chunk_lists()
    if was == now:
        return
    if _length(was) + _length(now) > AT_ONCE:
        _update_many(txn, effects, was, now)
        return
    before = old.chunk_digests()
    after = new.chunk_digests()
    _count(txn, effects, after - before, before - after)


def _update_many(
    txn: Transaction, effects: CommitEffects, was: ChunkLists, now: ChunkLists
) -> None:
    """Update the reference counts of a record with many chunks, using pending lists."""
    pending = effects.pending
    counted = []
    if pending is not None and all(chunks in now for chunks in pending.chunks):
        counted = [*pending.chunks] if delete_list(txn, pending.number) else []
    fresh: Collection[bytes] = ()
    surplus = was
    if counted != now:
        # The usual cases avoid this, because each of these sets may take a tenth of a second.
        before, after, paid = (set(chain(*lists)) for lists in (was, now, counted))
        fresh = after - before - paid
        surplus = [[*(before - after), *(before & paid)]]
    if _length(surplus) > AT_ONCE:
        _count(txn, effects, fresh, ())
        effects.released = (*effects.released, add_list(txn, surplus, is_counted=True))
    else:
        _count(txn, effects, fresh, set(chain(*surplus)))


def _count(
    txn: Transaction, effects: CommitEffects, more: Collection[bytes], less: Collection[bytes]
) -> None:
    """Add a reference to each chunk in `more`, and remove one from each in `less`."""
    for digest in sorted(more):
        change_references(txn, digest, 1)
    effects.unused += [d for d in sorted(less) if not change_references(txn, d, -1)]


def track_incoming_chunks(effects: CommitEffects, came: Iterable[Version], kept: Record) -> None:
    """Record the chunks of incoming versions in `effects`, so that their upload pins are released.
    Chunks that the merged record does not reference are listed as unused."""
    for version in came:
        if version.chunks and not version.coded:
            effects.arrived.append((version.write, version.chunks))
            if version.chunks not in kept.chunk_lists():
                named = kept.chunk_digests()
                effects.unused += [digest for digest in version.chunks if digest not in named]


def has_many_chunks(versions: Iterable[Version]) -> bool:
    """Return True if a version has too many chunks to count in one job."""
    return max(map(len, map(_CHUNKS, versions)), default=0) > AT_ONCE


def require_chunks(
    chunks: Chunks, effects: CommitEffects, old: Record, new: Record, lost: Iterable[bytes] = ()
) -> None:
    """Raise `MissingChunks` if `new` adds references to chunks that are not durable on this disk.

    Call this before writing the record, because `merge_all` does not roll back after the error.
    Chunks that are `lost` on all members are not required.
    """
    if not any(map(_CHUNKS, new.versions)):
        return
    counted = [] if effects.pending is None else effects.pending.chunks
    if new.chunk_lists() in (counted, old.chunk_lists()):
        return
    wanted = sorted(new.chunk_digests().difference(old.chunk_digests(), lost, *counted))
    missing = tuple([digest for digest in wanted if not chunks.has(digest)])
    if missing:
        raise MissingChunks(missing)


def _length(lists: ChunkLists) -> int:
    return sum(map(len, lists))


# Pending lists.


def add_list(txn: Transaction, lists: ChunkLists, *, is_counted: bool) -> int:
    """Create a pending list and return its number. If `is_counted`, it takes over references."""
    last = _read(txn, LAST)
    number = 1 if last is None else _NUMBER.unpack(last)[0] + 1
    write_fact(txn, LAST, _NUMBER.pack(number))
    digests = b"".join([b"".join(chunks) for chunks in lists])
    write_fact(txn, DIGESTS + _NUMBER.pack(number), digests)
    groups = _groups_of(lists)
    _write_progress(txn, number, groups, groups if is_counted else 0)
    return number


def has_list(view: View, number: int) -> bool:
    return view.get("meta", PENDING + _NUMBER.pack(number)) is not None


def list_numbers(view: View) -> list[int]:
    rows = view.scan("meta", PENDING, after_prefix(PENDING))
    return [_NUMBER.unpack(row.removeprefix(PENDING))[0] for row, _ in rows]


def _groups_of(lists: ChunkLists) -> int:
    return _length(lists) // AT_ONCE + 1


def in_groups(lists: ChunkLists, groups: int = 0) -> list[list[bytes]]:
    """Split chunks by digest range, so that each job dirties few pages. May take half a second."""
    groups = groups or _groups_of(lists)
    found: list[set[bytes]] = [set() for _ in range(groups)]
    for digest in chain(*lists):
        found[(digest[0] << 8 | digest[1]) * groups >> 16].add(digest)
    return [sorted(group) for group in found]


def counted_groups(view: View, number: int) -> list[list[bytes]]:
    """Return the counted chunk groups of a pending list. Raises `Corrupt`.

    This may take a second, so do not call it on the reactor thread.
    """
    groups, counted = _progress(view, number)
    digests = _read(view, DIGESTS + _NUMBER.pack(number)) or b""
    starts = range(0, len(digests), DIGEST_BYTES)
    return in_groups([[digests[at : at + DIGEST_BYTES] for at in starts]], groups)[:counted]


def count_group(
    txn: Transaction, number: int, counted: int, group: Sequence[bytes], change: int
) -> list[bytes]:
    """Add `change` to a group's reference counts, and return the chunks that have none left.

    The list's first `counted` groups hold references afterwards, so release them in reverse order.
    """
    _write_progress(txn, number, _progress(txn, number)[0], counted)
    return [digest for digest in group if not change_references(txn, digest, change)]


def delete_list(txn: Transaction, number: int) -> bool:
    """Delete a pending list without changing reference counts. Return True if it existed."""
    there = has_list(txn, number)
    txn.delete("meta", PENDING + _NUMBER.pack(number))
    txn.delete("meta", DIGESTS + _NUMBER.pack(number))
    return there


def drop_corrupt_list(txn: Transaction, number: int) -> None:
    """Delete a corrupt pending list and request a recount."""
    delete_list(txn, number)
    write_fact(txn, actor_epochs.DOUBTFUL, PENDING + _NUMBER.pack(number))


def _progress(view: View, number: int) -> tuple[int, int]:
    """Return how many groups a pending list has, and how many are counted. Raises `Corrupt`."""
    groups, counted = _PROGRESS.unpack(_read(view, PENDING + _NUMBER.pack(number)) or bytes(8))
    return groups, counted


def _write_progress(txn: Transaction, number: int, groups: int, counted: int) -> None:
    row = PENDING + _NUMBER.pack(number)
    write_fact(txn, row, _PROGRESS.pack(groups, counted))


def _read(view: View, row: bytes) -> bytes | None:
    # Bypass the cache of `read_fact`, because these rows are large.
    data = view.get("meta", row)
    return None if data is None else bytes(META.unseal(row, data))
