"""The read-only half of `RecordStore`.

- A read sees the last commit, and merges the owned record with any fallback replica.
- Reads of a corrupt row raise `Corrupt`.
- `read` blocks on the disk. Requests use `fetch`, which first preloads in another thread if the
  disk is slow and the record is not cached.
- A `brief` read may omit long chunk lists. `chunks_of` returns a range of such a list.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Protocol

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, StorageFault
from dynamo.kernel.model.chunk_spans import ChunkList, chunks_in
from dynamo.kernel.model.record import EMPTY, Record, RecordId
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.engine import Engine, View, prefix_upper_bound
from dynamo.kernel.storage.disk.preloader import CACHE_HIT_MAX_S, Preloader
from dynamo.kernel.storage.records import bodies, bucket_sizes, fragment_rows, record_rows, row_keys
from dynamo.kernel.storage.records.bucket_sizes import BucketSize
from dynamo.kernel.storage.records.hints import HintStore
from dynamo.kernel.storage.records.hooks import VersionedFileCounter
from dynamo.kernel.storage.records.record_rows import HELD, RECORDS, TABLES, load_row
from dynamo.kernel.storage.row_codec import RECORD_ROWS, SEAL_BYTES, ScannedRow

CORRUPT_ROW = b"\x00"
"""Sent in place of a record whose row or body is corrupt. No row has this format."""

SCANNED_ROW_BYTES_MAX = 768
"""A longer row is mostly content, which a scan leaves out rather than sending the row as it is."""


_decode_owned = RECORD_ROWS[RECORDS].decode_summary_or_row


@attrs.define(eq=False, repr=False)
class PrefetchedRead:
    """A read whose record is loaded and whose body is being prefetched."""

    _engine: Engine
    _preloader: Preloader
    _row: bytes
    _record: Record
    """The record without its bodies."""

    _prefetch_token: int
    """The engine's handle for the prefetch."""

    _started_at: float

    def finish(self) -> Record:
        """Return the record with its bodies. Wait for the disk if necessary.

        Raises `Corrupt` if the body is damaged, or was deleted in the meantime.
        """
        has_ended = self._engine.poll_prefetch(self._prefetch_token)
        record = bodies.load_bodies(self._engine.view(), RECORDS, self._row, self._record)
        self._preloader.record_prefetch(self._started_at, has_ended)
        return record


class CorruptionListener(Protocol):
    """Receives reports of corruption on this disk. Implemented by `CorruptionRepair`."""

    def record_corrupt(self, bucket_id: bytes, key: bytes) -> None:
        """Report a corrupt record. Called on every failed read."""

    def chunk_intact(self, digest: bytes) -> None:
        """Report that a chunk was written successfully."""

    def chunk_corrupt(self, digest: bytes, error: StorageFault) -> None:
        """Report a corrupt or missing chunk."""

    def count_corruption(self, category: str) -> None:
        """Count a newly detected corruption of a kind such as "record"."""


@attrs.define(repr=False)
class RecordReader:
    engine: Engine

    preloader: Preloader
    """Reads records in another thread, so that the reactor's thread does not wait for the disk."""

    buckets: BucketTable

    hints: HintStore = attrs.field(init=False)

    counter: VersionedFileCounter | None = attrs.field(default=None, init=False)
    """Set by the versioning feature before the node starts."""

    damage_watchers: list[CorruptionListener] = attrs.field(factory=list, init=False)

    def __attrs_post_init__(self) -> None:
        self.hints = HintStore(self.engine.view())

    def request_repair(self, bucket_id: bytes, key: bytes) -> None:
        """Report a corrupt record for repair."""
        for watcher in self.damage_watchers:
            watcher.record_corrupt(bucket_id, key)

    def request_chunk_repair(self, digest: bytes, error: StorageFault) -> None:
        """Report an unreadable chunk for repair."""
        for watcher in self.damage_watchers:
            watcher.chunk_corrupt(digest, error)

    # Reads that do not block the reactor on a slow disk.

    def read_in_thread[T](self, read: Callable[[View], T]) -> Deferred[T]:
        """Run `read` on the last commit, in a reader thread."""
        return self.preloader.call(lambda: read(self.engine.view()))

    def fetch(
        self,
        bucket_id: bytes,
        key: bytes,
        *,
        with_body: bool = True,
        replaces: bool = False,
        brief: bool = False,
    ) -> Record | Deferred[Record]:
        """Like `read`, but return a Deferred if the record must be preloaded.

        With `replaces`, read as `read_before_overwrite` does.
        """

        def read(_: None = None) -> Record:
            if replaces:
                return self.read_before_overwrite(bucket_id, key, with_body=with_body)[0]
            return self.read(bucket_id, key, with_body=with_body, brief=brief)

        if self._would_block(bucket_id, key, with_body):
            return self.preload([(bucket_id, key)], with_body=with_body).addCallback(read)
        return read()

    def when_loaded[T](
        self, record_ids: Sequence[RecordId], callback: Callable[[], T]
    ) -> T | Deferred[T]:
        """Call `callback` once the metadata of these records can be read without blocking."""
        if self._would_block(*record_ids[0], False):
            return self.preload(record_ids, with_body=False).addCallback(lambda _: callback())
        return callback()

    async def wait_until_loaded(self, bucket_id: bytes, key: bytes) -> None:
        """Wait until a record's metadata can be read without blocking."""
        if self._would_block(bucket_id, key, False):
            await self.preload([(bucket_id, key)], with_body=False)

    def read_if_loaded(self, bucket_id: bytes, key: bytes) -> Record:
        """Return a record's metadata, or `EMPTY` if reading would block. Raises `Corrupt`."""
        if self._would_block(bucket_id, key, False):
            return EMPTY
        return self.read(bucket_id, key, with_body=False)

    def prefetch(self, bucket_id: bytes, key: bytes) -> PrefetchedRead | None:
        """Read a record and prefetch its body, to overlap disk I/O with requests to replicas.

        Return None if the body is cached or the disk is slow. Use `fetch` in that case.
        """
        preloader = self.preloader
        is_worthwhile = preloader.prefetch_budget > 0 and preloader.has_recent_miss
        if not is_worthwhile or preloader.is_needed or self.hints.has_any():
            return None
        row = row_keys.row_key(bucket_id, key)
        started_at = preloader.seconds()
        try:
            record = load_row(self.engine.view_in_place(), RECORDS, row, key, brief=True)
        except Corrupt:
            return None  # An ordinary read reports this.
        if any(version.chunk_size for version in record.versions):
            return None
        body_rows = [body_row for body_row, _ in bodies.list_body_rows(RECORDS, row, record)]
        token = max(
            [self.engine.prefetch_value(bodies.BODIES, body_row) for body_row in body_rows],
            default=0,
        )
        now = preloader.seconds()
        if now - started_at > CACHE_HIT_MAX_S:
            preloader.record_read(started_at)  # Index pages were not cached.
        if not token:
            preloader.prefetch_budget -= 1
            return None
        return PrefetchedRead(self.engine, preloader, row, record, token, now)

    def _would_block(self, bucket_id: bytes, key: bytes, with_body: bool) -> bool:
        """Return True if `read` would probably block on a slow disk.

        Record rows share pages and are usually cached, whereas bodies have their own pages.
        """
        if not self.preloader.is_needed:
            return False
        if self.preloader.is_index_cold:
            return True
        if not with_body:
            return False
        view = self.engine.view_in_place()
        row = row_keys.row_key(bucket_id, key)
        for table in self._tables():
            try:
                record = load_row(view, table, row, key, brief=True)
            except Corrupt:
                continue  # The caller reports this when it reads the record.
            for body_row, size in bodies.list_body_rows(table, row, record):
                if not self.engine.has_loaded(bodies.BODIES, body_row, size):
                    return True
        return False

    # Reads in the calling thread.

    def read(
        self, bucket_id: bytes, key: bytes, *, with_body: bool = True, brief: bool = False
    ) -> Record:
        """Return a key's record, or `EMPTY`, with content only if `with_body`. Raises `Corrupt`."""
        started_at = self.preloader.seconds()
        try:
            view = self.engine.view_in_place()
            row = row_keys.row_key(bucket_id, key)
            record = load_row(view, RECORDS, row, key, brief or not with_body)
            if with_body:
                record = bodies.load_bodies(view, RECORDS, row, record)
            if self.hints.has_any():
                fallback = load_row(view, HELD, row, key, brief or not with_body)
                if fallback.has_history():
                    fallback = (
                        bodies.load_bodies(view, HELD, row, fallback) if with_body else fallback
                    )
                    record = self._merge_fallback(bucket_id, record, fallback)
        except Corrupt:
            self.request_repair(bucket_id, key)
            raise
        if not with_body:
            record = record.strip()
        if self.preloader.seconds() - started_at > CACHE_HIT_MAX_S:
            self.preloader.record_read(started_at, bodies.count_pages(record))
        return record

    def chunks_of(
        self, bucket_id: bytes, key: bytes, version_id: str, start: int, stop: int
    ) -> ChunkList:
        """Return the chunks that cover bytes [start, stop) of a version, and possibly more.

        Raises `MissingChunks` if the version is not here, and `Corrupt`.
        """
        view = self.engine.view_in_place()
        row = row_keys.row_key(bucket_id, key)
        for table in self._tables():
            data = view.get(table, row) or b""
            if outline := RECORD_ROWS[table].read_summary(row, data):
                chunk_list = outline.chunks_of(
                    memoryview(data)[SEAL_BYTES:], version_id, start, stop
                )
                if chunk_list is not None:
                    return chunk_list
        return chunks_in(self.read(bucket_id, key), version_id)

    def read_before_overwrite(
        self, bucket_id: bytes, key: bytes, *, with_body: bool = True
    ) -> tuple[Record, bool]:
        """Return the record that a write replaces, and whether it is unrecoverably corrupt.

        In that case the record has only later merges. Raises `Corrupt` if repair is still possible.
        """
        try:
            return self.read(bucket_id, key, with_body=with_body), False
        except Corrupt:
            view = self.engine.view()
            record = EMPTY
            for table in TABLES:
                stored = record_rows.read_verified(view, table, bucket_id, key)
                if stored.is_corrupt and not stored.is_unrecoverable:
                    raise
                record = self._merge_fallback(bucket_id, record, stored.record)
            return record if with_body else record.strip(), True

    def read_owned_and_fallback(
        self, bucket_id: bytes, key: bytes, *, with_body: bool = True
    ) -> tuple[Record, Record, tuple[str, ...]]:
        """Return a key's owned record, fallback replica and hint targets.

        `with_body` adds the content.
        """
        view = self.engine.view()
        row = row_keys.row_key(bucket_id, key)
        owned = load_row(view, RECORDS, row, key, brief=not with_body)
        fallback = load_row(view, HELD, row, key, brief=not with_body)
        if with_body:
            owned = bodies.load_bodies(view, RECORDS, row, owned)
            fallback = bodies.load_bodies(view, HELD, row, fallback)
        else:
            owned = owned.strip()
            fallback = fallback.strip()
        return owned, fallback, self.hints.targets_of(view, bucket_id, key)

    def scan(
        self,
        bucket_id: bytes,
        after: bytes,
        prefix: bytes,
        corrupt_keys: set[bytes] | None = None,
        view: View | None = None,
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield the keys under `prefix` after `after` in byte order, with brief records.

        The iterator is valid until control returns to the reactor. A corrupt record is reported and
        raises `Corrupt`. If the set `corrupt_keys` is given, the key is instead added to it and
        yielded with `EMPTY`, and the scan is thread-safe. Short scans are faster with a shared
        `view`.
        """
        view = view or self.engine.view_in_place()
        start = _scan_start(after, prefix)
        rows: Iterator[tuple[bytes, Any]]
        decode: Callable[[bytes, Any], Record]
        if self.hints.has_any() and _has_fallbacks(view, bucket_id):
            rows = row_keys.walk_tables(view, TABLES, bucket_id, start)
            decode = partial(self._merge_rows, bucket_id)
        else:  # Fast path without fallback replicas.
            rows = row_keys.walk_keys(view, RECORDS, bucket_id, start)
            decode = _decode_owned
        row_data: Any
        for key, row_data in rows:
            if not key.startswith(prefix):
                return
            try:
                record = decode(row_keys.row_key(bucket_id, key), row_data)
            except Corrupt:
                if corrupt_keys is None:
                    self.request_repair(bucket_id, key)
                    raise record_rows.corrupt_record_error(key) from None
                corrupt_keys.add(key)
                record = EMPTY
            yield key, record

    def read_stripped(
        self,
        bucket_id: bytes,
        after: bytes,
        prefix: bytes,
        count: int,
        corrupt_keys: set[bytes],
        view: View,
    ) -> Sequence[tuple[bytes, ScannedRow]]:
        """Return the first `count` entries of `scan`, without content. Thread-safe.

        The damage of a corrupt row may be in its key. Such a row is left out if it is out of order,
        because a caller that continued after that key would miss intact ones.
        """
        entries: list[tuple[bytes, Record]] = []
        for key, record in self.scan(bucket_id, after, prefix, corrupt_keys, view):
            while key not in corrupt_keys and entries and entries[-1][0] >= key:
                entries.pop()
            if key > (entries[-1][0] if entries else after):
                entries.append((key, record.strip()))
            if len(entries) >= count + (key in corrupt_keys):
                break
        return entries[:count]

    def read_rows(
        self,
        bucket_id: bytes,
        after: bytes,
        prefix: bytes,
        count: int,
        corrupt_keys: set[bytes],
        view: View,
    ) -> Sequence[tuple[bytes, ScannedRow]]:
        """Like `read_stripped`, but usually return short rows undecoded, after verifying them.

        Fallback replicas, long keys and corrupt rows need the general path.
        """
        start = _scan_start(after, prefix)
        has_fallbacks = self.hints.has_any() and _has_fallbacks(view, bucket_id)
        if len(start) <= row_keys.SEGMENT_BYTES and not has_fallbacks:
            scan = view.scan(RECORDS, bucket_id + start, prefix_upper_bound(bucket_id + prefix))
            if (entries := _verify_rows(list(islice(scan, count)))) is not None:
                return entries
        return self.read_stripped(bucket_id, after, prefix, count, corrupt_keys, view)

    def _merge_rows(self, bucket_id: bytes, row: bytes, rows_by_table: dict[str, bytes]) -> Record:
        """Decode and merge a key's rows, given by table."""
        records = [
            RECORD_ROWS[table].decode_summary_or_row(row, data)
            for table, data in rows_by_table.items()
        ]
        return self._merge_fallback(bucket_id, *records) if len(records) > 1 else records[0]

    def encode_pulled_records(
        self, record_ids: Sequence[tuple[bytes, bytes]], bytes_max: int
    ) -> list[bytes]:
        """Return encoded records with their bodies for `Pull`, up to `bytes_max`. Thread-safe.

        A missing record yields b"". A corrupt row is sent unchanged, so that the receiver notices.
        """
        rows: list[bytes] = []
        total_bytes = 0
        for bucket_id, key in record_ids:
            rows.append(self._row_to_send(row_keys.row_key(bucket_id, key)))
            total_bytes += len(rows[-1])
            if total_bytes >= bytes_max:
                break
        return rows

    def _row_to_send(self, row: bytes) -> bytes:
        view = self.engine.view()
        data = view.get(RECORDS, row) or b""
        try:
            record = RECORD_ROWS[RECORDS].decode(row, data) if data else EMPTY
            if not bodies.has_body_rows(record):
                return data
            return RECORD_ROWS[RECORDS].encode_to_send(
                row, bodies.load_bodies(view, RECORDS, row, record)
            )
        except Corrupt:
            return CORRUPT_ROW

    def totals(self) -> tuple[int, int]:
        """Return the number of owned keys with a live version, and the bytes of their versions."""
        return bucket_sizes.read_totals(self.engine.view())

    def is_empty(self) -> bool:
        """Return True if this node has no owned key with a live version, and no fragment."""
        return not (self.totals()[0] or fragment_rows.list_bucket_ids(self.engine.view()))

    def bucket_sizes(self) -> dict[bytes, BucketSize]:
        return bucket_sizes.read_sizes(self.engine.view())

    def count_bytes_by_copies(self) -> dict[int, int]:
        """Return the bytes on this node for each replication factor that a bucket has."""
        sizes = self.bucket_sizes()
        totals: dict[int, int] = {}
        for bucket_id, bucket in self.buckets.by_id.items():
            copies = bucket.properties.n or self.buckets.default_copies
            totals[copies] = totals.get(copies, 0) + sizes.get(bucket_id, BucketSize()).size
        return totals

    def list_bucket_usage(self) -> tuple[tuple[bytes, int, int], ...]:
        """Return each bucket's id, files and bytes. Restored versions' bytes count once."""
        repeated_bytes = (
            self.counter.double_counted_bytes(self.engine.view()) if self.counter else {}
        )
        return tuple(
            (bucket_id, files, max(size - repeated_bytes.get(bucket_id, 0), 0))
            for bucket_id, (files, _, size) in self.bucket_sizes().items()
        )

    def count_hidden_versions(self) -> tuple[tuple[bytes, int, bool], ...]:
        """Return each bucket's count of noncurrent versions and delete markers."""
        return self.counter.count_hidden_versions(self.engine.view()) if self.counter else ()

    # Preloading in another thread. Background tasks always preload, because they read cold data.

    def preload(
        self, record_ids: Iterable[RecordId], *, with_body: bool = True, bytes_max: int = 0
    ) -> Deferred[None]:
        """Preload records into the page cache, stopping after files of `bytes_max` bytes if
        given."""

        def read() -> None:
            total_bytes = 0
            for bucket_id, key in record_ids:
                # A corrupt record is noticed when the caller reads it.
                with suppress(Corrupt):
                    total_bytes += self._preload_record(bucket_id, key, with_body)
                if bytes_max and total_bytes >= bytes_max:
                    return

        return self.preloader.load(read)

    def preload_range(self, bucket_id: bytes, after: bytes, limit: int) -> Deferred[None]:
        """Preload the next `limit` records for `scan`, and one more for its lookahead."""

        def read() -> None:
            view = self.engine.view()
            for table in TABLES:
                deque(
                    islice(row_keys.walk_keys(view, table, bucket_id, after), limit + 1), maxlen=0
                )

        return self.preloader.load(read)

    def _preload_record(self, bucket_id: bytes, key: bytes, with_body: bool) -> int:
        """Read a record in the calling thread. Return the size of its versions."""
        view = self.engine.view_in_place()
        row = row_keys.row_key(bucket_id, key)
        size = 0
        for table in self._tables():
            record = self.preloader.measure_index_read(
                partial(load_row, view, table, row, key, brief=True)
            )
            size += sum(version.size for version in record.versions)
            for body_row, _ in bodies.list_body_rows(table, row, record) if with_body else ():
                self.engine.load(bodies.BODIES, body_row)
        return size

    def _tables(self) -> Sequence[str]:
        """Return the tables that may have the record of a key."""
        return TABLES if self.hints.has_any() else TABLES[:1]

    def _merge_fallback(self, bucket_id: bytes, owned: Record, fallback: Record) -> Record:
        return owned.merge_local(
            fallback, may_be_latest=self.buckets.may_be_last_write_wins(bucket_id)
        )


def _has_fallbacks(view: View, bucket_id: bytes) -> bool:
    return row_keys.has_prefix(view, HELD, bucket_id, b"")


def _verify_rows(rows: list[tuple[bytes, bytes]]) -> Sequence[tuple[bytes, ScannedRow]] | None:
    """Return owned rows by key, or None if one is corrupt or the empty marker of long keys."""
    short_rows = [entry for entry in rows if len(entry[1]) <= SCANNED_ROW_BYTES_MAX]
    if not RECORD_ROWS[RECORDS].are_intact(short_rows):
        return None
    start = row_keys.BASE_BYTES
    if len(short_rows) == len(rows):
        return [(row[start:], data) for row, data in rows]
    try:
        return [(row[start:], _shorten(row, data)) for row, data in rows]
    except Corrupt:
        return None


def _shorten(row: bytes, data: bytes) -> ScannedRow:
    return data if len(data) <= SCANNED_ROW_BYTES_MAX else _decode_owned(row, data).strip()


def _scan_start(after: bytes, prefix: bytes) -> bytes:
    return max(after + b"\x00" if after else b"", prefix)
