"""An index of the keys this node owns, in the order of their positions in the hash space.

Anti-entropy needs the keys of one partition, or of one leaf of its Merkle tree. In table `places`
each of these is one range. A row key is the position of an object's key
(`dynamo.kernel.ring.ring.position`) followed by its row key in `records`. The value is a format
byte and the record's fingerprint (`dynamo.kernel.merkle`). If the object's key is too long to be
part of the row key, the value also has the bucket id and the key.

Successive writes have distant positions, so updating `places` at once would dirty one page for
each. Instead each commit adds one row to table `changes`, which names the keys it changed. Their
new fingerprints stay in memory (`KeyIndex.pending`) until many are written to `places` in order.
After a restart they are read from `changes`. So the index is complete after every commit, even if
the node crashes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import groupby
from operator import itemgetter

import msgspec
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt
from dynamo.kernel.merkle import TreeShape, fingerprint
from dynamo.kernel.model.record import Record
from dynamo.kernel.model.size_limits import VERSIONS_MANY
from dynamo.kernel.ring.ring import position
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.records import row_keys, stored_trees
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.row_codec import FORMAT, Codec
from dynamo.log import make_logger

PLACES = "places"
CHANGES = "changes"
FLUSH_ROWS = 512
"""Entries written by one job. This takes about a millisecond on the committer's thread."""

_HEAD = len(FORMAT)
_SHORT = _HEAD + 8
_POSITION = 8

log = make_logger()


class IndexEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An owned key and the fingerprint of its record."""

    bucket_id: bytes
    key: bytes

    fingerprint: int | None
    """None if the record was deleted."""


CHANGED: Codec[list[IndexEntry]] = Codec(list[IndexEntry])

IndexChange = tuple[bytes, IndexEntry, int]
"""The row key of an entry, the new entry, and by how much its fingerprint has changed."""

Moved = tuple[bytes, IndexEntry, int | None]
"""An `IndexChange` as a job knows it. The difference is None if the old record was corrupt."""


def index_row(bucket_id: bytes, key: bytes) -> bytes:
    """Return the row key in `places` for an object's key."""
    return position(bucket_id, key) + row_keys.row(bucket_id, key)


_GUARD = IndexEntry(bytes(row_keys.BASE_BYTES), b"guard 145583", None)
"""The deletion of a dummy key. Its hash begins with 22 zero bits, so it is flushed first."""

_GUARD_ROW = index_row(_GUARD.bucket_id, _GUARD.key)
_FIRST_CHANGE = (1).to_bytes(8)
_GUARDS = (
    (CHANGES, bytes(8), CHANGED.encode([_GUARD])),
    # The value names another key, so that a salvage drops the row instead of reporting a lost file.
    (PLACES, _GUARD_ROW, FORMAT + bytes(8 + row_keys.BASE_BYTES)),
)


def put_guards(txn: Transaction) -> None:
    """Write an index row for a dummy key, and log its deletion as change 0.

    This release skips both rows. Releases before 0.5.0 do not maintain the stored trees, and apply
    the deletion in their first transaction that changes `places`. So does every salvage.
    """
    for guard in _GUARDS:
        txn.put(*guard)


def has_guards(view: View) -> bool:
    """Return False if `places` may have been changed without updating the stored trees."""
    return all(view.get(table, row) == value for table, row, value in _GUARDS)


def update_index(
    effects: CommitEffects, bucket_id: bytes, key: bytes, old: Record | None, new: Record
) -> None:
    """Add a change of an owned record to the effects of a job. `new` is `EMPTY` if the record was
    deleted. `old` is None if the old row was corrupt, and the difference is then computed after the
    commit."""
    if len(new.versions) > VERSIONS_MANY or (old and len(old.versions) > VERSIONS_MANY):
        effects.crowded.append((bucket_id, key, len(new.versions)))
    where = index_row(bucket_id, key)
    now = fingerprint(where, new) if new.has_history() else None
    if old is None:
        effects.moved.append((where, IndexEntry(bucket_id, key, now), None))
        return
    before = fingerprint(where, old) if old.has_history() else None
    if now != before:
        delta = (now or 0) - (before or 0)
        effects.moved.append((where, IndexEntry(bucket_id, key, now), delta))


def put_rows(
    txn: Transaction, rows: Iterable[tuple[bytes, IndexEntry]], copies: Mapping[bytes, int]
) -> None:
    """Write entries to `places` and update the stored trees.

    `copies` has replication factors by bucket id.
    """
    changes = []
    for where, entry in rows:
        changes.append((where, entry.bucket_id, stored_fingerprint(txn, where), entry.fingerprint))
        _write_row(txn, where, entry)
    stored_trees.apply_changes(txn, changes, copies)


def put_row(txn: Transaction, where: bytes, entry: IndexEntry) -> None:
    put_rows(txn, [(where, entry)], {})


def stored_fingerprint(view: View, where: bytes) -> int | None:
    """Return the fingerprint in a row of `places`, or None if the row does not exist."""
    value = view.get(PLACES, where)
    return None if value is None else int.from_bytes(value[_HEAD:_SHORT])


def _write_row(txn: Transaction, where: bytes, entry: IndexEntry) -> None:
    if entry.fingerprint is None:
        txn.delete(PLACES, where)
        return
    value = FORMAT + entry.fingerprint.to_bytes(8, "big")
    if len(entry.key) > row_keys.SEGMENT:
        value += entry.bucket_id + entry.key
    txn.put(PLACES, where, value)


def read_row(where: bytes, value: bytes) -> IndexEntry:
    """Return the entry in a row of `places`. Raises `Corrupt`."""
    if value[:_HEAD] != FORMAT or len(value) < _SHORT:
        raise Corrupt(f"A key index row has the unknown format {value[:_HEAD].hex() or 'none'}.")
    named = where[_POSITION:] if len(value) == _SHORT else value[_SHORT:]
    bucket_id, key = named[: row_keys.BASE_BYTES], named[row_keys.BASE_BYTES :]
    return IndexEntry(bucket_id, key, int.from_bytes(value[_HEAD:_SHORT], "big"))


def walk_rows(
    view: View, start: bytes, stop: bytes | None = None
) -> Iterator[tuple[bytes, IndexEntry]]:
    """Yield the row key and entry of each row in [start, stop), in order. Skip corrupt rows."""
    for where, value in view.scan(PLACES, start, stop):
        try:
            if where != _GUARD_ROW:
                yield where, read_row(where, value)
        except Corrupt as error:
            log.error(
                "A key is missing from the Merkle trees because its row is corrupt: {why}",
                why=error,
            )


class KeyIndex:
    """The key index of one node: table `places`, and the changes that are not written there yet."""

    def __init__(self, view: View) -> None:
        self.pending: dict[bytes, IndexEntry] = {}
        """The entries that are newer than table `places`, by row key."""
        self._in_order: list[bytes] | None = None
        """The row keys of `pending` in order, or None if they have to be sorted again."""
        self._sequence = 0
        """The number of the last row in `changes`."""
        self._sweep: list[bytes] = []
        """The row keys that the present sweep of `flush` has yet to write, the last one first."""
        self._swept: int | None = None
        """The last row of `changes` that the present sweep makes superfluous. None between two
        sweeps."""
        self._deleted = 0
        """The last row of `changes` that a sweep has deleted."""
        for number, data in view.scan(CHANGES, _FIRST_CHANGE):
            self._sequence = int.from_bytes(number, "big")
            for entry in CHANGED.decode(data):
                self.pending[index_row(entry.bucket_id, entry.key)] = entry

    # Called on the committer's thread.

    def name_changes(self, txn: Transaction, changed: list[IndexEntry]) -> None:
        """Store which keys the running commit changes, at its end."""
        self._sequence += 1
        txn.put(CHANGES, self._sequence.to_bytes(8, "big"), CHANGED.encode(changed))

    # Called in the reactor's thread.

    @property
    def is_behind(self) -> bool:
        """True if `flush` has something to write or to delete.

        An entry may change while a sweep writes it. Then nothing is pending after the sweep, but
        the row of `changes` that names the entry is still there.
        """
        return bool(self.pending) or self._sequence > self._deleted

    def apply(self, moved: Iterable[Moved], view: Callable[[], View]) -> list[IndexChange]:
        """Take over the changes of a committed job. Return them with all differences filled in."""
        self._in_order = None
        changes = []
        for where, entry, delta in moved:
            if delta is None:
                delta = (entry.fingerprint or 0) - self._present_fingerprint(where, view())
            self.pending[where] = entry
            changes.append((where, entry, delta))
        return changes

    def _present_fingerprint(self, where: bytes, view: View) -> int:
        """Return the present fingerprint of an entry, or 0 if there is none."""
        entry = self.pending.get(where)
        return (stored_fingerprint(view, where) if entry is None else entry.fingerprint) or 0

    def entries(
        self,
        view: View,
        shape: TreeShape,
        partition: int,
        leaves: Sequence[int],
        after: bytes = b"",
    ) -> Iterator[tuple[bytes, IndexEntry]]:
        """Yield the entries of some leaves of a partition, in order, with their row keys.

        `leaves` must ascend. Entries up to the row `after` are left out.
        """
        for first, last in _stretches(leaves):
            start, stop = shape.bounds(partition, first)[0], shape.bounds(partition, last)[1]
            start = max(start, after + b"\x00") if after else start
            if stop is None or start < stop:
                yield from self._between(view, start, stop)

    def _between(
        self, view: View, start: bytes, stop: bytes | None
    ) -> Iterator[tuple[bytes, IndexEntry]]:
        """Yield the entries in [start, stop), in order. Pending ones replace those in the table."""
        pending = self.pending
        written = (row for row in walk_rows(view, start, stop) if row[0] not in pending)
        waiting = [(where, pending[where]) for where in self._pending_in(start, stop)]
        for where, entry in merge(written, waiting, key=itemgetter(0)):
            if entry.fingerprint is not None:
                yield where, entry

    def flush(self, committer: GroupCommitter, copies_of: Callable[[bytes], int]) -> Deferred[bool]:
        """Write the next part of `pending` to `places`. The Deferred fires with True if more is
        left to do.

        A sweep writes all entries that were pending when it began, in order. Then it deletes the
        rows of `changes` that named them. Do not call this again before the Deferred has fired.
        """
        if self._swept is None:
            # The number comes from a job. When its Deferred fires, all changes up to that number
            # have reached `pending`.
            return committer.submit(frees_space(lambda txn: self._sequence), self._begin_sweep)
        some = [(where, self.pending[where]) for where in self._sweep[-FLUSH_ROWS:][::-1]]
        last = len(self._sweep) <= FLUSH_ROWS
        upto = self._swept
        copies = {each: copies_of(each) for each in {entry.bucket_id for _, entry in some}}

        @frees_space
        def job(txn: Transaction) -> None:
            put_rows(txn, some, copies)
            if last:
                stop = (upto + 1).to_bytes(8, "big")
                for number in [number for number, _ in txn.scan(CHANGES, _FIRST_CHANGE, stop)]:
                    txn.delete(CHANGES, number)

        def took(_: None) -> bool:
            if last:
                self._deleted, self._swept = upto, None
            del self._sweep[-FLUSH_ROWS:]
            for where, entry in some:
                if self.pending.get(where) is entry:  # Otherwise the key has changed again.
                    del self.pending[where]
            self._in_order = None
            return not last

        return committer.submit(job, took)

    def _begin_sweep(self, sequence: int) -> bool:
        """Start a sweep. Every change that the rows of `changes` up to `sequence` name is in
        `pending` or already written."""
        self._swept = sequence
        self._sweep = sorted(self.pending, reverse=True)
        return True

    def _pending_in(self, start: bytes, stop: bytes | None) -> list[bytes]:
        if self._in_order is None:
            self._in_order = sorted(self.pending)
        order = self._in_order
        end = len(order) if stop is None else bisect_left(order, stop)
        return order[bisect_left(order, start) : end]


def _stretches(leaves: Sequence[int]) -> Iterator[tuple[int, int]]:
    """Yield the first and the last leaf of each run of neighbours. One scan covers a run."""
    for _, run in groupby(enumerate(leaves), key=lambda numbered: numbered[1] - numbered[0]):
        neighbours = [leaf for _, leaf in run]
        yield neighbours[0], neighbours[-1]
