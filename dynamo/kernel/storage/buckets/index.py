"""The rows of table `bucket_index`, all of which are derived from table `buckets`.

Tombstones are never collected, so nothing that was deleted can return. The index makes them cost
disk space only. It lists the *resident* states, which a node loads, and the ids of purged buckets.
`BY_NAME` lets members find their differences, and `BY_DAY` lets a backup find new tombstones.

The header row declares the index valid for one SWIM incarnation. If the incarnation has risen
without a renewal of the header, the index may have missed changes, and is rebuilt.
"""

from collections.abc import Iterator
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.model.bucket import ENTRY_PREFIX, Bucket
from dynamo.kernel.model.formats.entries import bucket_id_of_permission, permissions_prefix
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.storage.buckets.digests import digest_state
from dynamo.kernel.storage.buckets.hash_tree import TABLE, HashTree, RangeDigestSum
from dynamo.kernel.storage.disk.engine import Engine, Transaction, View, scan_prefix
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.row_codec import STATE, RowCodec

BY_NAME = HashTree(b"n", b"N", depth=3)
"""All states, by the hash of the name. A state never moves, so a comparison cannot miss it."""

BY_DAY = HashTree(b"d", b"D", depth=6)
"""The states that are not resident, by day and name hash. The ranges of past days rarely change."""

BATCH_ROWS = 20_000
"""Rows per commit of a rebuild."""

_HEADER = b"h"
_RESIDENT = b"r"
_PURGED = b"p"
_UNCLEANED = b"u"
"""Prefix of the purged buckets that may still have records on this node."""

_AFTER_ENTRIES = b"\x01"
_DAY_MS = 86_400_000
_DAY_BYTES = 2


class IndexedState(NamedTuple):
    """An item of `BY_NAME`."""

    digest: int
    name: str
    day: int | None
    """The day in `BY_DAY`, or None if the state is resident."""


_ITEM_CODEC = RowCodec(IndexedState, TABLE)
_NAME_CODEC = RowCodec(str, TABLE)
_HEADER_CODEC = RowCodec(int, TABLE)


def is_valid(engine: Engine, incarnation: int) -> bool:
    """Return True if the index matches table `buckets`."""
    view = engine.view()
    try:
        is_complete = BY_NAME.read_sum(view).items == engine.count("buckets")
        return is_complete and _HEADER_CODEC.read(view, _HEADER) == incarnation
    except Corrupt:
        return False


def renew_header(txn: Transaction, old_incarnation: int, incarnation: int) -> None:
    """Keep a valid index valid while the stored incarnation changes."""
    if _HEADER_CODEC.decode_intact(_HEADER, txn.get(TABLE, _HEADER)) == old_incarnation:
        _HEADER_CODEC.write(txn, _HEADER, incarnation)
    else:
        invalidate(txn)


def invalidate(txn: Transaction) -> None:
    txn.delete(TABLE, _HEADER)


def has_header(view: View) -> bool:
    return view.get(TABLE, _HEADER) is not None


def rebuild(engine: Engine, incarnation: int) -> None:
    """Replace the index, blocking until it is durable. Raises `StorageFault`."""
    clear(engine)
    # Permissions depend on which buckets are purged, and their names sort first.
    for range_start, stop in ((_AFTER_ENTRIES, None), (ENTRY_PREFIX.encode(), _AFTER_ENTRIES)):
        start = range_start
        while start:
            start = _index_batch(engine, start, stop)
    sole_outcome(engine.commit([lambda txn: _HEADER_CODEC.write(txn, _HEADER, incarnation)]))


def _index_batch(engine: Engine, start: bytes, stop: bytes | None) -> bytes:
    """Index the next rows. Return the first row that remains, or b""."""
    rows = list(islice(engine.view().scan("buckets", start, stop), BATCH_ROWS + 1))

    def job(txn: Transaction) -> None:
        writer = IndexWriter(txn)
        for row, data in rows[:BATCH_ROWS]:
            if state := STATE.decode_intact(row, data):
                writer.mark_purged(Bucket(state.name), state)
                writer.put(state)
            else:
                writer.put_corrupt(row.decode(errors="replace"))
        writer.flush()

    if rows:
        sole_outcome(engine.commit([job]))
    return rows[-1][0] if len(rows) > BATCH_ROWS else b""


def clear(engine: Engine) -> None:
    """Delete all rows, the header first. Raises `StorageFault`."""

    @frees_space
    def job(txn: Transaction) -> None:
        invalidate(txn)
        for row in rows:
            txn.delete(TABLE, row)

    while rows := list(islice(engine.view().keys(TABLE, b""), BATCH_ROWS)):
        sole_outcome(engine.commit([job]))


def must_stay_resident(state: Bucket) -> bool:
    """Return False for a tombstone that has no retained data and no undecided proposal."""
    return not state.deleted or bool(state.retained) or state.vote.proposal is not None


def list_purged_ids(old: Bucket, new: Bucket) -> list[bytes]:
    """Return the ids of the generations that are purged by the change from `old` to `new`."""
    if new.is_system_entry:
        return []
    ended_generations = range(old.deleted_generations + 1, new.deleted_generations + 1)
    bucket_ids = [
        *old.stored_buckets(),
        *(Bucket(new.name, generation).bucket_id for generation in ended_generations),
    ]
    stored_buckets = new.stored_buckets()
    return [bucket_id for bucket_id in dict.fromkeys(bucket_ids) if bucket_id not in stored_buckets]


def has_records(view: View, bucket_id: bytes) -> bool:
    return next(view.keys("records", bucket_id), b"").startswith(bucket_id)


def scan_permissions(view: View, bucket_id: bytes) -> Iterator[Bucket]:
    """Yield the intact permission entries of a bucket, with tombstones."""
    for row, data in scan_prefix(view, "buckets", permissions_prefix(bucket_id).encode()):
        if state := STATE.decode_intact(row, data):
            yield state


# The functions that read the index raise `Corrupt`.


def list_resident_names(view: View) -> list[str]:
    return sorted(_NAME_CODEC.decode(*row) for row in scan_prefix(view, TABLE, _RESIDENT))


def read_uncleaned_buckets(view: View) -> dict[bytes, str]:
    """Return the names of the purged buckets that may still have records, by bucket id."""
    rows = scan_prefix(view, TABLE, _UNCLEANED)
    return {row[1:]: _NAME_CODEC.decode(row, data) for row, data in rows}


def mark_cleaned(txn: Transaction, bucket_id: bytes) -> None:
    txn.delete(TABLE, _UNCLEANED + bucket_id)


def is_purged(view: View, bucket_id: bytes) -> bool:
    return view.get(TABLE, _PURGED + bucket_id) is not None


def read_purged_name(view: View, bucket_id: bytes) -> str | None:
    return _NAME_CODEC.read(view, _PURGED + bucket_id)


def scan_by_name(
    view: View, prefix: str, start: bytes = b""
) -> Iterator[tuple[bytes, IndexedState]]:
    """Yield the positions and items in a range of `BY_NAME`."""
    for row, data in BY_NAME.scan(view, prefix, start):
        yield row[1:], _ITEM_CODEC.decode(row, data)


def list_by_day(view: View, prefix: str) -> list[str]:
    """Return the names in a range of `BY_DAY`."""
    names = []
    for row, _ in BY_DAY.scan(view, prefix):
        state = _ITEM_CODEC.read(view, BY_NAME.item_tag + row[1 + _DAY_BYTES :])
        if state is None:
            raise Corrupt(f"A row of {TABLE} is missing.")
        names.append(state.name)
    return names


@attrs.define
class IndexWriter:
    """Updates the index in a transaction. Call `flush` last. Raises `Corrupt`."""

    _txn: Transaction
    _changes: dict[HashTree, dict[str, RangeDigestSum]] = attrs.Factory(
        lambda: {BY_NAME: {}, BY_DAY: {}}
    )

    def update(self, old: Bucket, new: Bucket) -> None:
        """Index a changed state, and the permissions whose residence depends on it."""
        bucket_ids = self.mark_purged(old, new)
        for bucket_id in new.stored_buckets() if not new.is_system_entry else ():
            if is_purged(self._txn, bucket_id):  # A deletion has retained nothing.
                self._txn.delete(TABLE, _PURGED + bucket_id)
                mark_cleaned(self._txn, bucket_id)
                bucket_ids.append(bucket_id)
        self.put(new)
        for bucket_id in bucket_ids:
            for permission in list(scan_permissions(self._txn, bucket_id)):
                self.put(permission)

    def mark_purged(self, old: Bucket, new: Bucket) -> list[bytes]:
        """Record the generations that a change purges, and return their ids."""
        bucket_ids = list_purged_ids(old, new)
        for bucket_id in bucket_ids:
            _NAME_CODEC.write(self._txn, _PURGED + bucket_id, new.name)
            if bucket_id in old.stored_buckets() or has_records(self._txn, bucket_id):
                _NAME_CODEC.write(self._txn, _UNCLEANED + bucket_id, new.name)
        return bucket_ids

    def put(self, state: Bucket) -> None:
        bucket_id = bucket_id_of_permission(state.name)
        day = None
        if not must_stay_resident(state) or (bucket_id and is_purged(self._txn, bucket_id)):
            day = wall_ms_of(state.stamp) // _DAY_MS % 256**_DAY_BYTES
        self._replace_item(IndexedState(digest_state(state), state.name, day))

    def put_corrupt(self, name: str) -> None:
        """Index a corrupt row as resident, so that each start notices it."""
        self._replace_item(IndexedState(0, name, None))

    def flush(self) -> None:
        for tree, changes in self._changes.items():
            tree.add_sums(self._txn, changes)
            changes.clear()

    def _replace_item(self, new_item: IndexedState) -> None:
        txn = self._txn
        position = blake2b(new_item.name.encode(), digest_size=16).digest()
        row = BY_NAME.item_tag + position
        old_item = _ITEM_CODEC.read(txn, row)
        if old_item == new_item:
            return
        if old_item is not None:
            txn.delete(TABLE, self._count_item(position, old_item, -1))
        _ITEM_CODEC.write(txn, row, new_item)
        residence_row = self._count_item(position, new_item, 1)
        _NAME_CODEC.write(txn, residence_row, new_item.name if new_item.day is None else "")

    def _count_item(self, position: bytes, state: IndexedState, sign: int) -> bytes:
        """Add an item to the sums, or subtract it. Return the row that marks its residence."""
        change = RangeDigestSum(sign, sign * state.digest)
        self._add_change(BY_NAME, position, change)
        if state.day is None:
            return _RESIDENT + position
        day_position = state.day.to_bytes(_DAY_BYTES) + position
        self._add_change(BY_DAY, day_position, change)
        return BY_DAY.item_tag + day_position

    def _add_change(self, tree: HashTree, position: bytes, change: RangeDigestSum) -> None:
        changes = self._changes[tree]
        leaf = tree.leaf_of(position)
        changes[leaf] = change.plus(changes.get(leaf, RangeDigestSum()))
