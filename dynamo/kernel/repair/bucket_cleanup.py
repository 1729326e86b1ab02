"""Deletes what is left of deleted buckets."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

import attrs

from dynamo.errors import DynamoError
from dynamo.kernel.background.task import Task
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.isolated_writes import CLOCKS_MS
from dynamo.kernel.repair.bucket_expiry import BucketExpiry
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.storage.records.purge import forget_bucket
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.log import make_logger

log = make_logger()


class DeletedBucket(NamedTuple):
    """A deleted generation of a bucket that may still have records on this node."""

    name: str
    bucket_id: bytes
    moment: int
    """Requests that began before this moment of `WorkInFlight` may still store a file there."""

    is_purged: bool
    """False for a retained bucket, which is only searched for files of the present generation."""


@attrs.define(eq=False)
class BucketCleanup(Task):
    """The task that deletes the records and chunks of deleted buckets, some hundred keys a step.

    A bucket that is made again under its old name gets a new generation, with a bucket id of its
    own. The records of a deleted generation stay until it is purged (`BucketExpiry`). Files
    that belong to the present generation are brought there first. If that is not possible now, the
    generation waits, and others go first.
    """

    name = "reaper"
    idle_s = 2.0

    records: RecordStore
    isolated: IsolatedFiles
    expiry: BucketExpiry
    freed: int = 0
    _seen: dict[bytes, int] = attrs.field(factory=dict)
    """The ids that were put into `_waiting`, with the retained generation, or 0 if purged."""

    _waiting: deque[DeletedBucket] = attrs.field(factory=deque)
    _searched: bytes | None = b""
    """The key up to which the first bucket in `_waiting` was searched for files to keep. None if it
    was searched completely."""

    _put_off: int = 0
    """The number of generations in a row that had to wait."""

    def progress(self) -> tuple[int, int]:
        """Return how many generations of buckets were cleaned up, and how many are left."""
        return self.freed, sum(each.is_purged for each in self._waiting)

    async def step(self) -> bool:
        return await self._clean() or await self.expiry.step()

    async def _clean(self) -> bool:
        if not self._waiting:
            self._find_deleted()
        if not self._waiting or not self.records.in_flight.has_passed(self._waiting[0].moment):
            return False
        gone = self._waiting[0]
        if self._searched is not None:
            return await self._search(gone)
        if not gone.is_purged or gone.bucket_id not in self.records.buckets.gone:
            self._advance()
            return True
        view, emptied_ms = self.isolated.view, self.records.buckets.get(gone.name).emptied_ms
        others = [member.name for member in view.ring.members if member.name != view.name]
        since = (emptied_ms + CLOCKS_MS) << LOGICAL_BITS
        if await forget_bucket(self.records, gone.bucket_id, since=since, others=others):
            self.expiry.note_freed()
        else:
            self._advance()
            self.records.buckets.freed[gone.name] += 1
            self.freed += 1
        return True

    def _advance(self) -> None:
        self._waiting.popleft()
        self._searched, self._put_off = b"", 0

    async def _search(self, gone: DeletedBucket) -> bool:
        """Bring some files to the present bucket. Return True if there is more to do now."""
        with self.records.in_flight.work():
            try:
                self._searched = await self.isolated.save_some(
                    gone.bucket_id, self._searched or b"", self
                )
                return True
            except DynamoError as error:
                log.debug(
                    "The deleted bucket {name} is kept for now, because it has files that belong "
                    "to the new one: {why}",
                    name=gone.name,
                    why=error,
                )
        self._waiting.rotate(-1)
        self._searched, self._put_off = b"", self._put_off + 1
        if self._put_off < len(self._waiting):
            return True
        self._put_off = 0
        self._find_deleted()  # A generation that has to wait must not hold up later purges.
        return False

    def _find_deleted(self) -> None:
        table, moment = self.records.buckets, 0
        found = [(bucket_id, name, 0) for bucket_id, name in table.gone.items()]
        found += [(i, each.bucket.name, each.generation) for i, each in table.retained.items()]
        for bucket_id, name, generation in found:
            if self._seen.get(bucket_id) != generation:
                self._seen[bucket_id] = generation
                moment = moment or self.records.in_flight.mark_moment()
                self._waiting.append(DeletedBucket(name, bucket_id, moment, not generation))
