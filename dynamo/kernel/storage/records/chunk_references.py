"""Keeps the numbers of references to chunks in step with the records, inside jobs.

A file may have hundreds of thousands of chunks. To count them all in one commit takes seconds, and
all other writes of the node would wait. So the chunks of a record with more than `AT_ONCE` are
counted in small jobs (`dynamo.kernel.storage.records.reference_jobs`). Meanwhile a *pending list*
in table `meta` stands for the record:

- Before the record is stored, its chunks are counted for a pending list. The commit that stores the
  record deletes the pending list, and leaves the numbers as they are.
- The commit that deletes the record makes a pending list of its chunks. Later jobs lower the
  numbers.

So the number of a chunk always says how many records and pending lists count it. No chunk is
deleted while a record names it. If the process dies between two jobs, the next start finds the
pending lists and lowers the numbers.

Nobody knows which chunks a corrupt record named, so they stay counted until the next start counts
all references again (`dynamo.kernel.storage.records.recount`).
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from operator import attrgetter

from dynamo.errors import Corrupt, MissingChunks
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.engine import Transaction, View, after_prefix
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.commit_effects import ChunkLists, CommitEffects
from dynamo.kernel.storage.row_codec import META, REFS
from dynamo.kernel.storage.state.store_format import CODED_FILES, raise_format

AT_ONCE = 2000
"""About how many chunks one job counts. Other writes wait for some milliseconds then. With smaller
jobs, the largest files would not be stored before their requests time out."""

PENDING = b"pending:"
"""Prefix of the rows of `meta` with pending lists. The number of the list follows. The row contains
how many groups of chunks the list has, and how many of them are counted."""

DIGESTS = b"digests:"
"""Prefix of the rows of `meta` with the chunks of pending lists. The number of the list follows."""

LAST = b"pending"
"""The row of `meta` with the number of the last pending list. No number is used twice."""

PINNED = 1 << 40
"""The reference count of a chunk whose stored count is corrupt. It is so high that no change of
records deletes the chunk."""

_CHUNKS = attrgetter("chunks")
_DIGEST_BYTES = 32
_NUMBER = struct.Struct(">Q")
_PROGRESS = struct.Struct(">II")


def change_references(txn: Transaction, digest: bytes, change: int) -> bool:
    """Change the count of a chunk. Return False if nothing refers to the chunk now."""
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
    """Return how many records on this node name a chunk."""
    held = view.get("refs", digest)
    if held is None:
        return 0
    try:
        return int(_NUMBER.unpack(REFS.unseal(digest, held))[0])
    except Corrupt:
        return PINNED


def update_references(txn: Transaction, effects: CommitEffects, old: Record, new: Record) -> None:
    """Count the chunk references of a changed record, and note which chunks are unused now."""
    if not any(map(_CHUNKS, old.versions + new.versions)):
        return
    if any(version.coded for version in new.versions):
        raise_format(txn, CODED_FILES)  # An earlier release would take its chunks for lost.
    was, now = old.chunk_lists(), new.chunk_lists()
    if was == now:
        return
    if _length(was) + _length(now) > AT_ONCE:
        _update_many(txn, effects, was, now)
        return
    before, after = old.chunk_digests(), new.chunk_digests()
    _count(txn, effects, after - before, before - after)


def _update_many(
    txn: Transaction, effects: CommitEffects, was: ChunkLists, now: ChunkLists
) -> None:
    """Do what `update_references` does, for a record that has or had many chunks."""
    pending, counted = effects.pending, []
    if pending is not None and all(chunks in now for chunks in pending.chunks):
        counted = [*pending.chunks] if delete_list(txn, pending.number) else []
    fresh: Collection[bytes] = ()
    surplus = was
    if counted != now:
        # The usual cases avoid this, because each of these sets may take a tenth of a second.
        before, after, paid = (set(chain(*lists)) for lists in (was, now, counted))
        fresh, surplus = after - before - paid, [[*(before - after), *(before & paid)]]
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


def note_chunks(effects: CommitEffects, came: Iterable[Version], kept: Record) -> None:
    """Note the chunks of versions that came in.

    `kept` is the record that is stored now. It lacks those versions that a newer one has replaced.
    """
    for version in came:
        if version.chunks and not version.coded:
            effects.arrived.append((version.write, version.chunks))
            if version.chunks not in kept.chunk_lists():
                named = kept.chunk_digests()
                effects.unused += [digest for digest in version.chunks if digest not in named]


def has_many_chunks(versions: Iterable[Version]) -> bool:
    """Return True if the chunks of new versions must be counted before these are stored."""
    return max(map(len, map(_CHUNKS, versions)), default=0) > AT_ONCE


def require_chunks(chunks: Chunks, effects: CommitEffects, old: Record, new: Record) -> None:
    """Raise `MissingChunks` if `new` names chunks that are not on this disk.

    Those of the stored record `old` are there, and so are those that were counted before. Call this
    before the record is written, because `merge_all` goes on after the error and undoes nothing.
    """
    if not any(map(_CHUNKS, new.versions)):
        return
    chunks.sync(chain(*new.chunk_lists()))
    counted = [] if effects.pending is None else effects.pending.chunks
    if new.chunk_lists() in (counted, old.chunk_lists()):
        return
    wanted = sorted(new.chunk_digests().difference(old.chunk_digests(), *counted))
    missing = tuple([digest for digest in wanted if not chunks.has(digest)])
    if missing:
        raise MissingChunks(missing)


def _length(lists: ChunkLists) -> int:
    return sum(map(len, lists))


# Pending lists.


def add_list(txn: Transaction, lists: ChunkLists, *, is_counted: bool) -> int:
    """Make a pending list, inside a job, and return its number.

    If it `is_counted`, the references to its chunks are counted already, and now belong to it.
    """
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
    """Return into how many groups the chunks of a new pending list are divided."""
    return _length(lists) // AT_ONCE + 1


def in_groups(lists: ChunkLists, groups: int = 0) -> list[list[bytes]]:
    """Divide chunks into groups that one job can count. This may take half a second.

    A group has neighbours in table `refs`, so that its job changes few pages. If the number of
    `groups` is not given, it is that of a new pending list.
    """
    groups = groups or _groups_of(lists)
    found: list[set[bytes]] = [set() for _ in range(groups)]
    for digest in chain(*lists):
        found[(digest[0] << 8 | digest[1]) * groups >> 16].add(digest)
    return [sorted(group) for group in found]


def counted_groups(view: View, number: int) -> list[list[bytes]]:
    """Return the groups of a pending list that are counted. Raises `Corrupt`.

    This may take a second, so call it in another thread than the reactor's.
    """
    groups, counted = _progress(view, number)
    digests = _read(view, DIGESTS + _NUMBER.pack(number)) or b""
    starts = range(0, len(digests), _DIGEST_BYTES)
    return in_groups([[digests[at : at + _DIGEST_BYTES] for at in starts]], groups)[:counted]


def raise_group(txn: Transaction, number: int, at: int, group: Sequence[bytes]) -> None:
    """Count the chunks of the group `at` of a pending list, inside a job."""
    groups, _ = _progress(txn, number)
    for digest in group:
        change_references(txn, digest, 1)
    _write_progress(txn, number, groups, at + 1)


def lower_group(
    txn: Transaction, effects: CommitEffects, number: int, at: int, group: Sequence[bytes]
) -> None:
    """Take back what `raise_group` has counted, inside a job. The last group goes first."""
    groups, _ = _progress(txn, number)
    _count(txn, effects, (), group)
    _write_progress(txn, number, groups, at)


def delete_list(txn: Transaction, number: int) -> bool:
    """Delete a pending list, inside a job. Return False if there is none with this number.

    The numbers of its chunks stay as they are.
    """
    there = has_list(txn, number)
    txn.delete("meta", PENDING + _NUMBER.pack(number))
    txn.delete("meta", DIGESTS + _NUMBER.pack(number))
    return there


def give_up_list(txn: Transaction, number: int) -> None:
    """Delete a corrupt pending list, inside a job. The next start counts all references again."""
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
    # `read_fact` would keep the long rows in memory.
    data = view.get("meta", row)
    return None if data is None else bytes(META.unseal(row, data))
