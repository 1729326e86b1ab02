"""An index of the owned keys and their fingerprints, ordered by hash position.

In table `places`, each partition and each Merkle leaf is one range. A row key is the key's hash
position plus its row key in `records`. The value is a format byte and the fingerprint, followed by
bucket id and key if the key is long.

Updating `places` on every write would dirty one page per key. Each commit therefore appends one row
to the log table `changes`. The entries stay in `KeyIndex.pending` until they are flushed in order,
and a restart replays the log.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import groupby, islice
from operator import itemgetter

import msgspec
from twisted.internet.defer import Deferred

from dynamo.api.partitions import position
from dynamo.errors import Corrupt
from dynamo.kernel.merkle import TreeShape, fingerprint
from dynamo.kernel.model.record import Record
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
"""Index entries flushed per commit job."""

TRUNCATED_ROWS = 10_000
"""Log rows deleted per commit job."""

_FORMAT_BYTES = len(FORMAT)
_SHORT_VALUE_BYTES = _FORMAT_BYTES + 8
_POSITION_BYTES = 8

log = make_logger()


class IndexEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An owned key and the fingerprint of its record."""

    bucket_id: bytes
    key: bytes

    fingerprint: int | None
    """None if the record was deleted."""


CHANGES_CODEC: Codec[list[IndexEntry]] = Codec(list[IndexEntry])

IndexChange = tuple[bytes, IndexEntry, int]
"""An index key, its new entry, and the fingerprint delta."""

UncommittedChange = tuple[bytes, IndexEntry, int | None]
"""An `IndexChange` before its commit. The delta is None if the old record was corrupt."""


def index_row(bucket_id: bytes, key: bytes) -> bytes:
    """Return the row key in `places` for an object's key."""
    return position(bucket_id, key) + row_keys.row_key(bucket_id, key)


SENTINEL = IndexEntry(bytes(row_keys.BASE_BYTES), b"guard 145583", None)
"""The deletion of a dummy key (`old_formats.sentinel_rows`). Its hash begins with 22 zero bits, so
it is flushed first."""

SENTINEL_ROW = index_row(SENTINEL.bucket_id, SENTINEL.key)

_FIRST_CHANGE = (1).to_bytes(8)
"""Row 0 of the log belongs to `SENTINEL`."""


def update_index(
    effects: CommitEffects, bucket_id: bytes, key: bytes, old: Record | None, new: Record
) -> None:
    """Add an index change to `effects`. `new` is `EMPTY` if deleted, and `old` None if corrupt."""
    index_key = index_row(bucket_id, key)
    new_fingerprint = fingerprint(index_key, new) if new.has_history() else None
    if old is None:
        effects.index_changes.append((index_key, IndexEntry(bucket_id, key, new_fingerprint), None))
        return
    old_fingerprint = fingerprint(index_key, old) if old.has_history() else None
    if new_fingerprint != old_fingerprint:
        delta = (new_fingerprint or 0) - (old_fingerprint or 0)
        effects.index_changes.append(
            (index_key, IndexEntry(bucket_id, key, new_fingerprint), delta)
        )


def put_rows(
    txn: Transaction, rows: Iterable[tuple[bytes, IndexEntry]], copies: Mapping[bytes, int]
) -> None:
    """Write entries to `places` and update the stored trees.

    `copies` has replication factors by bucket id.
    """
    changes = []
    for index_key, entry in rows:
        changes.append(
            (index_key, entry.bucket_id, stored_fingerprint(txn, index_key), entry.fingerprint)
        )
        write_row(txn, index_key, entry)
    stored_trees.apply_changes(txn, changes, copies)


def stored_fingerprint(view: View, index_key: bytes) -> int | None:
    """Return the fingerprint in a row of `places`, or None if the row does not exist."""
    value = view.get(PLACES, index_key)
    return None if value is None else int.from_bytes(value[_FORMAT_BYTES:_SHORT_VALUE_BYTES])


def write_row(txn: Transaction, index_key: bytes, entry: IndexEntry) -> None:
    if entry.fingerprint is None:
        txn.delete(PLACES, index_key)
        return
    value = FORMAT + entry.fingerprint.to_bytes(8, "big")
    if len(entry.key) > row_keys.SEGMENT_BYTES:
        value += entry.bucket_id + entry.key
    txn.put(PLACES, index_key, value)


def read_row(index_key: bytes, value: bytes) -> IndexEntry:
    """Return the entry in a row of `places`. Raises `Corrupt`."""
    if value[:_FORMAT_BYTES] != FORMAT or len(value) < _SHORT_VALUE_BYTES:
        raise Corrupt(
            f"A key index row has the unknown format {value[:_FORMAT_BYTES].hex() or 'none'}."
        )
    full_key = (
        index_key[_POSITION_BYTES:]
        if len(value) == _SHORT_VALUE_BYTES
        else value[_SHORT_VALUE_BYTES:]
    )
    bucket_id = full_key[: row_keys.BASE_BYTES]
    key = full_key[row_keys.BASE_BYTES :]
    return IndexEntry(
        bucket_id, key, int.from_bytes(value[_FORMAT_BYTES:_SHORT_VALUE_BYTES], "big")
    )


def walk_rows(
    view: View, start: bytes, stop: bytes | None = None
) -> Iterator[tuple[bytes, IndexEntry]]:
    """Yield the row key and entry of each row in [start, stop), in order. Skip corrupt rows."""
    for index_key, value in view.scan(PLACES, start, stop):
        try:
            if index_key != SENTINEL_ROW:
                yield index_key, read_row(index_key, value)
        except Corrupt as error:
            log.error(
                "A key is missing from the Merkle trees because its row is corrupt: {why}",
                why=error,
            )


def _truncate_log(txn: Transaction, last_sequence: int) -> bool:
    """Delete the oldest rows of the log. Return True if none is left up to `last_sequence`."""
    rows = txn.scan(CHANGES, _FIRST_CHANGE, (last_sequence + 1).to_bytes(8, "big"))
    log_keys = [log_key for log_key, _ in islice(rows, TRUNCATED_ROWS)]
    for log_key in log_keys:
        txn.delete(CHANGES, log_key)
    return len(log_keys) < TRUNCATED_ROWS


class KeyIndex:
    """One node's key index: table `places` plus the unflushed changes."""

    def __init__(self, view: View) -> None:
        self.pending: dict[bytes, IndexEntry] = {}
        """The entries that are newer than table `places`, by row key."""
        self.logged_count = 0
        """The entries logged since the last flush began. A key counts each time that it changes."""
        self._sorted_keys: list[bytes] | None = None
        """The row keys of `pending` in order, or None if they have to be sorted again."""
        self._sequence = 0
        """The number of the last row in `changes`."""
        self._flush_keys: list[bytes] = []
        """The index keys that the running flush has yet to write, in reverse order."""
        self._flush_sequence: int | None = None
        """The last row of `changes` that the running flush covers, or None between flushes."""
        self._truncated_sequence = 0
        """The last row of `changes` that a flush has deleted."""
        for log_key, data in view.scan(CHANGES, _FIRST_CHANGE):
            self._sequence = int.from_bytes(log_key, "big")
            for entry in CHANGES_CODEC.decode(data):
                self.pending[index_row(entry.bucket_id, entry.key)] = entry
                self.logged_count += 1

    # Called on the committer's thread.

    def log_index_changes(self, txn: Transaction, entries: list[IndexEntry]) -> None:
        """Append the running commit's index changes to the log."""
        self._sequence += 1
        txn.put(CHANGES, self._sequence.to_bytes(8, "big"), CHANGES_CODEC.encode(entries))

    # Called in the reactor's thread.

    @property
    def is_behind(self) -> bool:
        """True if entries are unflushed, or if log rows of already flushed entries remain."""
        return bool(self.pending) or self._sequence > self._truncated_sequence

    def apply(
        self, job_changes: Iterable[UncommittedChange], open_view: Callable[[], View]
    ) -> list[IndexChange]:
        """Add a committed job's changes to `pending`. Return them with all deltas computed."""
        self._sorted_keys = None
        changes = []
        for index_key, entry, delta in job_changes:
            if delta is None:
                old_entry = self.pending.get(index_key)
                old_fingerprint = (
                    stored_fingerprint(open_view(), index_key)
                    if old_entry is None
                    else old_entry.fingerprint
                )
                delta = (entry.fingerprint or 0) - (old_fingerprint or 0)
            self.pending[index_key] = entry
            changes.append((index_key, entry, delta))
        self.logged_count += len(changes)
        return changes

    def entries(
        self,
        view: View,
        shape: TreeShape,
        partition: int,
        leaves: Sequence[int],
        after: bytes = b"",
    ) -> Iterator[tuple[bytes, IndexEntry]]:
        """Yield the index keys and entries of the ascending `leaves`, starting after `after`."""
        for first_leaf, last_leaf in _consecutive_runs(leaves):
            start = shape.bounds(partition, first_leaf)[0]
            stop = shape.bounds(partition, last_leaf)[1]
            start = max(start, after + b"\x00") if after else start
            if stop is None or start < stop:
                yield from self._scan_range(view, start, stop)

    def _scan_range(
        self, view: View, start: bytes, stop: bytes | None
    ) -> Iterator[tuple[bytes, IndexEntry]]:
        """Yield the entries in [start, stop), in order. Pending ones replace those in the table."""
        pending = self.pending
        stored_rows = (row for row in walk_rows(view, start, stop) if row[0] not in pending)
        pending_rows = [
            (index_key, pending[index_key]) for index_key in self._pending_keys_in(start, stop)
        ]
        for index_key, entry in merge(stored_rows, pending_rows, key=itemgetter(0)):
            if entry.fingerprint is not None:
                yield index_key, entry

    def flush(self, committer: GroupCommitter, copies_of: Callable[[bytes], int]) -> Deferred[bool]:
        """Write a batch of `pending` to `places`. Fires with True if more remains. Not reentrant.

        A flush covers the entries pending at its start, and finally truncates the log.
        """
        if self._flush_sequence is None:
            # Read the sequence number in a job, so that all changes up to it have reached
            # `pending`.
            return committer.submit(frees_space(lambda txn: self._sequence), self._begin_flush)
        batch = [
            (index_key, self.pending[index_key])
            for index_key in self._flush_keys[-FLUSH_ROWS:][::-1]
        ]
        is_last_batch = len(self._flush_keys) <= FLUSH_ROWS
        last_sequence = self._flush_sequence
        copies = {
            bucket_id: copies_of(bucket_id) for bucket_id in {entry.bucket_id for _, entry in batch}
        }

        @frees_space
        def job(txn: Transaction) -> bool:
            put_rows(txn, batch, copies)
            return is_last_batch and _truncate_log(txn, last_sequence)

        def finish_batch(is_done: bool) -> bool:
            if is_done:
                self._truncated_sequence = last_sequence
                self._flush_sequence = None
            del self._flush_keys[-FLUSH_ROWS:]
            for index_key, entry in batch:
                if self.pending.get(index_key) is entry:  # Otherwise the key has changed again.
                    del self.pending[index_key]
            self._sorted_keys = None
            return not is_done

        return committer.submit(job, finish_batch)

    def _begin_flush(self, sequence: int) -> bool:
        """Start a flush that covers the log up to `sequence`."""
        self._flush_sequence = sequence
        self.logged_count = 0
        self._flush_keys = sorted(self.pending, reverse=True)
        return True

    def _pending_keys_in(self, start: bytes, stop: bytes | None) -> list[bytes]:
        if self._sorted_keys is None:
            self._sorted_keys = sorted(self.pending)
        sorted_keys = self._sorted_keys
        end = len(sorted_keys) if stop is None else bisect_left(sorted_keys, stop)
        return sorted_keys[bisect_left(sorted_keys, start) : end]


def _consecutive_runs(leaves: Sequence[int]) -> Iterator[tuple[int, int]]:
    """Yield the first and last leaf of each consecutive run."""
    for _, run in groupby(enumerate(leaves), key=lambda pair: pair[1] - pair[0]):
        run_leaves = [leaf for _, leaf in run]
        yield run_leaves[0], run_leaves[-1]
