"""Reconciles chunk files with their references.

`compare_directory` is the only walk, which the read-only inventory shares. The sweep removes the
orphans that it finds, by the rule in `dynamo.kernel.storage.records.unused_chunks`.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import NamedTuple

import attrs

from dynamo.errors import Corrupt, StorageFault
from dynamo.kernel.background.task import Task
from dynamo.kernel.repair.corruption_repair import BATCH, CorruptionRepair
from dynamo.kernel.storage.disk.chunks import IN_QUARANTINE
from dynamo.kernel.storage.disk.engine import prefix_upper_bound
from dynamo.kernel.storage.records import set_aside
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.recount import ReferenceRecounter, needs_recount
from dynamo.kernel.storage.state.node_state import REFILL
from dynamo.log import make_logger

FILES_AT_ONCE = 4096
"""The number of referenced chunks after which the sweep pauses for `PAUSE_S`."""

EMPTY_AT_ONCE = 64
"""The number of empty directories that one step may pass."""

PAUSE_S = 3600.0
BETWEEN_PASSES_S = 24 * 3600.0
FILE_BYTES = 1 << 20
"""The typical size of a chunk file."""

log = make_logger()


class DirectoryDiff(NamedTuple):
    """The differences between a directory and its references. Writes may have outdated them."""

    referenced: int
    missing_chunks: list[bytes]
    orphans: list[bytes]


async def compare_directory(records: RecordStore, folder: int, task: Task) -> DirectoryDiff:
    """Compare a directory with the references. Quarantined chunks are verified again."""
    on_disk = set[bytes]()
    with suppress(StorageFault):  # Repair reads each chunk, and distinguishes errors from absence.
        on_disk.update(await records.chunks.list_digests(folder))
    if folder == IN_QUARANTINE:
        referenced_chunks = on_disk.difference(await records.find_unreferenced(list(on_disk)))
        for digest in sorted(referenced_chunks):
            await task.throttle()
            try:
                await records.chunks.read(digest)
            except StorageFault as error:
                records.request_chunk_repair(digest, error)
    else:
        span = bytes([folder]), prefix_upper_bound(bytes([folder]))
        referenced_chunks = await records.preloader.call(
            lambda: {digest for digest, _ in records.engine.view().scan("refs", *span)}
        )
    orphans = [
        digest for digest in on_disk - referenced_chunks if not records.pins.is_pinned(digest)
    ]
    if orphans and set_aside.has_rows(records.engine.view()):
        orphans = await records.preloader.call(partial(_without_set_aside, records, orphans))
    return DirectoryDiff(
        len(referenced_chunks), sorted(referenced_chunks - on_disk), sorted(orphans)
    )


def _without_set_aside(records: RecordStore, digests: list[bytes]) -> list[bytes]:
    view = records.engine.view()
    return [digest for digest in digests if not set_aside.has_chunk(view, digest)]


@attrs.define(eq=False, repr=False)
class OrphanChunkSweeper(Task):
    """The background task that removes orphaned chunks, and corrects the saved byte counts.

    A pass is spread over up to 256 hours, and begins where the previous process stopped. It does
    not pause if the byte counts are unknown, the disk is full, or an operator hurries it.

    References are recounted before orphans are deleted, because a row may have been lost. While the
    store `needs_audit`, a pass is an *audit*: it waits for disk recovery, fetches missing chunks,
    and moves orphans to `unclaimed/`, because they may belong to lost records.
    """

    name = "sweep"
    idle_s = 5.0
    needs_membership = False

    records: RecordStore
    repair: CorruptionRepair
    removed: int = 0
    suspects: set[int] = attrs.field(factory=set)
    """The directories that probably have orphans. They are visited without a pause."""

    awaits_rows: Callable[[], bool] = lambda: False
    """Returns True while a feature recovers rows that reference chunks, which delays an audit."""

    _remaining_folders: list[int] = attrs.field(factory=list)
    """The remaining directories of this pass."""

    _is_audit: bool = False
    _logged_count: int = 0
    _resumes_at: float | None = -inf
    """The end of the current pause, if there is one."""

    _budget: int = 0
    """The number of files to visit before the next pause."""

    _needs_recount: bool = False
    _recount: ReferenceRecounter | None = None
    _are_counts_exact: bool | None = None
    """None without a recent recount. False if it hit a corrupt row, which may need any chunk."""

    _orphans: list[bytes] = attrs.field(factory=list)
    _missing_chunks: list[bytes] = attrs.field(factory=list)

    def hurry(self) -> None:
        self.records.pins.shorten_timeouts()
        self._resumes_at = -inf
        if self._remaining_folders:
            self.suspects.update(set(range(IN_QUARANTINE, 256)).difference(self._remaining_folders))

    async def step(self) -> bool:
        records = self.records
        if await records.reference_jobs.release_leftover_list():
            return True
        if not records.keeps_chunks():
            self.suspects |= records.kept_folders
            records.kept_folders.clear()
        if self._are_counts_exact is None and (self._needs_recount or self._orphans):
            await self._continue_recount()
        elif records.pins.evicted:  # The chunks of a running upload would look like orphans.
            self.suspects.update(range(256))
            return False
        elif records.chunks.needs_audit and not self._is_audit:
            is_recovering = records.engine.view().get("meta", REFILL) or self.awaits_rows()
            if not self.repair.view.joined or is_recovering:
                return False
            self._begin_pass()
        elif not self._is_audit and records.keeps_chunks():
            return False
        elif self._orphans:
            await self._remove_orphans()
        elif self._missing_chunks:
            await self.repair.fetch_now(self._missing_chunks[-BATCH:])
            del self._missing_chunks[-BATCH:]
        elif self.suspects:
            await self._scan_folder(folder := min(self.suspects))
            self.suspects.discard(folder)
        else:
            return await self._continue_pass()
        return True

    def _begin_pass(self) -> None:
        chunks = self.records.chunks
        self._remaining_folders = [
            ((chunks.next_count() or 0) + offset) % 256 for offset in range(256)
        ]
        self.suspects.add(IN_QUARANTINE)
        self._is_audit = chunks.needs_audit
        self._resumes_at = None
        # If a single directory exceeds the budget, the pass begins with a pause.
        self._budget = FILES_AT_ONCE - chunks.bytes_used() // FILE_BYTES // 256
        self._needs_recount = needs_recount(self.records.engine.view())

    async def _continue_pass(self) -> bool:
        now = self.repair.clock.seconds()
        if self._remaining_folders and (self._budget > 0 or await self._is_urgent()):
            if not self._is_audit:  # An audit also looks for missing chunks.
                await self._pass_empty_folders()
            await self.records.chunks.count(self._remaining_folders[0])
            self._budget -= await self._scan_folder(self._remaining_folders[0])
            del self._remaining_folders[0]
            self._resumes_at = None
            return True
        self._end_run()
        if self._resumes_at is None:
            self._resumes_at = now + (PAUSE_S if self._remaining_folders else BETWEEN_PASSES_S)
        if now < self._resumes_at:
            return False
        self._budget = FILES_AT_ONCE
        if not self._remaining_folders:
            self._begin_pass()
        return True

    async def _pass_empty_folders(self) -> None:
        """Advance to the next directory that may have orphans, or to the last one of the pass."""
        limit = min(EMPTY_AT_ONCE, len(self._remaining_folders) - 1)
        empty_count = await self.records.chunks.count_empty(self._remaining_folders[:limit])
        del self._remaining_folders[:empty_count]

    async def _is_urgent(self) -> bool:
        if self._is_audit or self.is_hurried() or self.records.chunks.next_count() is None:
            return True
        free_bytes = await self.records.preloader.call(self.records.chunks.free_bytes)
        return free_bytes is not None and free_bytes < FILE_BYTES

    async def _scan_folder(self, folder: int) -> int:
        referenced_count, missing_chunks, self._orphans = await compare_directory(
            self.records, folder, self
        )
        self._missing_chunks = missing_chunks if self._is_audit else []
        return referenced_count

    async def _remove_orphans(self) -> None:
        orphans = await self.records.find_unreferenced(self._orphans)
        self._orphans = []
        if self._is_audit or self._are_counts_exact:
            await self.records.discard_chunks(
                orphans, dict.fromkeys(orphans if self._is_audit else (), 0)
            )
            self.removed += len(orphans)

    def _end_run(self) -> None:
        if (count := self.removed - self._logged_count) and self._is_audit:
            log.warn(
                "No record references {n} chunks, so they were moved to "
                "chunks/unclaimed. They are moved back if a store that needs them is restored.",
                n=count,
            )
        elif count:
            log.info("Removed {n} chunks of unfinished writes or deleted files", n=count)
        self._logged_count = self.removed
        self._are_counts_exact = None
        self._needs_recount = False
        if self._is_audit:
            self._is_audit = self.records.chunks.needs_audit = False

    async def _continue_recount(self) -> None:
        recount = self._recount = self._recount or ReferenceRecounter(self.records.engine)
        try:
            await self.records.committer.between_commits(recount.take_snapshot)
            if not await self.records.preloader.call(recount.step):
                await self.records.discard_chunks(list(recount.surplus), recount.surplus)
                await self.records.submit(recount.apply_corrections, frees_space=True)
        except Corrupt:
            self._are_counts_exact = False
            log.debug("A record is still corrupt, so references are counted later")
        except Exception:
            self._end_recount(recount)  # The step may be half done, so the next one starts over.
            raise
        else:
            self._are_counts_exact = True if recount.is_complete else None
        if self._are_counts_exact is not None:
            self._end_recount(recount)

    def _end_recount(self, recount: ReferenceRecounter) -> None:
        recount.close()
        self._recount = None
