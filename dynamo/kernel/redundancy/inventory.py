"""A background scan for this member's damaged or misplaced files.

A scan has two phases, each skipped unless needed:

1. After startup, or after a chunk has vanished, compare the chunk files with the references.
   After a clean restart with unchanged chunk directories, a sample confirms the previous result,
   and a second scan compares the rest. The directories with orphans are passed to the sweep.
2. Locate all shards of locally damaged files, and of the erasure-coded files that this member owns.

The scan is read-only and independent of repair tasks, so it stays accurate while they are paused or
stuck. A member is unverified until its first scan completes. If phase 2 has no findings, its result
is persisted, and reused until the placement or a member's store epoch changes.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from hashlib import blake2b
from itertools import product
from math import inf

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import MissingChunks, StorageFault
from dynamo.kernel.background.task import Task
from dynamo.kernel.redundancy.holdings import FILE_TABLES, HoldingsReader, read_page
from dynamo.kernel.redundancy.locator import Locator, list_members
from dynamo.kernel.redundancy.rules.shards import Location
from dynamo.kernel.repair.chunk_sweep import ChunkSweep, compare_directory
from dynamo.kernel.storage.disk.chunks import IN_QUARANTINE
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.storage.state.verified_placement import VerifiedPlacement
from dynamo.kernel.wire.redundancy_messages import (
    FileRef,
    InspectFiles,
    LostFiles,
    PlacementFinding,
)

FINDINGS_MAX = 10_000
"""Limit on findings per scan. A member that reaches it reports itself as unverified."""

SAMPLE_CHUNKS = 4096
EXAMPLES_MAX = 3

PROMPT_S = 1.0
"""Maximum time that a redundancy report waits for a scan."""

COOLDOWN_FACTOR = 3
"""Cooldown before a slow scan is repeated for a report, as a multiple of its duration."""


@attrs.define(eq=False)
class InventoryPass:
    """The progress and results of one inventory scan."""

    began: float = -inf
    duration_s: float = 0.0
    disk: object = None
    placement: object = None
    damage: int = 0
    """The corruption count (`CorruptionRepair.found`) that this scan covers."""

    folder: int = 256
    """The next chunk directory to compare (first digest byte); 256 when done."""

    unsampled: int = 256
    """The first directory that a sample has left to the next scan."""

    compared: int = 0
    with_orphans: set[int] = attrs.field(factory=set)
    has_absent: bool = False
    has_damage: bool = False
    ranges: list[tuple[bytes, str, bytes]] | None = None
    """Remaining (bucket id, table, position) ranges; None during the first phase."""

    verifies: bytes = b""
    """Digest of the placement that this scan verifies. Empty if an earlier result is reused."""

    inspected: dict[str, str] = attrs.field(factory=dict)
    findings: dict[PlacementFinding, None] = attrs.field(factory=dict)
    lost: dict[bytes, LostFiles] = attrs.field(factory=dict)


@attrs.define(eq=False, slots=False)
class Inventory(Task):
    """The background task that rescans when the disk or the placement changes."""

    name = "inventory"
    idle_s = 5.0
    busy_s = 0.0
    wakes_on = ("member_up", "ring")

    locator: Locator
    node_state: NodeState
    sweep: ChunkSweep
    last: InventoryPass = attrs.field(factory=InventoryPass)
    """The last completed scan."""

    _running: InventoryPass | None = None
    _is_wanted: bool = False
    _may_reuse: bool = True
    _invalidations: int = 0
    _waiters: list[Deferred[None]] = attrs.field(factory=list)

    def __attrs_post_init__(self) -> None:
        self._repair, self._view = self.locator.repair, self.locator.view
        self._records, self._clock = self._repair.records, self._repair.clock
        self._verified = VerifiedPlacement.read(self._records.engine.view())
        self._records.chunks.is_complete = lambda: (
            self._is_undamaged() and self.last.unsampled == 256 and not self.why_unverified()
        )

    def why_unverified(self) -> str:
        """Return why the last scan is out of date, as a phrase following the node's name, or ""."""
        if self.last.disk != self._disk():
            return "has not checked its chunk files yet"
        if self._repair.has_damage and self.last.damage != self._repair.found:
            return "has found damage, and has not identified the affected files yet"
        return ""

    @property
    def covers_placement(self) -> bool:
        """True if the last scan used the current ring and erasure coding schemes."""
        return self.last.placement == self._placement()

    def invalidate(self) -> None:
        """Force a rescan after a running member has lost fragments of unknown files."""
        self._invalidations += 1
        self._may_reuse = False
        self.wake()

    def member_appeared(self, name: str) -> None:
        self._is_wanted = True

    def hurry(self) -> None:
        self._is_wanted = True
        self._may_reuse = False

    async def refresh(self, is_outdated: bool) -> None:
        """Rescan if the results may have changed, and wait up to `PROMPT_S` for completion."""
        last = self.last
        now = self._clock.seconds()
        is_rested = now >= last.began + (1 + COOLDOWN_FACTOR) * last.duration_s
        may_repeat = last.duration_s < PROMPT_S or is_rested
        if self._running is None and (is_outdated or (last.findings and may_repeat)):
            self._is_wanted = True
        if self._is_due() if self._running is None else now < self._running.began + PROMPT_S:
            self.wake()
            waiter = Deferred[None](self._waiters.remove)
            self._waiters.append(waiter)
            await waiter.addTimeout(PROMPT_S, self._clock, lambda *_: None)

    def is_restoring(self) -> bool:
        return self._running is not None  # Operators wait for the scan before replacing a disk.

    async def step(self) -> bool:
        if self._running is None:
            if not self._is_due():
                while self._waiters:
                    self._waiters.pop().callback(None)
                return False
            self._running = self._begin()
            self._is_wanted = False
        running = self._running
        if running.folder < 256:
            await self._compare_folder(running)
        elif running.ranges is None or running.placement != self._placement():
            await self._plan_scan(running)
        elif running.ranges:
            await self._scan_page(running, running.ranges)
        else:
            running.duration_s = self._clock.seconds() - running.began
            self.last = running
            self._running = None
            self.sweep.suspects |= running.with_orphans
            if running.unsampled < 256:
                self._is_wanted = True
            if running.verifies:
                await self._persist(running)
        return True

    def _is_due(self) -> bool:
        return self._is_wanted or bool(self.why_unverified()) or not self.covers_placement

    def _is_undamaged(self) -> bool:
        """Return True if this process has seen no sign of missing or corrupt data."""
        return not (self._repair.found or self._records.chunks.is_doubted)

    def _disk(self) -> object:
        """Return a value that changes if chunk files may have vanished."""
        return self._repair.vanished, self._records.chunks.is_doubted

    def _placement(self) -> object:
        """Return a value that changes whenever file ownership or fragment placement may change."""
        view = self._view
        coded = self.locator.coded
        owned = view.layout.order, view.ring.version, self.node_state.has_all_data
        spreading = tuple(self._records.buckets.spreading)
        return owned, spreading, coded.revision, coded.schemes(), self._invalidations

    def _digest_placement(self) -> bytes:
        """Return a digest of the layout and erasure coding schemes that is stable across
        restarts."""
        view = self._view
        buckets = self._records.buckets
        schemes = sorted(
            (bucket_id, buckets.by_id[bucket_id].revision, s.ring.version, s.k, s.width, s.copies)
            for bucket_id, s in self.locator.coded.schemes().items()
        )
        state = view.layout.order, self.node_state.has_all_data, sorted(buckets.spreading), schemes
        return blake2b(repr(state).encode(), digest_size=16).digest()

    async def _persist(self, done: InventoryPass) -> None:
        result = VerifiedPlacement()
        if self.locator.coded.schemes() and not done.findings:
            result = VerifiedPlacement(done.verifies, done.inspected)
        if result != self._verified:
            self._verified = result
            with suppress(StorageFault):  # The next process scans again.
                await self._records.submit(lambda txn, _: result.write(txn), frees_space=True)

    def _begin(self) -> InventoryPass:
        is_compared = self.last.disk == self._disk() and not self.last.has_absent
        folder = self.last.unsampled if is_compared else 0
        if self.last.disk is None:  # Afterwards, repair and scrub check the quarantine.
            folder = IN_QUARANTINE
        return InventoryPass(self._clock.seconds(), disk=self._disk(), folder=folder)

    async def _compare_folder(self, running: InventoryPass) -> None:
        """Check the next referenced chunk directory, and queue missing chunks for repair."""
        records = self._records
        found = await compare_directory(records, running.folder, self)
        if found.orphans:
            running.with_orphans.add(running.folder)
        if found.absent:
            absent = await records.preloader.call(partial(records.missing_chunks, found.absent))
            for digest in absent:
                running.has_absent |= self._repair.queue_chunk(digest, MissingChunks((digest,)))
        running.compared += found.referenced
        running.folder = await records.preloader.call(partial(self._next_folder, running.folder))
        is_known = self.last.disk is None and records.chunks.was_complete and self._is_undamaged()
        if is_known and running.compared >= SAMPLE_CHUNKS:
            running.unsampled = running.folder
            running.folder = 256

    def _next_folder(self, after: int) -> int:
        """Return the next directory with a referenced chunk, or 256."""
        rows = self._records.engine.view().keys("refs", bytes([after + 1])) if after < 255 else ()
        return next((row[0] for row in rows), 256)

    async def _plan_scan(self, running: InventoryPass) -> None:
        running.placement = self._placement()
        running.damage = self._repair.found
        running.has_damage = running.has_absent or self._repair.has_damage
        running.findings = {}
        running.lost = {}
        running.ranges = None
        if running.has_damage:
            ranges = list(product(sorted(self._records.buckets.by_id), FILE_TABLES, [b""]))
        else:
            ranges = list(product(sorted(self.locator.coded.schemes()), [RECORDS], [b""]))
        may_reuse = self._may_reuse and not (running.has_damage or running.verifies)
        running.verifies = self._digest_placement()
        self._may_reuse = True
        names = list_members(self._view) if ranges else []
        replies = await self.locator.ask(dict.fromkeys(names, InspectFiles()))
        running.inspected = {name: reply.store_epoch for name, reply in sorted(replies.items())}
        if may_reuse and self._verified.covers(running.verifies, running.inspected):
            ranges = []
            running.verifies = b""
        running.ranges = ranges

    async def _scan_page(
        self, running: InventoryPass, ranges: list[tuple[bytes, str, bytes]]
    ) -> None:
        bucket_id, table, start = ranges[-1]
        read = partial(self._read_suspects, running.has_damage, table, bucket_id, start)
        damaged, coded, following = await self._records.preloader.call(read)
        misplaced, unresponsive = await self.locator.find_misplaced(coded)
        for location in await self.locator.locate(list(dict.fromkeys(damaged + misplaced))):
            unresponsive |= running.inspected.keys() - location.holdings.keys()
            self._add_findings(running, location, table)
        running.inspected = {
            n: boot for n, boot in running.inspected.items() if n not in unresponsive
        }
        ranges[-1:] = [] if following is None else [(bucket_id, table, following)]

    def _read_suspects(
        self, has_damage: bool, table: str, bucket_id: bytes, start: bytes
    ) -> tuple[list[FileRef], list[FileRef], bytes | None]:
        """Return the damaged and the erasure-coded files of a page, and the next position."""
        view = self._records.engine.view()
        is_intact = HoldingsReader(self._repair).is_intact
        page = read_page(view, table, bucket_id, start, self._repair.has_corrupt_records)
        files = [each for _, row in page.rows for each in row if each.file.key]
        damaged = [
            each.file
            for each in files
            if each.is_corrupt or (has_damage and not all(map(is_intact, each.chunks)))
        ]
        return damaged, [each.file for each in files if each.is_coded], page.following

    def _add_findings(self, running: InventoryPass, location: Location, table: str) -> None:
        bucket_id = location.file.bucket_id
        key = location.file.key
        ring = self._view.ring
        partition = ring.partition(bucket_id, key)
        owners = ring.owners(partition, self._records.buckets.copies_of(bucket_id, ring.copies))
        # Only an owner can tell that a file was deleted. Other members may have just a fragment.
        is_known = location.is_complete or any(name in location.holdings for name in owners)
        if is_known and not any(holding.is_live for holding in location.holdings.values()):
            return
        for sets in location.spreads()[: FINDINGS_MAX - len(running.findings)]:
            finding = PlacementFinding(
                partition, bucket_id, location.is_coded, location.target, sets
            )
            running.findings[finding] = None
        if location.state == "lost":
            known = running.lost.get(bucket_id, LostFiles(bucket_id, 0, ()))
            # A file may appear in several tables, so count only one. This gives a lower bound.
            examples = tuple(dict.fromkeys((*known.examples, key)))[:EXAMPLES_MAX]
            running.lost[bucket_id] = LostFiles(
                bucket_id, known.count + (table == RECORDS), examples
            )
