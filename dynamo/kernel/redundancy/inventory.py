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

from contextlib import suppress
from functools import partial
from hashlib import blake2b
from itertools import product
from math import inf

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import MissingChunks, StorageFault
from dynamo.kernel.background.task import Task
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.redundancy.holdings import FILE_TABLES, LocalShardInspector, read_page
from dynamo.kernel.redundancy.locator import ShardLocator, list_members
from dynamo.kernel.redundancy.rules.shards import Location
from dynamo.kernel.repair.chunk_sweep import OrphanChunkSweeper, compare_directory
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

REPORT_WAIT_S = 1.0
"""Maximum time that a redundancy report waits for a scan."""

COOLDOWN_FACTOR = 3
"""Cooldown before a slow scan is repeated for a report, as a multiple of its duration."""


@attrs.define(eq=False, repr=False)
class InventoryPass:
    """The progress and results of one inventory scan."""

    started_at: float = -inf
    duration_s: float = 0.0
    disk: object = None
    placement: object = None
    damage: int = 0
    """The corruption count (`CorruptionRepair.damage_count`) that this scan covers."""

    folder: int = 256
    """The next chunk directory to compare (first digest byte); 256 when done."""

    unsampled: int = 256
    """The first directory that a sample has left to the next scan."""

    chunks_compared: int = 0
    orphan_folders: set[int] = attrs.field(factory=set)
    has_absent: bool = False
    has_damage: bool = False
    ranges: list[tuple[bytes, str, bytes]] | None = None
    """Remaining (bucket id, table, position) ranges; None during the first phase."""

    placement_digest: bytes = b""
    """Digest of the placement that this scan verifies. Empty if an earlier result is reused."""

    inspected: dict[str, str] = attrs.field(factory=dict)
    findings: dict[PlacementFinding, None] = attrs.field(factory=dict)
    lost: dict[bytes, LostFiles] = attrs.field(factory=dict)
    lost_files: set[RecordId] = attrs.field(factory=set)


@attrs.define(eq=False, repr=False, slots=False)
class Inventory(Task):
    """The background task that rescans when the disk or the placement changes."""

    name = "inventory"
    idle_s = 5.0
    busy_s = 0.0
    wakes_on = ("member_up", "ring")

    locator: ShardLocator
    node_state: NodeState
    sweep: OrphanChunkSweeper
    last_scan: InventoryPass = attrs.field(factory=InventoryPass)
    """The last completed scan."""

    _current_scan: InventoryPass | None = None
    _is_requested: bool = False
    _may_reuse: bool = True
    _invalidations: int = 0
    _waiters: list[Deferred[None]] = attrs.field(factory=list)

    def __attrs_post_init__(self) -> None:
        self._repair = self.locator.repair
        self._view = self.locator.view
        self._records = self._repair.records
        self._clock = self._repair.clock
        self._verified_placement = VerifiedPlacement.read(self._records.engine.view())
        self._records.chunks.is_complete = lambda: (
            self._is_undamaged()
            and self.last_scan.unsampled == 256
            and not self.unverified_reason()
        )

    def unverified_reason(self) -> str:
        """Return why the last scan is out of date, as a phrase following the node's name, or ""."""
        if self.last_scan.disk != self._disk_change_token():
            return "has not checked its chunk files yet"
        if self._repair.has_damage and self.last_scan.damage != self._repair.damage_count:
            return "has found damage, and has not identified the affected files yet"
        return ""

    @property
    def covers_placement(self) -> bool:
        """True if the last scan used the current ring and erasure coding schemes."""
        return self.last_scan.placement == self._placement_change_token()

    def invalidate(self) -> None:
        """Force a rescan after a running member has lost fragments of unknown files."""
        self._invalidations += 1
        self._may_reuse = False
        self.wake()

    def member_appeared(self, name: str) -> None:
        self._is_requested = True

    def hurry(self) -> None:
        self._is_requested = True
        self._may_reuse = False

    async def refresh(self, is_outdated: bool) -> None:
        """Rescan if the results may have changed, and wait up to `REPORT_WAIT_S` for completion."""
        last_scan = self.last_scan
        now = self._clock.seconds()
        is_rested = now >= last_scan.started_at + (1 + COOLDOWN_FACTOR) * last_scan.duration_s
        may_repeat = last_scan.duration_s < REPORT_WAIT_S or is_rested
        if self._current_scan is None and (is_outdated or (last_scan.findings and may_repeat)):
            self._is_requested = True
        if (
            self._is_due()
            if self._current_scan is None
            else now < self._current_scan.started_at + REPORT_WAIT_S
        ):
            self.wake()
            waiter = Deferred[None](self._waiters.remove)
            self._waiters.append(waiter)
            await waiter.addTimeout(REPORT_WAIT_S, self._clock, lambda *_: None)

    def is_restoring(self) -> bool:
        return (
            self._current_scan is not None
        )  # Operators wait for the scan before replacing a disk.

    async def step(self) -> bool:
        if self._current_scan is None:
            if not self._is_due():
                while self._waiters:
                    self._waiters.pop().callback(None)
                return False
            self._current_scan = self._begin_scan()
            self._is_requested = False
        scan = self._current_scan
        if scan.folder < 256:
            await self._check_chunk_directory(scan)
        elif scan.ranges is None or scan.placement != self._placement_change_token():
            await self._plan_scan(scan)
        elif scan.ranges:
            await self._scan_page(scan, scan.ranges)
        else:
            scan.duration_s = self._clock.seconds() - scan.started_at
            self.last_scan = scan
            self._records.lost_files = scan.lost_files
            self._current_scan = None
            self.sweep.suspects |= scan.orphan_folders
            if scan.unsampled < 256:
                self._is_requested = True
            if scan.placement_digest:
                await self._persist(scan)
        return True

    def _is_due(self) -> bool:
        return self._is_requested or bool(self.unverified_reason()) or not self.covers_placement

    def _is_undamaged(self) -> bool:
        """Return True if this process has seen no sign of missing or corrupt data."""
        return not (self._repair.damage_count or self._records.chunks.needs_audit)

    def _disk_change_token(self) -> object:
        """Return a value that changes if chunk files may have vanished."""
        return self._repair.vanished, self._records.chunks.needs_audit

    def _placement_change_token(self) -> object:
        """Return a value that changes whenever file ownership or fragment placement may change."""
        view = self._view
        coded = self.locator.coded
        ownership = view.layout.order, view.ring.version, self.node_state.has_all_data
        spreading_buckets = tuple(self._records.buckets.previous_copies)
        return ownership, spreading_buckets, coded.revision, coded.schemes(), self._invalidations

    def _digest_placement(self) -> bytes:
        """Return a digest of the layout and erasure coding schemes that is stable across
        restarts."""
        view = self._view
        buckets = self._records.buckets
        schemes = sorted(
            (
                bucket_id,
                buckets.by_id[bucket_id].revision,
                scheme.ring.version,
                scheme.k,
                scheme.width,
                scheme.copies,
            )
            for bucket_id, scheme in self.locator.coded.schemes().items()
        )
        state = (
            view.layout.order,
            self.node_state.has_all_data,
            sorted(buckets.previous_copies),
            schemes,
        )
        return blake2b(repr(state).encode(), digest_size=16).digest()

    async def _persist(self, scan: InventoryPass) -> None:
        placement = VerifiedPlacement()
        if self.locator.coded.schemes() and not scan.findings:
            placement = VerifiedPlacement(scan.placement_digest, scan.inspected)
        if placement != self._verified_placement:
            self._verified_placement = placement
            with suppress(StorageFault):  # The next process scans again.
                await self._records.submit(lambda txn, _: placement.write(txn), frees_space=True)

    def _begin_scan(self) -> InventoryPass:
        is_compared = (
            self.last_scan.disk == self._disk_change_token() and not self.last_scan.has_absent
        )
        folder = self.last_scan.unsampled if is_compared else 0
        if self.last_scan.disk is None:  # Afterwards, repair and scrub check the quarantine.
            folder = IN_QUARANTINE
        return InventoryPass(self._clock.seconds(), disk=self._disk_change_token(), folder=folder)

    async def _check_chunk_directory(self, scan: InventoryPass) -> None:
        """Check the next referenced chunk directory, and queue missing chunks for repair."""
        records = self._records
        diff = await compare_directory(records, scan.folder, self)
        if diff.orphans:
            scan.orphan_folders.add(scan.folder)
        if diff.missing_chunks:
            missing_chunks = await records.preloader.call(
                partial(records.missing_chunks, diff.missing_chunks)
            )
            for digest in missing_chunks:
                scan.has_absent |= self._repair.queue_chunk(digest, MissingChunks((digest,)))
        scan.chunks_compared += diff.referenced
        scan.folder = await records.preloader.call(partial(self._next_folder, scan.folder))
        is_known = (
            self.last_scan.disk is None and records.chunks.was_complete and self._is_undamaged()
        )
        if is_known and scan.chunks_compared >= SAMPLE_CHUNKS:
            scan.unsampled = scan.folder
            scan.folder = 256

    def _next_folder(self, after: int) -> int:
        """Return the next directory with a referenced chunk, or 256."""
        rows = self._records.engine.view().keys("refs", bytes([after + 1])) if after < 255 else ()
        return next((row[0] for row in rows), 256)

    async def _plan_scan(self, scan: InventoryPass) -> None:
        scan.placement = self._placement_change_token()
        scan.damage = self._repair.damage_count
        scan.has_damage = scan.has_absent or self._repair.has_damage
        scan.findings = {}
        scan.lost = {}
        scan.ranges = None
        if scan.has_damage:
            ranges = list(product(sorted(self._records.buckets.by_id), FILE_TABLES, [b""]))
        else:
            ranges = list(product(sorted(self.locator.coded.schemes()), [RECORDS], [b""]))
        may_reuse = self._may_reuse and not (scan.has_damage or scan.placement_digest)
        scan.placement_digest = self._digest_placement()
        self._may_reuse = True
        names = list_members(self._view) if ranges else []
        replies = await self.locator.query_members(dict.fromkeys(names, InspectFiles()))
        scan.inspected = {name: reply.store_epoch for name, reply in sorted(replies.items())}
        if may_reuse and self._verified_placement.covers(scan.placement_digest, scan.inspected):
            ranges = []
            scan.placement_digest = b""
        scan.ranges = ranges

    async def _scan_page(self, scan: InventoryPass, ranges: list[tuple[bytes, str, bytes]]) -> None:
        bucket_id, table, start = ranges[-1]
        read = partial(self._read_suspects, scan.has_damage, table, bucket_id, start)
        damaged_files, coded_files, next_start = await self._records.preloader.call(read)
        for file in damaged_files if bucket_id in self._records.buckets.live else ():
            if not file.content:  # No read may have met this corrupt row yet.
                self._repair.record_corrupt(bucket_id, file.key)
        misplaced_files, silent_members = await self.locator.find_misplaced(coded_files)
        for location in await self.locator.locate(
            list(dict.fromkeys(damaged_files + misplaced_files))
        ):
            silent_members |= scan.inspected.keys() - location.holdings.keys()
            self._add_findings(scan, location, table)
            self.locator.note_if_lost(location, scan.lost_files)
        scan.inspected = {
            name: store_epoch
            for name, store_epoch in scan.inspected.items()
            if name not in silent_members
        }
        ranges[-1:] = [] if next_start is None else [(bucket_id, table, next_start)]

    def _read_suspects(
        self, has_damage: bool, table: str, bucket_id: bytes, start: bytes
    ) -> tuple[list[FileRef], list[FileRef], bytes | None]:
        """Return the damaged and the erasure-coded files of a page, and the next position."""
        view = self._records.engine.view()
        check_chunk = LocalShardInspector(self._repair).check_chunk
        page = read_page(view, table, bucket_id, start, self._repair.has_corrupt_records)
        references = [reference for _, row in page.rows for reference in row if reference.file.key]
        damaged_files = [
            reference.file
            for reference in references
            if reference.is_corrupt or (has_damage and not all(map(check_chunk, reference.chunks)))
        ]
        return (
            damaged_files,
            [reference.file for reference in references if reference.is_coded],
            page.next_start,
        )

    def _add_findings(self, scan: InventoryPass, location: Location, table: str) -> None:
        bucket_id = location.file.bucket_id
        key = location.file.key
        ring = self._view.ring
        partition = ring.partition(bucket_id, key)
        owners = ring.owners(partition, self._records.buckets.copies_of(bucket_id, ring.copies))
        # Only an owner can tell that a file was deleted. Other members may have just a fragment.
        is_known = location.is_complete or any(name in location.holdings for name in owners)
        if is_known and not any(holding.is_live for holding in location.holdings.values()):
            return
        for shard_sets in location.shard_combinations()[: FINDINGS_MAX - len(scan.findings)]:
            finding = PlacementFinding(
                partition, bucket_id, location.is_coded, location.target, shard_sets
            )
            scan.findings[finding] = None
        if location.state == "lost":
            lost_files = scan.lost.get(bucket_id, LostFiles(bucket_id, 0, ()))
            # A file may appear in several tables, so count only one. This gives a lower bound.
            examples = tuple(dict.fromkeys((*lost_files.examples, key)))[:EXAMPLES_MAX]
            scan.lost[bucket_id] = LostFiles(
                bucket_id, lost_files.count + (table == RECORDS), examples
            )
