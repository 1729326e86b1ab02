"""Small background tasks that keep the storage in order.

`IndexMaintenance` builds the Merkle trees after a start, and writes changes of the key index to
disk. `BucketCleanup` deletes what is left of deleted buckets. `ChunkSweep` deletes what an earlier
process has left of unfinished uploads.
"""

from __future__ import annotations

from collections import Counter, deque
from typing import NamedTuple

import attrs

from dynamo.errors import Corrupt, DynamoError
from dynamo.features.versioning.counting_task import VersionCounting
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.isolated_writes import CLOCKS_MS
from dynamo.kernel.quorum.barriers import WorkInFlight
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.purge import forget_bucket
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.recount import Recount, needs_recount
from dynamo.kernel.storage.state.node_state import BucketTable
from dynamo.log import make_logger

PENDING = 8192
"""Changes of the key index that may wait in memory while there are other writes: about 3 MB."""

log = make_logger()


@attrs.define(eq=False)
class IndexMaintenance:
    """The task that keeps the key index on disk and the Merkle trees in memory up to date.

    First it counts all keys into the trees, which takes many steps. The index on disk must not
    change meanwhile. That is certain because the same task writes it, and only after the count. It
    writes when many changes wait in memory, or when nothing else is written.

    Trees are counted again if a bucket's number of copies changes. When all that is done, the task
    counts the files of buckets with versioning.
    """

    merkle_index: MerkleIndex
    records: RecordStore
    buckets: BucketTable
    _versions: VersionCounting = attrs.field(
        default=attrs.Factory(lambda self: VersionCounting(self.records, self.buckets), True)
    )
    _flushing: bool = False
    _commits: int = -1
    """The number of commits at the last step. If it has not changed, nothing else is written."""

    async def step(self) -> bool:
        """Do a bounded piece of work. Return True if there is more to do now."""
        records = self.records
        if self._flushing:
            self._flushing = await records.key_index.flush(records.committer)
            self._commits = records.committer.commits
            return self._flushing
        if not self.merkle_index.has_begun:
            self.merkle_index.begin(records.key_index.pending)
        if not self.merkle_index.is_complete:
            return not await self.merkle_index.count(records.engine, records.preloader.run)
        quiet, self._commits = records.committer.commits == self._commits, records.committer.commits
        index = records.key_index
        self._flushing = len(index.pending) >= PENDING or (quiet and index.is_behind)
        return self._flushing or await self._versions.step()


class DeletedBucket(NamedTuple):
    """A deleted generation of a bucket that may still have records on this node."""

    name: str
    bucket_id: bytes
    moment: int
    """Requests that began before this moment of `WorkInFlight` may still store a file there."""


@attrs.define(eq=False)
class BucketCleanup:
    """The task that deletes the records and chunks of deleted buckets, some hundred keys a step.

    A bucket that is made again under its old name gets a new generation, with a bucket id of its
    own. All earlier generations are gone for good, and so is the last one if it is deleted. Files
    that belong to the present generation are brought there first. If that is not possible now, the
    generation waits, and others go first.
    """

    records: RecordStore
    buckets: BucketTable
    isolated: IsolatedFiles
    in_flight: WorkInFlight
    freed: int = 0
    _seen: dict[str, int] = attrs.field(factory=dict)
    """By bucket name, the last generation that was put into `_waiting`."""

    _freed_of: Counter[str] = attrs.field(factory=Counter)
    """The number of generations that were freed, by bucket name."""

    _waiting: deque[DeletedBucket] = attrs.field(factory=deque)
    _searched: bytes | None = b""
    """The key up to which the first bucket in `_waiting` was searched for files to keep. None if it
    was searched completely."""

    _put_off: int = 0
    """The number of generations in a row that had to wait."""

    def progress(self) -> tuple[int, int]:
        """Return how many generations of buckets were cleaned up, and how many are left."""
        return self.freed, len(self._waiting)

    def expects_files(self, bucket_id: bytes) -> bool:
        """Return True if an earlier generation of this bucket may still have files for it here."""
        bucket = self.buckets.by_id.get(bucket_id)
        return bucket is not None and self._freed_of[bucket.name] < bucket.generations_gone

    async def step(self) -> bool:
        """Delete some keys. Return True if there may be more."""
        if not self._waiting:
            self._find_deleted()
        if not self._waiting or not self.in_flight.has_passed(self._waiting[0].moment):
            return False
        gone = self._waiting[0]
        if self._searched is not None:
            return await self._search(gone)
        view, emptied_ms = self.isolated.view, self.buckets.get(gone.name).emptied_ms
        others = [member.name for member in view.ring.members if member.name != view.name]
        since = (emptied_ms + CLOCKS_MS) << LOGICAL_BITS
        if not await forget_bucket(self.records, gone.bucket_id, since=since, others=others):
            self._waiting.popleft()
            self._searched, self._put_off = b"", 0
            self._freed_of[gone.name] += 1
            self.freed += 1
        return True

    async def _search(self, gone: DeletedBucket) -> bool:
        """Bring some files to the present bucket. Return True if there is more to do now."""
        since = self.in_flight.enter()
        try:
            self._searched = await self.isolated.save_some(gone.bucket_id, self._searched or b"")
            return True
        except DynamoError as error:
            log.debug(
                "The deleted bucket {name} is kept for now, because it has files that belong to "
                "the new one: {why}",
                name=gone.name,
                why=error,
            )
        finally:
            self.in_flight.leave(since)
        self._waiting.rotate(-1)
        self._searched, self._put_off = b"", self._put_off + 1
        if self._put_off < len(self._waiting):
            return True
        self._put_off = 0
        return False

    def _find_deleted(self) -> None:
        moment = 0
        for name, bucket in self.buckets.states.items():
            gone = 0 if bucket.is_entry else bucket.generations_gone
            for generation in range(self._seen.get(name, 0) + 1, gone + 1):
                moment = moment or self.in_flight.mark_moment()
                old = DeletedBucket(name, Bucket(name, generation).bucket_id, moment)
                self._waiting.append(old)
            self._seen[name] = max(gone, self._seen.get(name, 0))


@attrs.define(eq=False)
class ChunkSweep:
    """The task that looks at all chunk files once after a start.

    It counts their bytes, and deletes those that no record refers to. Chunks that uploads have
    written since the start are kept. The references are counted again from the records before the
    first chunk is deleted, because a row may have got lost, and also if a record was corrupt. If
    the chunks are `is_doubted`, none is deleted.
    """

    records: RecordStore
    removed: int = 0
    """The number of chunks that were deleted."""

    _next: int = 0
    """The first byte of the chunks that come next."""

    _recount: Recount | None = None
    _is_counted: bool = False
    """True once the references were counted again, or that has failed."""

    _unused: list[bytes] = attrs.field(factory=list)
    """Chunks without a reference that wait for the count."""

    async def step(self) -> bool:
        """Look at the next files. Return True if there are more."""
        records = self.records
        if self._next > 255 and not self._unused:
            return False
        if self._next == 0 and await records.reference_jobs.release_left():
            return True
        if (self._next == 0 or self._unused) and await self._count_references():
            return True
        names, self._unused = self._unused, []
        if not names:
            names = await records.chunks.count(self._next)
            self._next += 1
        unused = [] if records.chunks.is_doubted else await records.unreferenced(names)
        unused = [digest for digest in unused if not records.uses.is_used(digest)]
        if unused and not self._is_counted:
            self._unused = unused
            return True
        if unused:
            await records.discard(unused)
            self.removed += len(unused)
        if self._next > 255 and self.removed:
            log.info(
                "Removed {n} chunks that unfinished writes had left on the disk", n=self.removed
            )
        return True

    async def _count_references(self) -> bool:
        """Count the references in some records, if that is needed. Return True if more are left."""
        records = self.records
        if self._recount is None:
            is_needed = self._unused or needs_recount(records.engine.view())
            if self._is_counted or not is_needed:
                return False
            self._recount = Recount(records.engine.snapshot())
        recount = self._recount
        try:
            if await records.preloader.call(recount.step):
                return True
            await records.submit(recount.correct, frees_space=True)
        except Corrupt:
            log.debug("A record is still corrupt, so references are counted after the next start")
        except DynamoError:
            self._recount = None  # Its snapshot may be closed, so the next step begins anew.
            raise
        self._recount, self._is_counted = None, True
        return False
