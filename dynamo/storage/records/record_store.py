"""The records on this node's disk: for each key, its versions and their context.

If the node owns a key, its record is in table `records`. A record that the node keeps as fallback
for an owner that was down is in table `held`, and a hint says who needs it
(`dynamo.storage.records.hints`). A read merges both.

- Reads are synchronous and see the last commit.
- Writes are jobs of the group commit. Their Deferreds fire when the data is on disk.
- A record is stored only if all chunks it names are on this disk.
- While the row of a key is corrupt, reads of the key fail (`dynamo.storage.records.stored_rows`).

Two parameters occur throughout this package. `bucket_id` has 8 bytes, and is new each time a bucket
of the same name is created. `latest` is True if the bucket keeps only the newest version instead of
siblings.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, TypeVar

import attrs
from twisted.internet.defer import Deferred, DeferredList, DeferredLock, succeed
from twisted.python.failure import Failure

from dynamo.core.barriers import GracePeriods, KeyWatches
from dynamo.core.chunk_uses import ChunkUses
from dynamo.core.versions.proposals import DECIDED
from dynamo.core.versions.record import EMPTY, Context, Record, Version, join_contexts
from dynamo.core.versions.reservations import NOTHING_CLAIMED, ClaimedDots
from dynamo.core.versions.size_limits import VERSIONS_MANY
from dynamo.errors import Corrupt, DynamoError, MissingChunks, NoSuchBucket
from dynamo.log import make_logger
from dynamo.storage.disk.chunks import Chunks
from dynamo.storage.disk.engine import Engine, Transaction
from dynamo.storage.disk.group_commit import GroupCommitter
from dynamo.storage.disk.preloader import NOTED_S, Preloader
from dynamo.storage.disk.transaction import frees_space, sole_outcome
from dynamo.storage.records import (
    accounting,
    bodies,
    hints,
    proposal_rows,
    row_keys,
    stored_rows,
    unused_chunks,
)
from dynamo.storage.records.accounting import BucketSize, CommitEffects
from dynamo.storage.records.background_reads import BackgroundReads
from dynamo.storage.records.chunk_references import has_many_chunks, note_chunks, unchecked_chunks
from dynamo.storage.records.commit_summary import CommitSummary, WatermarkStore
from dynamo.storage.records.hints import HintStore
from dynamo.storage.records.key_index import KeyIndex
from dynamo.storage.records.merkle_index import MerkleIndex
from dynamo.storage.records.record_rows import (
    RECORDS,
    TABLES,
    load_both,
    load_owned,
    make_lost_tombstone,
    put_record,
    restore_row,
    write_version,
)
from dynamo.storage.records.reference_jobs import ReferenceJobs
from dynamo.wire.row_codec import RECORD_ROWS, Hint

Merging = tuple[bytes, bytes, Record, bool]
"""The arguments of one merge: bucket id, key, record, and `latest`."""

CORRUPT_ROW = b"\x00"
"""Sent in place of a record whose body is corrupt. No row has this format."""

CROWDED_MAX = 1000
"""Records with many versions that are counted, at most."""

T = TypeVar("T")

log = make_logger()


@attrs.define
class RecordStore:
    """The records of one node, and the callbacks that follow their changes."""

    engine: Engine
    committer: GroupCommitter
    chunks: Chunks

    run_between_commits: Callable[[Callable[[], Any]], Deferred[Any]]
    """Runs a blocking call on the committer's thread, between two commits."""

    preloader: Preloader
    """Reads records in another thread, so that the reactor's thread does not wait for the disk."""

    observe: Callable[[int], None]
    """Called with the stamp of each version from another node, for the hybrid clock."""

    hints: HintStore

    key_index: KeyIndex
    """An index of the owned keys by their position in the hash space."""

    merkle_index: MerkleIndex
    """The Merkle trees over the owned keys. Each commit updates them."""

    deleted_buckets: Mapping[bytes, str]
    """The names of deleted buckets, by bucket id. They take no new versions."""

    request_repair: Callable[[bytes, bytes], object]
    """Called with bucket id and key each time the key's record turns out to be corrupt."""

    count_corruption: Callable[[str], object]
    """Called with "record" once for each row that is found corrupt, for metrics."""

    seen: WatermarkStore = attrs.field(factory=WatermarkStore)
    """The highest commit number seen of each other member."""

    watches: KeyWatches = attrs.field(factory=KeyWatches)
    """Keys with a tombstone that is about to be purged. It stays if the key is touched first."""

    grace: GracePeriods = attrs.field(factory=GracePeriods)
    """The work in progress that carries records."""

    uses: ChunkUses = attrs.field(factory=ChunkUses)
    """Chunks that uploads and downloads still need, although no record may refer to them."""

    expects_files: Callable[[bytes], bool] = lambda bucket_id: False
    """Returns True if this node may still store files of this bucket under the id of an earlier,
    deleted bucket with the same name."""

    crowded: dict[tuple[bytes, bytes], int] = attrs.field(factory=dict)
    """The bucket id and key of owned records with many versions, and how many they have. Records
    that did not change since the start are not included."""

    background_reads: BackgroundReads = attrs.field(init=False)
    reference_jobs: ReferenceJobs = attrs.field(init=False)

    _closing: CommitSummary = attrs.field(init=False)

    _turns: DeferredLock = attrs.field(factory=DeferredLock, init=False)
    """Lets only one file at a time delete some of its chunks between two commits."""

    def __attrs_post_init__(self) -> None:
        self.background_reads = BackgroundReads(self.engine, self.preloader, self.hints)
        self._closing = CommitSummary(self.key_index, self.seen)
        self.committer.last_job = self._closing.close
        self.reference_jobs = ReferenceJobs(
            self.submit,
            self.committer,
            self.engine,
            self.chunks,
            self.preloader,
            self.watches,
            self.grace,
            lambda bucket_id: bucket_id in self.deleted_buckets,
        )

    def read(self, bucket_id: bytes, key: bytes, *, whole: bool = True) -> Record:
        """Return the record of a key, or `EMPTY` if nothing is known of it. Raises `Corrupt`.

        Unless `whole`, the versions come without their content, which saves reads of the disk.
        """
        began = self.preloader.seconds()
        try:
            record = self._find(bucket_id, key, whole)
        except Corrupt:
            self.request_repair(bucket_id, key)
            raise
        if self.preloader.seconds() - began > NOTED_S:
            self.preloader.note_read(began, bodies.pages(record))
        return record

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
                kept = stored_rows.look_whole(view, table, bucket_id, key)
                if kept.is_corrupt and not kept.is_unrecoverable:
                    raise
                record = record.merge(kept.record)
            return record if whole else record.strip(), True

    def load(
        self, wanted: Iterable[tuple[bytes, bytes]], *, whole: bool = True, bytes_max: int = 0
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

    def must_load(self, bucket_id: bytes, key: bytes, *, whole: bool) -> bool:
        """Return True if `read` would probably wait long for the disk. Call `load` before it then.

        The record itself shares a page with others and is often read, so it is nearly always in
        memory. The body of a file has pages of its own.
        """
        if not self.preloader.is_needed:
            return False
        if self.preloader.is_index_cold:
            return True
        if not whole:
            return False
        view, row = self.engine.view(), row_keys.row(bucket_id, key)
        for table in self._tables():
            try:
                record = hints.load_row(view, table, row, key)
            except Corrupt:
                continue  # The caller reports this when it reads the record.
            for place, size in bodies.stored_apart(table, row, record):
                if not self.engine.has_loaded(bodies.BODIES, place, size):
                    return True
        return False

    def _tables(self) -> Sequence[str]:
        """Return the tables that may have the record of a key."""
        return TABLES if self.hints.has_any() else TABLES[:1]

    def _load(self, bucket_id: bytes, key: bytes, whole: bool) -> int:
        """Read a record in the calling thread. Return the size of its versions."""
        view, row = self.engine.view(), row_keys.row(bucket_id, key)
        size = 0
        for table in self._tables():
            record = self.preloader.read_index(partial(hints.load_row, view, table, row, key))
            size += sum(version.size for version in record.versions)
            for place, _ in bodies.stored_apart(table, row, record) if whole else ():
                self.engine.load(bodies.BODIES, place)
        return size

    def _find(self, bucket_id: bytes, key: bytes, whole: bool) -> Record:
        """Return the record of a key. Any thread may call this."""
        view, row = self.engine.view(), row_keys.row(bucket_id, key)
        record = hints.load_row(view, RECORDS, row, key)
        if whole:
            record = bodies.join(view, RECORDS, row, record)
        if self.hints.has_any():
            copy = hints.load_row(view, hints.HELD, row, key)
            if copy.has_history():
                record = record.merge(bodies.join(view, hints.HELD, row, copy) if whole else copy)
        return record if whole else record.strip()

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
        kept = stored_rows.decode(RECORDS, row, data)
        if kept.is_corrupt or not bodies.is_separated(kept.record):
            return data
        try:
            return RECORD_ROWS[RECORDS].encode(row, bodies.join(view, RECORDS, row, kept.record))
        except Corrupt:
            return CORRUPT_ROW

    def read_owned_and_held(
        self, bucket_id: bytes, key: bytes, *, whole: bool = True
    ) -> tuple[Record, Record, tuple[str, ...]]:
        """Return a key's owned record, the record held as fallback, and the targets of hints.

        Unless `whole`, the versions come without their content.
        """
        view, row = self.engine.view(), row_keys.row(bucket_id, key)
        owned, held = load_owned(view, bucket_id, key), hints.held_record(view, bucket_id, key)
        if whole:
            owned = bodies.join(view, RECORDS, row, owned)
            held = bodies.join(view, hints.HELD, row, held)
        else:
            owned, held = owned.strip(), held.strip()
        return owned, held, self.hints.targets_of(view, bucket_id, key)

    def totals(self) -> tuple[int, int]:
        """Return the number of owned keys with a live version, and the bytes of their versions."""
        return accounting.totals(self.engine.view())

    def bucket_sizes(self) -> dict[bytes, BucketSize]:
        """Return what this node owns of each bucket, by bucket id."""
        return accounting.bucket_sizes(self.engine.view())

    def store_client_write(
        self,
        bucket_id: bytes,
        key: bytes,
        draft: Version | None,
        *,
        actor: str,
        stamp: int,
        context: Context | None,
        claims: ClaimedDots = NOTHING_CLAIMED,
        latest: bool = False,
        write: bytes = b"",
        owner: bool = True,
        missed_by: Sequence[str] = (),
    ) -> Deferred[Record]:
        """Give a client's write its dot and store it. The Deferred fires with the new record.

        `draft` is None for a delete, and `write` is then the id of a delete that the client may
        repeat. A write without `context` replaces everything stored here, and also the open dots in
        `claims`. If this node is not an `owner` of the key, it stores the record as fallback. The
        owners in `missed_by` get hints.

        The Deferred fails with `Corrupt` if the stored record is corrupt, because the write could
        not replace it correctly. If no node can repair that record, the write goes ahead.
        """
        self.watches.key_touched(bucket_id, key)
        came = () if draft is None else (draft,)
        row, table = row_keys.row(bucket_id, key), RECORDS if owner else hints.HELD

        def job(txn: Transaction, effects: CommitEffects) -> Record:
            if bucket_id in self.deleted_buckets:
                raise NoSuchBucket(self.deleted_buckets[bucket_id])
            mine, others = load_both(txn, effects, bucket_id, key)
            old, known = (mine, mine) if owner else (others, others)
            other, beside = (others, hints.HELD) if owner else (mine, RECORDS)
            if other.has_history():
                known = old.merge(bodies.join(txn, beside, row, other), latest=latest)
            blind = context is None and bool(claims.dots)
            seen = join_contexts(known.context, claims.dots) if blind else context
            new = write_version(txn, known, draft, actor, stamp, seen, latest, write)
            if blind and new is not known and not latest:
                new = new.with_replaced(claims.writes, stamp)
            new = new if new.has_history() else make_lost_tombstone(txn, table, row, actor, stamp)
            if not new.has_history():
                return new  # A delete of a key that was never written leaves nothing to store.
            # The other replicas need the bodies of the siblings too.
            told = bodies.join(txn, table, row, new)
            if new is not old:
                self.require_chunks(effects, old, new)
                if owner:
                    put_record(txn, effects, bucket_id, key, old, new)
                else:
                    hints.put_held_record(txn, effects, bucket_id, key, old, new)
            for target in missed_by:
                hints.put_hint(txn, effects, target, bucket_id, key)
            note_chunks(effects, came, new)
            return told

        stored = self.submit_versions((bucket_id, key), came, [table], job)
        return stored.addErrback(self._met_damage, bucket_id, key)

    def merge(
        self, bucket_id: bytes, key: bytes, record: Record, *, latest: bool = False
    ) -> Deferred[Record]:
        """Merge a record from elsewhere into the owned one. The Deferred fires with the result."""
        self._note_arrival(bucket_id, key, record)

        def job(txn: Transaction, effects: CommitEffects) -> Record:
            return self._merge(txn, effects, bucket_id, key, record, latest)

        return self.submit_versions(
            (bucket_id, key), record.versions, [RECORDS], job, latest=latest
        )

    def merge_all(self, many: Sequence[Merging]) -> Deferred[list[Record | DynamoError]]:
        """Merge several records in one job. The Deferred fires with a record or an error for each.

        An error that concerns the whole commit, such as a full disk, fails the Deferred.
        """
        if any(has_many_chunks(record.versions) for _, _, record, _ in many):
            return Deferred.fromCoroutine(self._merge_each(many))
        for bucket_id, key, record, _ in many:
            self._note_arrival(bucket_id, key, record)

        def job(txn: Transaction, effects: CommitEffects) -> list[Record | DynamoError]:
            outcomes: list[Record | DynamoError] = []
            for one in many:
                try:
                    outcomes.append(self._merge(txn, effects, *one))
                except DynamoError as error:
                    outcomes.append(error)
            return outcomes

        return self.submit(job, frees_space=False, writes=len(many))

    async def _merge_each(self, many: Sequence[Merging]) -> list[Record | DynamoError]:
        """Merge each record in a job of its own, because some have to be counted before."""
        merged = [self.merge(place, key, new, latest=latest) for place, key, new, latest in many]
        ended: list[tuple[bool, Any]] = await DeferredList(merged, consumeErrors=True)
        for is_merged, result in ended:
            if not is_merged:
                result.trap(DynamoError)
        return [result if is_merged else result.value for is_merged, result in ended]

    def store_for_other(
        self, target: str, bucket_id: bytes, key: bytes, record: Record, *, latest: bool = False
    ) -> Deferred[Record]:
        """Store a record and a hint for the owner `target`, which is down. If this node owns the
        key and has all of the record already, store only the hint."""
        self._note_arrival(bucket_id, key, record)

        def job(txn: Transaction, effects: CommitEffects) -> Record:
            mine = stored_rows.look(txn, RECORDS, bucket_id, key)
            if bucket_id in self.deleted_buckets:
                note_chunks(effects, record.versions, EMPTY)
                if mine.record.has_history():
                    # The record may belong to a later bucket, and the hint is the sign of that.
                    hints.put_hint(txn, effects, target, bucket_id, key)
                return EMPTY
            if not mine.is_corrupt and mine.record.covers(record, latest=latest):
                # A hint is delivered with the owned record, so a second copy is not needed.
                hints.put_hint(txn, effects, target, bucket_id, key)
                note_chunks(effects, record.versions, mine.record)
                return mine.record
            kept = stored_rows.look(txn, hints.HELD, bucket_id, key)
            old = kept.record
            new = old.merge(record, latest=latest)
            if not new.has_same_versions(old) or kept.is_unmarked:
                self.require_chunks(effects, old, new)
                if not kept.is_corrupt:
                    hints.put_held_record(txn, effects, bucket_id, key, old, new)
                else:
                    stored_rows.put_corrupted_row(
                        txn, effects, hints.HELD, bucket_id, key, kept, new
                    )
            if new.has_history():
                hints.put_hint(txn, effects, target, bucket_id, key)
            note_chunks(effects, record.versions, new)
            return new

        return self.submit_versions((bucket_id, key), record.versions, TABLES, job, latest=latest)

    def store_hint(self, target: str, bucket_id: bytes, key: bytes) -> Deferred[None]:
        """Store a hint that the owner `target` lacks this node's record of a key."""
        self.watches.key_touched(bucket_id, key)
        return self.submit(
            lambda txn, effects: hints.put_hint(txn, effects, target, bucket_id, key),
            frees_space=False,
        )

    def drop_hints(self, target: str, actor: str, delivered: Sequence[Hint]) -> Deferred[None]:
        """Delete hints that `target` has acknowledged, unless the key has changed since they were
        sent. `actor` is this node's own."""
        return self.submit(
            lambda txn, effects: hints.delete_hints(txn, effects, target, actor, delivered),
            frees_space=True,
        )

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

    def scan(
        self, bucket_id: bytes, after: bytes, prefix: bytes, corrupt: set[bytes] | None = None
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield the keys after `after` that begin with `prefix`, with their records, in byte order.

        Owned records and those held as fallback are merged. The iterator is valid until control
        returns to the reactor. If a record is corrupt, its key is added to `corrupt` and
        comes with an empty record. Without such a set, this raises `Corrupt`.
        """
        view = self.engine.view()
        start = max(after + b"\x00" if after else b"", prefix)
        walks = [row_keys.walk(view, RECORDS, bucket_id, start)]
        if self.hints.has_any():
            walks.append(hints.walk_held(view, bucket_id, start))
        for key, found in row_keys.in_step(walks):
            if not key.startswith(prefix):
                return
            record = EMPTY
            for i, data in found:
                kept = stored_rows.decode(TABLES[i], row_keys.row(bucket_id, key), data)
                if kept.is_corrupt:
                    self.request_repair(bucket_id, key)
                    if corrupt is not None:
                        corrupt.add(key)
                        record = EMPTY
                        break
                known = stored_rows.require(kept, key)
                record = known if record is EMPTY else record.merge(known)
            yield key, record

    def discard(self, digests: Sequence[bytes]) -> Deferred[None]:
        """Delete those chunks that no committed record refers to. A chunk that an upload or
        download still needs is deleted when that has ended."""
        return Deferred.fromCoroutine(self._discard(digests))

    async def _discard(self, digests: Sequence[bytes]) -> None:
        for some in unused_chunks.in_turns(digests):
            if self.committer.is_closing:
                return  # After the next start, `ChunkSweep` deletes the others.
            job = partial(unused_chunks.delete_unused, self.chunks, self.uses, some)
            # In a commit of its own, it sees no references of a job that is undone later.
            commit = partial(self.engine.commit, [frees_space(job)])
            outcomes = await self._turns.run(self.run_between_commits, commit)
            self.free(self.uses.keep(sole_outcome(outcomes)))

    def free(self, digests: Sequence[bytes]) -> None:
        """Delete chunks that may be unused now, without waiting for it. A failure is logged."""
        if digests:
            freed = self.discard(digests)
            freed.addErrback(
                lambda f: log.error(
                    "Unused chunks could not be deleted. The scrub tries again later: {f}",
                    f=f.value,
                )
            )

    def resume(self) -> None:
        """Start a new actor epoch if the last process stopped while dots were reserved for other
        nodes' writes. Call this when the node starts."""
        if self.engine.view().get("meta", accounting.RESERVING) is not None:
            self.engine.commit([frees_space(accounting.resume_actor_epoch)])

    def unreferenced(self, digests: Sequence[bytes]) -> Deferred[list[bytes]]:
        """Find the chunks that no record refers to. Another thread looks for them."""

        def look() -> list[bytes]:
            view = self.engine.view()
            return [digest for digest in digests if not accounting.references(view, digest)]

        # In a small store, most folders with chunks are empty.
        return self.preloader.call(look) if digests else succeed([])

    def missing_chunks(self, digests: Iterable[bytes]) -> tuple[bytes, ...]:
        """Return those of the chunks that are not on this disk."""
        return tuple([digest for digest in digests if not self.chunks.has(digest)])

    def require_chunks(self, effects: CommitEffects, old: Record, new: Record) -> None:
        """Raise `MissingChunks` if `new` names chunks that `old` does not and that are not on this
        disk. Call this before the record is written. `merge_all` goes on after such an error, and
        undoes nothing."""
        wanted = unchecked_chunks(effects, old, new)
        if wanted:
            missing = self.missing_chunks(wanted)
            if missing:
                raise MissingChunks(missing)

    def _merge(
        self,
        txn: Transaction,
        effects: CommitEffects,
        bucket_id: bytes,
        key: bytes,
        record: Record,
        latest: bool,
    ) -> Record:
        kept = stored_rows.look(txn, RECORDS, bucket_id, key)
        old = kept.record
        new = old.merge(record, latest=latest)
        if bucket_id in self.deleted_buckets:
            if record.is_tombstone() and old.has_history() and not kept.is_corrupt:
                # Otherwise this node could bring the deleted file to a later bucket.
                put_record(txn, effects, bucket_id, key, old, new)
            if record.is_tombstone():
                hints.merge_held_tombstone(txn, effects, bucket_id, key, record)
            return EMPTY
        if kept.is_corrupt:
            self.require_chunks(effects, old, new)
            restores = kept.is_unrecoverable and new.has_history()
            replace = restore_row if restores else stored_rows.put_corrupted_row
            replace(txn, effects, RECORDS, bucket_id, key, kept, new)
        elif new is not old and not new.has_same_versions(old):
            self.require_chunks(effects, old, new)
            put_record(txn, effects, bucket_id, key, old, new)
        if DECIDED in record.context and not kept.is_corrupt:
            proposal_rows.close_proposal(txn, effects, bucket_id, key, new.context[DECIDED])
        note_chunks(effects, record.versions, new)
        return new

    def _note_arrival(self, bucket_id: bytes, key: bytes, record: Record) -> None:
        """Report that a record has arrived from another node."""
        self.watches.key_touched(bucket_id, key)
        self.note_stamps(record)

    def _met_damage(self, failure: Failure, bucket_id: bytes, key: bytes) -> Failure:
        if failure.check(Corrupt):
            self.request_repair(bucket_id, key)
        return failure

    def note_stamps(self, record: Record) -> None:
        """Report the stamps of a record from another node to the hybrid clock."""
        for version in record.versions:
            self.observe(version.stamp)

    def submit_versions(
        self,
        place: tuple[bytes, bytes],
        came: Sequence[Version],
        tables: Sequence[str],
        work: Callable[[Transaction, CommitEffects], T],
        *,
        latest: bool = False,
    ) -> Deferred[T]:
        """Commit a job that stores the versions that `came` for a key in `tables`.

        If they have very many chunks, `ReferenceJobs.store` counts these first. If all of them are
        deletes, they are also stored on a full disk.
        """
        if has_many_chunks(came):
            return self.reference_jobs.store(place, came, tables, work, latest)
        return self.submit(work, frees_space=all(each.deleted for each in came))

    def submit(
        self, work: Callable[[Transaction, CommitEffects], T], *, frees_space: bool, writes: int = 1
    ) -> Deferred[T]:
        """Commit a job. Apply its side effects (index, hints, unused chunks) before the Deferred
        fires.

        A job that `frees_space` may run on a full disk. `writes` is the number of client writes
        that the job stands for.
        """

        def job(txn: Transaction) -> tuple[T, CommitEffects]:
            effects = CommitEffects()
            result = work(txn, effects)
            self._closing.add(txn, effects)
            return result, effects

        if frees_space:
            job.frees_space = True  # type: ignore[attr-defined]
        return self.committer.submit(job, self._committed, writes)

    def _committed(self, outcome: tuple[T, CommitEffects]) -> T:
        result, effects = outcome
        if effects.moved:
            self.merkle_index.apply(self.key_index.apply(effects.moved, self.engine.view))
        if effects.hinted:
            self.hints.apply(effects)
        for bucket_id, key, versions in effects.crowded:
            self.crowded.pop((bucket_id, key), None)
            if versions > VERSIONS_MANY and len(self.crowded) < CROWDED_MAX:
                self.crowded[bucket_id, key] = versions
        for table, bucket_id, key in effects.broken:
            log.error(
                "The record of {key} in table {table} is corrupt. This node does not serve the key "
                "until the record is repaired from other nodes",
                key=repr(key),
                table=table,
            )
            self.count_corruption("record")
            self.request_repair(bucket_id, key)
        if effects.released:
            self.reference_jobs.release(effects.released)
        unused = effects.unused
        for write, chunks in effects.arrived:
            unused += self.uses.store(write, chunks)
        self.free(unused)
        return result
