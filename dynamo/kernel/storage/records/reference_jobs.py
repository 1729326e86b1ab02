"""Counts the chunk references of huge files in small jobs, so that other writes can interleave.

See `chunk_references` for crash safety. Such a record is stored some time after it arrives, so:

- It counts as in flight, and cancels any purge of its key when it is stored. Otherwise it could
  resurrect a file whose tombstone was purged meanwhile.
- A duplicate of the record waits for the first one.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, MissingChunks, NotReady
from dynamo.kernel.model.record import Record, RecordId, Version
from dynamo.kernel.quorum.barriers import KeyWatches, WorkInFlight
from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.records import chunk_references, record_rows, retained_parts
from dynamo.kernel.storage.records.commit_effects import (
    ChunkLists,
    CommitEffects,
    CompletedUpload,
    PendingReferenceList,
)
from dynamo.kernel.storage.records.record_reader import RecordReader
from dynamo.log import make_logger
from dynamo.runtime.locks import Lock

type Work[T] = Callable[[Transaction, CommitEffects], T]
log = make_logger()

FAILED_LISTS_MAX = 3
"""Maximum lists of failed writes that wait for the object of one upload."""


class RecordWriter(Protocol):
    """The record store, which commits jobs and deletes chunks."""

    def submit[T](self, work: Work[T], /, *, frees_space: bool) -> Deferred[T]: ...

    def try_discard_chunks(self, digests: Sequence[bytes]) -> Deferred[None]: ...


@attrs.define(eq=False, repr=False)
class BatchedReferenceCounter:
    """The pending lists of one node, and the jobs that count their chunks."""

    reader: RecordReader
    writer: RecordWriter
    committer: GroupCommitter
    chunks: Chunks
    watches: KeyWatches
    in_flight: WorkInFlight

    _leftover_lists: list[int] = attrs.field(init=False)
    """Pending lists left over from before the restart."""

    retained_lists: dict[CompletedUpload, list[int]] = attrs.field(factory=dict)
    """The pending lists that wait for the object of each upload (`retained_parts`)."""

    _failed_counts: Counter[CompletedUpload] = attrs.field(factory=Counter)

    key_locks: dict[RecordId, Lock] = attrs.field(factory=dict)
    """The keys for which a record with many chunks is being stored."""

    _increment_lock: Lock = attrs.field(factory=Lock)
    _decrement_lock: Lock = attrs.field(factory=Lock)
    """Limits each commit to one job that decrements reference counts, as `_increment_lock` does for
    increments."""

    def __attrs_post_init__(self) -> None:
        view = self.reader.engine.view()
        leftover_lists = dict.fromkeys(chunk_references.pending_list_numbers(view))
        for upload, list_number in retained_parts.read_retained_lists(view):
            if list_number in leftover_lists:  # The row may have outlived its list.
                del leftover_lists[list_number]
                self.retained_lists.setdefault(upload, []).append(list_number)
        self._leftover_lists = list(leftover_lists)

    def apply_effects(self, effects: CommitEffects) -> None:
        """Release the pending lists that a committed job has ended, and track its new ones."""
        if effects.released_lists:
            self.release(effects.released_lists)
        for upload, list_number in effects.retained_lists:
            self.retained_lists.setdefault(upload, []).append(list_number)
        for bucket_id, key, _, record in effects.record_changes if self.retained_lists else ():
            for upload in retained_parts.find_uploads((bucket_id, key), record.versions):
                self.release_parts(upload)

    def release_parts(self, upload: CompletedUpload) -> None:
        """Release the chunks that were retained for the object of an upload."""

        async def release(list_numbers: list[int]) -> None:
            while list_numbers:
                job = partial(retained_parts.release_lists, tuple(list_numbers))
                del list_numbers[: await self.submit(job, frees_space=True)]

        self._failed_counts.pop(upload, None)
        if list_numbers := self.retained_lists.pop(upload, None):
            self._decrement_lock.run(release, list_numbers).addErrback(_log_release_failure)

    def submit[T](self, work: Work[T], *, frees_space: bool) -> Deferred[T]:
        return self.writer.submit(work, frees_space=frees_space)

    def store[T](
        self,
        record_id: RecordId,
        versions: Sequence[Version],
        tables: Sequence[str],
        work: Work[T],
        latest: bool = False,
    ) -> Deferred[T]:
        """Count the chunks of new versions, then commit `work`. Fails with `MissingChunks`.

        Versions that `tables` already have, or have superseded, are not counted.
        """

        async def count_and_commit() -> T:
            with self.in_flight.track():
                lock = self.key_locks.setdefault(record_id, Lock())
                await lock.acquire()
                try:
                    read = partial(self._find_uncounted_chunks, record_id, versions, tables, latest)
                    lists, groups = await self.reader.preloader.call(read)
                    if lists:
                        counted_versions = [v for v in versions if v.chunks in lists]
                        uploads = retained_parts.find_uploads(record_id, counted_versions)
                        upload = next(uploads, None)
                        return await self._count_then_commit(record_id, lists, groups, work, upload)
                    self.watches.record_write(*record_id)
                    return await self.submit(work, frees_space=False)
                finally:
                    lock.release()
                    if not lock.locked and self.key_locks.get(record_id) is lock:
                        del self.key_locks[record_id]

        deferred: Deferred[T] = Deferred()  # Cancelling it does not interrupt the work.
        Deferred.fromCoroutine(count_and_commit()).chainDeferred(deferred)
        return deferred

    def _find_uncounted_chunks(
        self, record_id: RecordId, versions: Sequence[Version], tables: Sequence[str], latest: bool
    ) -> tuple[ChunkLists, list[list[bytes]]]:
        """Return the chunks to count, by version and by job. Thread-safe."""
        if record_id[0] in self.reader.buckets.purged:
            return [], []
        view = self.reader.engine.view()
        records = [record_rows.read_stored(view, table, *record_id).record for table in tables]
        stored_lists = [chunks for record in records for chunks in record.chunk_lists()]
        lists = [
            version.chunks
            for version in versions
            if version.chunks
            and not version.coded
            and version.chunks not in stored_lists
            and all(_is_new_version(version, record, latest) for record in records)
        ]
        return lists, chunk_references.group_chunks(lists)

    async def _count_then_commit[T](
        self,
        record_id: RecordId,
        lists: ChunkLists,
        groups: list[list[bytes]],
        work: Work[T],
        upload: CompletedUpload | None,
    ) -> T:
        """Count chunks into a pending list, then commit the job that takes over its references."""

        def add_list(txn: Transaction, _: CommitEffects) -> int:
            number = chunk_references.add_pending_list(txn, lists, is_counted=False)
            if upload is not None:
                retained_parts.assign_list(txn, number, upload)
            return number

        list_number = await self.submit(add_list, frees_space=False)

        def job(txn: Transaction, effects: CommitEffects) -> T:
            effects.pending_list = PendingReferenceList(list_number, lists)
            return work(txn, effects)

        try:
            await self._increment_references(list_number, groups)
            self.watches.record_write(*record_id)
            result = await self.submit(job, frees_space=False)
        except Exception as error:
            if upload is not None and self._failed_counts[upload] < FAILED_LISTS_MAX:
                # The parts may have been deleted meanwhile.
                self._failed_counts[upload] += 1
                self.retained_lists.setdefault(upload, []).append(list_number)
            else:
                # Keep the other chunks while the sender supplies the missing ones.
                self.release([list_number], keeps_chunks=isinstance(error, MissingChunks))
            raise
        self.release([list_number])  # It is still there if the job did not store these versions.
        return result

    async def _increment_references(self, list_number: int, groups: list[list[bytes]]) -> None:
        """Count the chunks of a pending list, one group at a time. Raises `MissingChunks`."""
        missing_chunks: list[bytes] = []

        def count_group(
            index: int, group: list[bytes], txn: Transaction, _: CommitEffects
        ) -> list[bytes]:
            group_missing = [digest for digest in group if not self.chunks.has(digest)]
            if not (missing_chunks or group_missing):
                chunk_references.adjust_group_references(txn, list_number, index + 1, group, 1)
            return group_missing

        for index, group in enumerate(groups):
            job = partial(count_group, index, group)
            missing_chunks += await self._increment_lock.run(self.submit, job, frees_space=False)
        if missing_chunks:
            raise MissingChunks(tuple(missing_chunks))

    def release(self, list_numbers: Iterable[int], *, keeps_chunks: bool = False) -> None:
        """Release pending lists in the background, freeing their chunks unless `keeps_chunks`."""
        if self.committer.is_closing:
            return  # `OrphanChunkSweeper` releases them after the next start.
        for list_number in list_numbers:
            if chunk_references.has_pending_list(self.reader.engine.view(), list_number):
                self._decrement_lock.run(
                    self._decrement_references, list_number, keeps_chunks
                ).addErrback(_log_release_failure)

    async def release_leftover_list(self) -> bool:
        """Release one pending list from before the restart. Return False if there is none."""
        if not self._leftover_lists:
            return False
        await self._decrement_lock.run(
            self._decrement_references, self._leftover_lists[-1], keeps_chunks=False
        )
        self._leftover_lists.pop()
        return True

    async def _decrement_references(self, list_number: int, keeps_chunks: bool) -> None:
        """Decrement a pending list's reference counts group by group, then delete the list."""

        def read() -> list[list[bytes]]:
            return chunk_references.read_counted_groups(self.reader.engine.view(), list_number)

        try:
            groups = await self.reader.preloader.call(read)
        except Corrupt as error:
            log.error(
                "The chunk list of a deleted file is corrupt. Its chunks will be freed after the "
                "next start: {why}",
                why=error,
            )
            await self.submit(
                lambda txn, _: chunk_references.drop_corrupt_list(txn, list_number),
                frees_space=True,
            )
            return

        def decrement_group(txn: Transaction, _: CommitEffects) -> list[bytes]:
            return chunk_references.adjust_group_references(
                txn, list_number, len(groups) - 1, groups[-1], -1
            )

        while groups:
            unused_chunks = await self.submit(decrement_group, frees_space=True)
            if not keeps_chunks:
                # After a restart, only the slow sweep would find chunks that the list has released.
                await self.writer.try_discard_chunks(unused_chunks)
            groups.pop()
        await self.submit(
            lambda txn, _: chunk_references.delete_pending_list(txn, list_number), frees_space=True
        )


def _is_new_version(version: Version, record: Record, latest: bool) -> bool:
    """Return False if the stored `record` supersedes the incoming version."""
    if not version.actor:
        return True  # A new write, which has no dot yet.
    merged_record = record.merge(
        Record({version.actor: version.counter}, (version,)), latest=latest
    )
    return version.chunks in merged_record.chunk_lists()


def _log_release_failure(failure: Failure) -> None:
    if not failure.check(NotReady):  # During a shutdown, the next start takes over.
        log.error(
            "The chunks of a large file could not be released. The next start tries again: {why}",
            why=failure.value,
        )
