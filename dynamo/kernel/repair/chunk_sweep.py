"""Deletes the orphaned chunks of earlier processes, and corrects the saved byte counts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import attrs

from dynamo.errors import Corrupt, DynamoError
from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.records.chunk_references import references
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.recount import Recount, needs_recount
from dynamo.kernel.storage.records.unused_chunks import in_groups
from dynamo.log import make_logger

FILES_AT_ONCE = 4096
"""The number of chunk files after which the sweep pauses for `idle_s`."""

CHUNK_BYTES = 1 << 20

log = make_logger()


@attrs.define(eq=False)
class ChunkSweep(Task):
    """The background task that visits each chunk directory once per process.

    The pass is spread over up to 256 hours, and begins where the previous process stopped, so that
    the cost of a startup does not grow with the store. It does not pause if the byte counts are
    unknown, the disk is full, or an operator hurries it.

    References are recounted before the first chunk is deleted, because a row may have been lost,
    and also after a corrupt record. If that fails, or the store `is_doubted`, nothing is deleted.
    Chunks of a corrupt or lost row may be a file's last copy, so they are moved to `unclaimed/`.
    """

    name = "sweep"
    idle_s = 3600.0
    needs_membership = False

    records: RecordStore
    removed: int = 0

    _logged: int = 0
    _first: int | None = attrs.field(init=False)
    """The directory at which the pass begins, or None if the byte counts are unknown."""

    _visited: int = 0
    _budget: int = attrs.field(init=False)
    """The number of files to visit before the next pause."""

    _recount: Recount | None = None
    _is_counted: bool = False
    """True once the reference recount has finished or failed."""

    _has_failed: bool = False
    """True if the recount hit a corrupt row, which could reference any chunk."""

    _unused: list[bytes] = attrs.field(factory=list)
    """Unreferenced chunks whose deletion awaits the recount."""

    def __attrs_post_init__(self) -> None:
        chunks = self.records.chunks
        self._first = chunks.next_count()
        # If a single directory exceeds the budget, the pass begins with a pause.
        self._budget = FILES_AT_ONCE - chunks.bytes_used() // CHUNK_BYTES // 256

    async def step(self) -> bool:
        records = self.records
        if self._visited > 255 and not self._unused:
            return False
        if self._visited == 0 and await records.reference_jobs.release_left():
            return True
        if (self._visited == 0 or self._unused) and await self._count_references():
            return True
        names, self._unused = self._unused, []
        if not names:
            if self._budget <= 0 and not await self._is_urgent():
                self._budget = FILES_AT_ONCE
                self._log_removed()
                return False
            names = await records.chunks.count(((self._first or 0) + self._visited) % 256)
            self._visited += 1
            self._budget -= len(names)
        is_unsure = records.chunks.is_doubted or self._has_failed or records.uses.may_drop_uploads
        unused = [] if is_unsure else await records.unreferenced(names)
        unused = [digest for digest in unused if not records.uses.is_used(digest)]
        if unused and not self._is_counted:
            self._unused = unused
            return True
        if unused:
            await records.discard(unused)
            self.removed += len(unused)
        if self._visited > 255:
            self._log_removed()
        return True

    async def _is_urgent(self) -> bool:
        if self._first is None or self.is_hurried():
            return True
        free = await self.records.preloader.call(self.records.chunks.free_bytes)
        return free is not None and free < CHUNK_BYTES

    def _log_removed(self) -> None:
        if count := self.removed - self._logged:
            log.info("Removed {n} chunks that unfinished writes had left on the disk", n=count)
        self._logged = self.removed

    async def _count_references(self) -> bool:
        """Advance the reference recount, if one is needed. Return True until it is finished."""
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
            for some in in_groups(list(recount.surplus)):
                await records.remove_chunks(some, partial(self._set_aside, some, recount.surplus))
            await records.submit(recount.correct, frees_space=True)
            if not recount.is_complete:
                return True
        except Corrupt:
            self._has_failed = True
            log.debug("A record is still corrupt, so references are counted after the next start")
        except DynamoError:
            self._recount = None  # Its snapshot may be closed, so the next step starts over.
            raise
        self._recount, self._is_counted = None, True
        return False

    def _set_aside(self, digests: Sequence[bytes], surplus: Mapping[bytes, int]) -> None:
        """Move chunks with only stale references to `unclaimed/`. Call this between commits."""
        records, view = self.records, self.records.engine.view()
        for digest in digests:
            if references(view, digest) <= surplus[digest] and not records.uses.is_used(digest):
                records.chunks.set_aside(digest)
