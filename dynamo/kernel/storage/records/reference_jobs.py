"""Counts the references of files with very many chunks in small jobs.

Other writes have their turn between two of these jobs.
`dynamo.kernel.storage.records.chunk_references` says why no reference is lost or left over.

A record with many chunks is therefore stored some time after it has arrived. What has to be true
until then:

- The work counts as in progress for `WorkInFlight`, and its key as touched when it ends. Otherwise
  the tombstone of the file could be purged meanwhile, and an old version would come back.
- If a node sends the same record again, the second one waits for the first and finds it stored.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Protocol, TypeVar

import attrs
from twisted.internet.defer import Deferred, DeferredLock
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, MissingChunks, NotReady
from dynamo.kernel.model.record import Record, RecordId, Version
from dynamo.kernel.quorum.barriers import KeyWatches, WorkInFlight
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.engine import Engine, Transaction
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.preloader import Preloader
from dynamo.kernel.storage.records import chunk_references, record_rows
from dynamo.kernel.storage.records.commit_effects import ChunkLists, CommitEffects, PendingList
from dynamo.log import make_logger

T = TypeVar("T")
Work = Callable[[Transaction, CommitEffects], T]
log = make_logger()


class Submit(Protocol):
    """Commits a job of the record store."""

    def __call__(self, work: Work[T], /, *, frees_space: bool) -> Deferred[T]: ...


@attrs.define(eq=False)
class ReferenceJobs:
    """The pending lists of one node, and the jobs that count their chunks."""

    submit: Submit
    committer: GroupCommitter
    engine: Engine
    chunks: Chunks
    preloader: Preloader
    watches: KeyWatches
    in_flight: WorkInFlight
    buckets: BucketTable

    _left: list[int] = attrs.field(init=False)
    """The pending lists that an earlier process has left."""

    _storing: dict[RecordId, DeferredLock] = attrs.field(factory=dict)
    """The keys for which a record with many chunks is being stored."""

    _raising: DeferredLock = attrs.field(factory=DeferredLock)
    _lowering: DeferredLock = attrs.field(factory=DeferredLock)
    """With these two, a commit has at most one job of each kind, however many files there are."""

    def __attrs_post_init__(self) -> None:
        self._left = chunk_references.list_numbers(self.engine.view())

    def store(
        self,
        record_id: RecordId,
        came: Sequence[Version],
        tables: Sequence[str],
        work: Work[T],
        latest: bool = False,
    ) -> Deferred[T]:
        """Count the chunks of new versions, and then commit the job that stores them.

        Nothing is counted for a version if a record of the key in `tables` names the same chunks
        already, or has seen the version replaced. The Deferred fails with `MissingChunks` if a
        chunk is not on this disk.
        """
        # If the caller gives up, only `done` is cancelled, and the work goes on.
        done: Deferred[T] = Deferred()
        read = partial(self._read, record_id, came, tables, latest)
        Deferred.fromCoroutine(self._store(record_id, read, work)).chainDeferred(done)
        return done

    async def _store(
        self,
        record_id: RecordId,
        read: Callable[[], tuple[ChunkLists, list[list[bytes]]]],
        work: Work[T],
    ) -> T:
        since, lock = self.in_flight.enter(), self._storing.setdefault(record_id, DeferredLock())
        await lock.acquire()
        try:
            lists, groups = await self.preloader.call(read)
            if lists:
                return await self._store_counted(record_id, lists, groups, work)
            self.watches.key_touched(*record_id)
            return await self.submit(work, frees_space=False)
        finally:
            lock.release()
            if not lock.locked and self._storing.get(record_id) is lock:
                del self._storing[record_id]
            self.in_flight.leave(since)

    def _read(
        self, record_id: RecordId, came: Sequence[Version], tables: Sequence[str], latest: bool
    ) -> tuple[ChunkLists, list[list[bytes]]]:
        """Return the chunks to count, as lists and in groups. Any thread may call this."""
        if record_id[0] in self.buckets.gone:
            return [], []
        view = self.engine.view()
        kept = [record_rows.look(view, table, *record_id).record for table in tables]
        known = [chunks for record in kept for chunks in record.chunk_lists()]
        lists = [
            version.chunks
            for version in came
            if version.chunks
            and not version.coded
            and version.chunks not in known
            and all(_is_new(version, record, latest) for record in kept)
        ]
        return lists, chunk_references.in_groups(lists)

    async def _store_counted(
        self, record_id: RecordId, lists: ChunkLists, groups: list[list[bytes]], work: Work[T]
    ) -> T:
        """Count the chunks for a pending list, and commit the job that takes its place."""
        number = await self.submit(
            lambda txn, _: chunk_references.add_list(txn, lists, is_counted=False),
            frees_space=False,
        )

        def job(txn: Transaction, effects: CommitEffects) -> T:
            effects.pending = PendingList(number, lists)
            return work(txn, effects)

        is_short = False
        try:
            await self._raise(number, groups)
            self.watches.key_touched(*record_id)
            return await self.submit(job, frees_space=False)
        except MissingChunks:
            is_short = True  # The sender brings the missing chunks next, so the others must stay.
            raise
        finally:
            # The list is still there if the job has failed, or did not store these versions.
            self.release([number], keeps_chunks=is_short)

    async def _raise(self, number: int, groups: list[list[bytes]]) -> None:
        """Count the chunks of a pending list, one group at a time. Raises `MissingChunks`."""
        missing: list[bytes] = []

        def count(
            at: int, group: Sequence[bytes], txn: Transaction, effects: CommitEffects
        ) -> list[bytes]:
            self.chunks.sync(group)
            lacking = [digest for digest in group if not self.chunks.has(digest)]
            if not (missing or lacking):
                chunk_references.raise_group(txn, number, at, group)
            return lacking

        for at, group in enumerate(groups):
            job = partial(count, at, group)
            missing += await self._raising.run(self.submit, job, frees_space=False)
        if missing:
            raise MissingChunks(tuple(missing))

    def release(self, numbers: Iterable[int], *, keeps_chunks: bool = False) -> None:
        """Delete pending lists, without waiting for it.

        The chunks that no record names are deleted too, unless this `keeps_chunks`.
        """
        if self.committer.is_closing:
            return  # After the next start, `ChunkSweep` does it.
        for number in numbers:
            if chunk_references.has_list(self.engine.view(), number):
                self._lower_queued(number, keeps_chunks).addErrback(_not_lowered)

    async def release_left(self) -> bool:
        """Release a list that an earlier process has left. Return False if there is none."""
        if not self._left:
            return False
        await self._lower_queued(self._left[-1])
        self._left.pop()
        return True

    def _lower_queued(self, number: int, keeps_chunks: bool = False) -> Deferred[None]:
        return self._lowering.run(self._lower, number, keeps_chunks)

    async def _lower(self, number: int, keeps_chunks: bool) -> None:
        """Lower the numbers of a pending list's chunks, group by group, and delete the list."""

        def read() -> list[list[bytes]]:
            return chunk_references.counted_groups(self.engine.view(), number)

        try:
            groups = await self.preloader.call(read)
        except Corrupt as error:
            log.error(
                "The chunks of a deleted file are not known any more, because the disk has damaged "
                "their list. The next start finds those that no file needs: {why}",
                why=error,
            )
            await self.submit(
                lambda txn, _: chunk_references.give_up_list(txn, number), frees_space=True
            )
            return

        def lower(txn: Transaction, effects: CommitEffects) -> None:
            chunk_references.lower_group(txn, effects, number, len(groups) - 1, groups[-1])
            if keeps_chunks:
                effects.unused.clear()

        while groups:
            await self.submit(lower, frees_space=True)
            groups.pop()
        await self.submit(
            lambda txn, _: chunk_references.delete_list(txn, number), frees_space=True
        )


def _is_new(came: Version, kept: Record, latest: bool) -> bool:
    """Return False if a record would not take a version, because it has seen a later one."""
    if not came.actor:
        return True  # This is a draft.
    merged = kept.merge(Record({came.actor: came.counter}, (came,)), latest=latest)
    return came.chunks in merged.chunk_lists()


def _not_lowered(failure: Failure) -> None:
    if not failure.check(NotReady):  # If this node is stopping, its next start goes on.
        log.error(
            "The chunks of a large file could not be released. The next start tries again: {why}",
            why=failure.value,
        )
