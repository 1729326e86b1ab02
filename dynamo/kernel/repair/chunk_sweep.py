"""Deletes the chunks that an earlier process has left of unfinished uploads."""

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

log = make_logger()


@attrs.define(eq=False)
class ChunkSweep(Task):
    """The task that looks at all chunk files once after a start.

    It counts their bytes, and deletes those that no record refers to. Chunks that uploads have
    written since the start are kept. The references are counted again from the records before the
    first chunk is deleted, because a row may have got lost, and also if a record was corrupt. If
    that count fails, or the chunks are `is_doubted`, none is deleted. Chunks that only a corrupt or
    lost row has named may be the last copy of a file, so they are set aside.
    """

    name = "sweep"
    idle_s = 3600.0  # Once idle, it has ended for good.
    needs_membership = False

    records: RecordStore
    removed: int = 0
    """The number of chunks that were deleted."""

    _next: int = 0
    """The first byte of the chunks that come next."""

    _recount: Recount | None = None
    _is_counted: bool = False
    """True once the references were counted again, or that has failed."""

    _has_failed: bool = False
    """True if a corrupt row has stopped the count. It may name any chunk."""

    _unused: list[bytes] = attrs.field(factory=list)
    """Chunks without a reference that wait for the count."""

    async def step(self) -> bool:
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
        is_unsure = records.chunks.is_doubted or self._has_failed
        unused = [] if is_unsure else await records.unreferenced(names)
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
            for some in in_groups(list(recount.surplus)):
                await records.remove_chunks(some, partial(self._set_aside, some, recount.surplus))
            await records.submit(recount.correct, frees_space=True)
            if not recount.is_complete:
                return True
        except Corrupt:
            self._has_failed = True
            log.debug("A record is still corrupt, so references are counted after the next start")
        except DynamoError:
            self._recount = None  # Its snapshot may be closed, so the next step begins anew.
            raise
        self._recount, self._is_counted = None, True
        return False

    def _set_aside(self, digests: Sequence[bytes], surplus: Mapping[bytes, int]) -> None:
        """Set aside the chunks whose references are all surplus. Call this between commits."""
        records, view = self.records, self.records.engine.view()
        for digest in digests:
            if references(view, digest) <= surplus[digest] and not records.uses.is_used(digest):
                records.chunks.set_aside(digest)
