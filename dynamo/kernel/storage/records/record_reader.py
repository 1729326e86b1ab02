"""The reads of a node's records: the half of `RecordStore` that changes nothing.

- A read sees the last commit. It merges the owned record with the one held as fallback.
- While the row of a key is corrupt, reads of the key fail
  (`dynamo.kernel.storage.records.record_rows`).
- `read` waits for the disk in the calling thread. Requests use `fetch`, which does so only if the
  disk is fast or the record is in memory. Otherwise another thread loads the record first.
  `_would_wait` alone decides that.
- A *brief* read may leave out the lists of chunks, if one is long
  (`dynamo.kernel.storage.row_summaries`). `chunks_of` returns a part of such a list.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Protocol, TypeVar

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, StorageFault
from dynamo.kernel.model.chunk_spans import ChunkList, chunks_in
from dynamo.kernel.model.record import EMPTY, Record, RecordId
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.engine import Engine, View
from dynamo.kernel.storage.disk.preloader import NOTED_S, Preloader
from dynamo.kernel.storage.records import bodies, bucket_sizes, fragment_rows, record_rows, row_keys
from dynamo.kernel.storage.records.bucket_sizes import BucketSize
from dynamo.kernel.storage.records.hints import HintStore
from dynamo.kernel.storage.records.hooks import FileCounter
from dynamo.kernel.storage.records.record_rows import HELD, RECORDS, TABLES, load_row
from dynamo.kernel.storage.row_codec import RECORD_ROWS, SEAL_BYTES

CORRUPT_ROW = b"\x00"
"""Sent in place of a record whose body is corrupt. No row has this format."""

T = TypeVar("T")

_decode_owned = RECORD_ROWS[RECORDS].decode_brief


@attrs.define(eq=False)
class BegunRead:
    """The read of a file. Its record is in memory, and its body on the way there."""

    _engine: Engine
    _preloader: Preloader
    _row: bytes
    _record: Record
    """The record without its bodies."""

    _body: int
    """The number under which the engine reads the body."""

    _began: float

    def finish(self) -> Record:
        """Return the record with its bodies. Wait for the disk if necessary.

        Raises `Corrupt` if the body is damaged, or was deleted in the meantime.
        """
        has_ended = self._engine.has_read(self._body)
        record = bodies.join(self._engine.view(), RECORDS, self._row, self._record)
        self._preloader.note_background_read(self._began, has_ended)
        return record


class DamageWatcher(Protocol):
    """Is told of the damage on this disk.

    Implemented by `dynamo.kernel.repair.corruption_repair.CorruptionRepair`.
    """

    def record_corrupt(self, bucket_id: bytes, key: bytes) -> None:
        """Note that a key's record is corrupt. Each read that fails calls this."""

    def chunk_intact(self, digest: bytes) -> None:
        """Learn that a chunk has been written successfully."""

    def chunk_corrupt(self, digest: bytes, error: StorageFault) -> None:
        """Note that a chunk is corrupt or missing."""

    def count_corruption(self, kind: str) -> None:
        """Count one thing that was found corrupt for the first time, such as a "record"."""


@attrs.define
class RecordReader:
    """Reads the records of one node."""

    engine: Engine

    preloader: Preloader
    """Reads records in another thread, so that the reactor's thread does not wait for the disk."""

    buckets: BucketTable

    hints: HintStore = attrs.field(init=False)

    counter: FileCounter | None = attrs.field(default=None, init=False)
    """Set by the feature whose files have several records, before the node starts."""

    damage_watchers: list[DamageWatcher] = attrs.field(factory=list, init=False)

    def __attrs_post_init__(self) -> None:
        self.hints = HintStore(self.engine.view())

    def request_repair(self, bucket_id: bytes, key: bytes) -> None:
        """Have the record of a key repaired, because it has turned out to be corrupt."""
        for watcher in self.damage_watchers:
            watcher.record_corrupt(bucket_id, key)

    def request_chunk_repair(self, digest: bytes, error: StorageFault) -> None:
        """Have a chunk fetched from other nodes, because it could not be read."""
        for watcher in self.damage_watchers:
            watcher.chunk_corrupt(digest, error)

    # Reads that keep the reactor's thread away from a slow disk.

    def fetch(
        self,
        bucket_id: bytes,
        key: bytes,
        *,
        whole: bool = True,
        replaces: bool = False,
        brief: bool = False,
    ) -> Record | Deferred[Record]:
        """Return what `read` returns, or a Deferred of it if another thread has to load it first.

        For a write that `replaces` the record, return the record of `read_replaced`.
        """
        if self._would_wait(bucket_id, key, whole):
            loaded = self.load([(bucket_id, key)], whole=whole)
            return loaded.addCallback(
                lambda _: self._read_for(bucket_id, key, whole, replaces, brief)
            )
        return self._read_for(bucket_id, key, whole, replaces, brief)

    def when_loaded(self, wanted: Sequence[RecordId], answer: Callable[[], T]) -> T | Deferred[T]:
        """Call `answer`, which reads records without their content, as soon as that is quick."""
        if self._would_wait(*wanted[0], False):
            return self.load(wanted, whole=False).addCallback(lambda _: answer())
        return answer()

    async def wait_until_loaded(self, bucket_id: bytes, key: bytes) -> None:
        """Return as soon as it is quick to read a record without its content."""
        if self._would_wait(bucket_id, key, False):
            await self.load([(bucket_id, key)], whole=False)

    def read_if_loaded(self, bucket_id: bytes, key: bytes) -> Record:
        """Return a record without its content if that is quick, else `EMPTY`. Raises `Corrupt`."""
        if self._would_wait(bucket_id, key, False):
            return EMPTY
        return self.read(bucket_id, key, whole=False)

    def begin_read(self, bucket_id: bytes, key: bytes) -> BegunRead | None:
        """Read the record of a file, and let a fast disk read its body while the node goes on.

        This pays if the node also has to ask others. Return None if the body is in memory anyway,
        or if the disk is so slow that another thread has to wait for it. Then use `fetch`.
        """
        preloader = self.preloader
        is_worth = preloader.looks_left > 0 and preloader.is_disk_read
        if not is_worth or preloader.is_needed or self.hints.has_any():
            return None
        row, began = row_keys.row(bucket_id, key), preloader.seconds()
        try:
            record = _load_brief(self.engine.view_in_place(), RECORDS, row, key)
        except Corrupt:
            return None  # An ordinary read reports this.
        if any(version.chunk_size for version in record.versions):
            return None
        body_rows = [body_row for body_row, _ in bodies.stored_apart(RECORDS, row, record)]
        number = max(
            [self.engine.begin_read(bodies.BODIES, body_row) for body_row in body_rows], default=0
        )
        now = preloader.seconds()
        if now - began > NOTED_S:
            preloader.note_read(began)  # Pages of the index were missing.
        if not number:
            preloader.looks_left -= 1
            return None
        return BegunRead(self.engine, preloader, row, record, number, now)

    def _would_wait(self, bucket_id: bytes, key: bytes, whole: bool) -> bool:
        """Return True if `read` would probably wait long for the disk.

        The record itself shares a page with others and is often read, so it is nearly always in
        memory. The body of a file has pages of its own.
        """
        if not self.preloader.is_needed:
            return False
        if self.preloader.is_index_cold:
            return True
        if not whole:
            return False
        view, row = self.engine.view_in_place(), row_keys.row(bucket_id, key)
        for table in self._tables():
            try:
                record = _load_brief(view, table, row, key)
            except Corrupt:
                continue  # The caller reports this when it reads the record.
            for body_row, size in bodies.stored_apart(table, row, record):
                if not self.engine.has_loaded(bodies.BODIES, body_row, size):
                    return True
        return False

    def _read_for(
        self, bucket_id: bytes, key: bytes, whole: bool, replaces: bool, brief: bool
    ) -> Record:
        if replaces:
            return self.read_replaced(bucket_id, key, whole=whole)[0]
        return self.read(bucket_id, key, whole=whole, brief=brief)

    # Reads in the calling thread.

    def read(
        self, bucket_id: bytes, key: bytes, *, whole: bool = True, brief: bool = False
    ) -> Record:
        """Return the record of a key, or `EMPTY` if nothing is known of it. Raises `Corrupt`.

        Unless `whole`, the versions come without their content, which saves reads of the disk.
        """
        began, load = self.preloader.seconds(), _load_brief if brief or not whole else load_row
        try:
            view, row = self.engine.view_in_place(), row_keys.row(bucket_id, key)
            record = load(view, RECORDS, row, key)
            if whole:
                record = bodies.join(view, RECORDS, row, record)
            if self.hints.has_any():
                held = load(view, HELD, row, key)
                if held.has_history():
                    held = bodies.join(view, HELD, row, held) if whole else held
                    record = self._join(bucket_id, record, held)
        except Corrupt:
            self.request_repair(bucket_id, key)
            raise
        if not whole:
            record = record.strip()
        if self.preloader.seconds() - began > NOTED_S:
            self.preloader.note_read(began, bodies.pages(record))
        return record

    def chunks_of(
        self, bucket_id: bytes, key: bytes, version_id: str, start: int, stop: int
    ) -> ChunkList:
        """Return at least those chunks of a version that have its bytes from `start` up to `stop`.

        Raises `MissingChunks` if the version is not here, and `Corrupt`.
        """
        view, row = self.engine.view_in_place(), row_keys.row(bucket_id, key)
        for table in self._tables():
            data = view.get(table, row) or b""
            if outline := RECORD_ROWS[table].outline(row, data):
                found = outline.chunks_of(memoryview(data)[SEAL_BYTES:], version_id, start, stop)
                if found is not None:
                    return found
        return chunks_in(self.read(bucket_id, key), version_id)

    def read_replaced(
        self, bucket_id: bytes, key: bytes, *, whole: bool = True
    ) -> tuple[Record, bool]:
        """Return the record that a write replaces, and True if it is lost.

        A record is lost if it is corrupt and no node can repair it. What was merged into it since
        is returned then. Raises `Corrupt` if it may still be repaired.
        """
        try:
            return self.read(bucket_id, key, whole=whole), False
        except Corrupt:
            view, record = self.engine.view(), EMPTY
            for table in TABLES:
                kept = record_rows.look_whole(view, table, bucket_id, key)
                if kept.is_corrupt and not kept.is_unrecoverable:
                    raise
                record = self._join(bucket_id, record, kept.record)
            return record if whole else record.strip(), True

    def read_owned_and_held(
        self, bucket_id: bytes, key: bytes, *, whole: bool = True
    ) -> tuple[Record, Record, tuple[str, ...]]:
        """Return a key's owned record, the record held as fallback, and the targets of hints.

        Unless `whole`, the versions come without their content.
        """
        view, row = self.engine.view(), row_keys.row(bucket_id, key)
        owned, held = load_row(view, RECORDS, row, key), load_row(view, HELD, row, key)
        if whole:
            owned = bodies.join(view, RECORDS, row, owned)
            held = bodies.join(view, HELD, row, held)
        else:
            owned, held = owned.strip(), held.strip()
        return owned, held, self.hints.targets_of(view, bucket_id, key)

    def scan(
        self,
        bucket_id: bytes,
        after: bytes,
        prefix: bytes,
        corrupt: set[bytes] | None = None,
        view: View | None = None,
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield the keys after `after` that begin with `prefix`, with their records, in byte order.

        The records are brief. Owned ones and those held as fallback are merged. The iterator is
        valid until control returns to the reactor. A corrupt record is reported for repair, and
        raises `Corrupt`. With a set `corrupt`, its key is only added to that, and comes with an
        empty record. Any thread may then call this. Short scans are quicker if they share a `view`.
        """
        view = view or self.engine.view_in_place()
        start = max(after + b"\x00" if after else b"", prefix)
        rows: Iterator[tuple[bytes, Any]]
        decode: Callable[[bytes, Any], Record]
        if self.hints.has_any():
            rows = row_keys.in_step([row_keys.walk(view, t, bucket_id, start) for t in TABLES])
            decode = partial(self._join_rows, bucket_id)
        else:  # This is the usual case, and listings go through many keys.
            rows, decode = row_keys.walk(view, RECORDS, bucket_id, start), _decode_owned
        found: Any
        for key, found in rows:
            if not key.startswith(prefix):
                return
            try:
                record = decode(row_keys.row(bucket_id, key), found)
            except Corrupt:
                if corrupt is None:
                    self.request_repair(bucket_id, key)
                    raise record_rows.corrupt_record(key) from None
                corrupt.add(key)
                record = EMPTY
            yield key, record

    def _join_rows(self, bucket_id: bytes, row: bytes, found: list[tuple[int, bytes]]) -> Record:
        """Return the brief record in the rows of a key. Each comes with the number of its table."""
        records = [RECORD_ROWS[TABLES[number]].decode_brief(row, data) for number, data in found]
        return self._join(bucket_id, *records) if len(records) > 1 else records[0]

    def rows_to_send(self, wanted: Sequence[tuple[bytes, bytes]], bytes_max: int) -> list[bytes]:
        """Return the rows of owned records with all their bodies, as `Pull` sends them.

        `wanted` has bucket ids and keys. The last ones are left out when the rows before them have
        `bytes_max` bytes. A key without a record has the row b"". A corrupt row is returned as it
        is, so that the other node notices. Any thread may call this.
        """
        found: list[bytes] = []
        size = 0
        for bucket_id, key in wanted:
            found.append(self._row_to_send(row_keys.row(bucket_id, key)))
            size += len(found[-1])
            if size >= bytes_max:
                break
        return found

    def _row_to_send(self, row: bytes) -> bytes:
        view = self.engine.view()
        data = view.get(RECORDS, row) or b""
        if not data:
            return data
        kept = record_rows.decode(RECORDS, row, data)
        if kept.is_corrupt or not bodies.is_separated(kept.record):
            return data
        try:
            return RECORD_ROWS[RECORDS].encode_to_send(
                row, bodies.join(view, RECORDS, row, kept.record)
            )
        except Corrupt:
            return CORRUPT_ROW

    def totals(self) -> tuple[int, int]:
        """Return the number of owned keys with a live version, and the bytes of their versions."""
        return bucket_sizes.totals(self.engine.view())

    def is_empty(self) -> bool:
        """Return True if this node has no owned key with a live version, and no fragment."""
        return not (self.totals()[0] or fragment_rows.bucket_ids(self.engine.view()))

    def bucket_sizes(self) -> dict[bytes, BucketSize]:
        return bucket_sizes.read_sizes(self.engine.view())

    def list_sizes(self) -> tuple[tuple[bytes, int, int], ...]:
        """Return `BucketSizesReply.sizes`, in which the bytes of a restored version count once."""
        repeated = self.counter.repeated_bytes(self.engine.view()) if self.counter else {}
        return tuple(
            (bucket_id, files, max(size - repeated.get(bucket_id, 0), 0))
            for bucket_id, (files, _, size) in self.bucket_sizes().items()
        )

    def list_hidden(self) -> tuple[tuple[bytes, int, bool], ...]:
        """Return `BucketSizesReply.hidden`."""
        return self.counter.hidden_records(self.engine.view()) if self.counter else ()

    # Loads in another thread. Background work, which reads what is seldom used, always does this.

    def load(
        self, wanted: Iterable[RecordId], *, whole: bool = True, bytes_max: int = 0
    ) -> Deferred[None]:
        """Read the records of some keys in another thread, so that they are in memory afterwards.

        `wanted` has bucket ids and keys. If `bytes_max` is given, the last keys are left out when
        the files before them have so many bytes.
        """

        def read() -> None:
            size = 0
            for bucket_id, key in wanted:
                # A corrupt record is noticed when the caller reads it.
                with suppress(Corrupt):
                    size += self._load(bucket_id, key, whole)
                if bytes_max and size >= bytes_max:
                    return

        return self.preloader.load(read)

    def load_range(self, bucket_id: bytes, after: bytes, limit: int) -> Deferred[None]:
        """Read the next keys after `after` in another thread, so that they are in memory for
        `scan`.

        `scan` looks at one more key than its caller uses, so that one is read too.
        """

        def read() -> None:
            view = self.engine.view()
            for table in TABLES:
                deque(islice(row_keys.walk(view, table, bucket_id, after), limit + 1), maxlen=0)

        return self.preloader.load(read)

    def _load(self, bucket_id: bytes, key: bytes, whole: bool) -> int:
        """Read a record in the calling thread. Return the size of its versions."""
        view, row = self.engine.view_in_place(), row_keys.row(bucket_id, key)
        size = 0
        for table in self._tables():
            record = self.preloader.read_index(partial(_load_brief, view, table, row, key))
            size += sum(version.size for version in record.versions)
            for body_row, _ in bodies.stored_apart(table, row, record) if whole else ():
                self.engine.load(bodies.BODIES, body_row)
        return size

    def _tables(self) -> Sequence[str]:
        """Return the tables that may have the record of a key."""
        return TABLES if self.hints.has_any() else TABLES[:1]

    def _join(self, bucket_id: bytes, owned: Record, held: Record) -> Record:
        return owned.merge_own(held, may_be_latest=self.buckets.may_keep_latest(bucket_id))


def _load_brief(view: View, table: str, row: bytes, key: bytes) -> Record:
    """Return what `load_row` does, but perhaps without the lists of chunks."""
    data = view.get(table, row)
    if data is None:
        return EMPTY
    try:
        return RECORD_ROWS[table].decode_brief(row, data)
    except Corrupt:
        return load_row(view, table, row, key)
