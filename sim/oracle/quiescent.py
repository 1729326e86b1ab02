"""Final checks that replicas have converged, and that every node returns the correct versions."""

from collections import Counter
from collections.abc import Iterable

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred, gatherResults

from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records import proposal_rows, set_aside
from dynamo.kernel.storage.records.recount import needs_recount
from sim.clients.clients import WorkloadRunner
from sim.clients.workload import BUCKETS
from sim.oracle import causality
from sim.oracle.disk_mirror import describe_record
from sim.oracle.disk_registry import DiskRegistry
from sim.oracle.operations import ClientOperationChecker, effective_quorums
from sim.oracle.ring_changes import RingChangeChecker
from sim.world.history import FileId, ObservedRead, Write, format_file_id
from sim.world.schedule import START_S
from sim.world.world import World

READ_CONCURRENCY = 16

TIMERS_MAX = 40
"""Maximum pending timers on an idle node, in addition to one per connection."""


@attrs.define(eq=False)
class QuiescentStateChecker:
    """The checks of an idle cluster after all faults are healed."""

    world: World
    live_checks: ClientOperationChecker
    clients: WorkloadRunner
    rings: RingChangeChecker = attrs.field(kw_only=True)
    clock_skew_s: float = 0.0
    """The maximum clock skew during the run, in seconds."""
    hints_only: bool = attrs.field(default=False, kw_only=True)
    """True if anti-entropy never runs."""

    @property
    def registry(self) -> DiskRegistry:
        return self.live_checks.registry

    def _record_violation(self, invariant: str, message: str) -> None:
        self.live_checks.record_violation(invariant, message)

    # Owners.

    def diverged_rows(self, rows: list[bytes]) -> list[bytes]:
        """Return the rows whose replicas differ."""
        return [row for row in rows if not self._is_converged(row)]

    def owners(self, row: bytes) -> tuple[str, ...]:
        """Return the owners of a row, or () if its bucket does not exist."""
        return self.rings.owners(row)

    def _is_converged(self, row: bytes) -> bool:
        """Return True if all owners hold the same record, and no other node holds one.

        Read repair during a purge can restore a tombstone on some owners. Only anti-entropy
        reconciles that, so it is ignored in runs without anti-entropy.
        """
        mirrors = self.registry.mirrors
        owner_records = [
            mirrors[owner].records.get(row, EMPTY) for owner in self.owners(row) if owner in mirrors
        ]
        if self.hints_only:
            owner_records = [self.registry.without_purged(row, record) for record in owner_records]
        is_equal = all(
            record == owner_records[0]
            or _strip_coded_flags(record) == _strip_coded_flags(owner_records[0])
            for record in owner_records[1:]
        )
        return is_equal and not self.rings.stray_holders(row)

    # Convergence.

    def check_converged(self) -> None:
        """Check that replicas match, and no hints, chunks or timers leak (I6, I16, I18, I20)."""
        registry = self.registry
        rows = self._all_rows()
        self.rings.check_no_strays(rows)
        self._check_equal(rows, "at rest")
        self._check_distinct_hosts(rows)
        for host, mirror in registry.mirrors.items():
            fallback_rows = [
                row for row in mirror.fallback_records if not registry.is_bucket_deleted(row)
            ]
            if mirror.hints and fallback_rows:
                self._record_violation("I6", f"{host} still has {len(mirror.hints)} hints at rest")
            for row in fallback_rows:
                self._record_violation(
                    "I6",
                    f"{host} still holds a fallback replica of {registry.describe_row(row)}, "
                    f"{describe_record(mirror.fallback_records[row])}",
                )
            self._check_chunks(host)
            self.check_timers(host)

    def check_repaired(self) -> None:
        """Check that corruption of unread data has been repaired (I6)."""
        self._check_equal(self._all_rows(), "after damage at rest")
        for host in self.registry.mirrors:
            for description in self.describe_missing_chunks(host):
                self._record_violation("I6", f"{host} lacks {description}, after damage at rest")

    def _all_rows(self) -> dict[bytes, None]:
        mirrors = self.registry.mirrors.values()
        return dict.fromkeys(row for mirror in mirrors for row in mirror.rows())

    def _check_equal(self, rows: Iterable[bytes], occasion: str) -> None:
        mirrors = self.registry.mirrors
        for row in rows:
            if self._is_converged(row):
                self.live_checks.tally.record_pass("I6")
                continue
            states = "; ".join(
                f"{owner} {describe_record(mirrors[owner].records.get(row, EMPTY))}"
                for owner in self.owners(row)
            )
            self._record_violation(
                "I6", f"owners of {self.registry.describe_row(row)} differ {occasion}: {states}"
            )

    def _check_distinct_hosts(self, rows: Iterable[bytes]) -> None:
        registry = self.registry
        for row in rows:
            holders = [name for name, mirror in registry.mirrors.items() if mirror.records.get(row)]
            if len(hosts_of(holders)) == len(holders) or registry.is_bucket_deleted(row):
                self.live_checks.tally.record_pass("I20")
            else:
                self._record_violation(
                    "I20", f"{', '.join(holders)} have {registry.describe_row(row)} at rest"
                )

    def check_timers(self, host: str) -> None:
        """Check that a node does not leak timers (I18)."""
        sim_host = self.world.hosts[host]
        pending_calls = self.world.schedule.pending_names(sim_host.reactor)
        if len(pending_calls) > len(sim_host.machine.endpoints) + TIMERS_MAX:
            top_calls = Counter(pending_calls).most_common(3)
            self._record_violation(
                "I18", f"{host} has {len(pending_calls)} pending calls at rest, mostly {top_calls}"
            )
        else:
            self.live_checks.tally.record_pass("I18")

    def _check_chunks(self, host: str) -> None:
        """Check that a node stores exactly the chunks that its records reference (I6)."""
        for description in self.describe_missing_chunks(host):
            self._record_violation("I6", f"{host} lacks {description}")
        self.check_chunks_freed(host)
        chunked_count = sum(
            bool(r.chunk_digests()) for r in self.registry.mirrors[host].records.values()
        )
        self.live_checks.tally.record_pass("I6", chunked_count)

    def check_chunks_freed(self, host: str) -> None:
        """Check that a node has deleted its unreferenced chunks (I6).

        Chunks rewritten by a failed write, or referenced by a corrupt row, may stay until restart.
        """
        mirror = self.registry.mirrors[host]
        node = self.world.hosts[host].node
        leftover_chunks = self._leftover_chunks(host)
        has_skewed_counts = self.has_skewed_counts(host)
        self.live_checks.tally.record_pass(
            "I6",
            len(mirror.unreferenced_at.keys() - mirror.referenced_chunks()) - len(leftover_chunks),
        )
        for digest in leftover_chunks:
            if has_skewed_counts and digest in mirror.pinned_chunks:
                self.live_checks.exemptions["chunks after damage"] += 1
            elif node is not None and node.records.pins.has_reader(digest):
                self.live_checks.exemptions["chunks of a download"] += 1
            else:
                self._record_violation(
                    "I6",
                    f"{host} keeps chunk {digest.hex()[:12]}, which no record has referenced "
                    f"since {mirror.unreferenced_at[digest]:.3f}",
                )

    def _leftover_chunks(self, host: str) -> list[bytes]:
        """Return the chunks that remain on a drive after their last reference was removed."""
        mirror = self.registry.mirrors[host]
        drive = self.world.hosts[host].drive
        referenced_chunks = mirror.referenced_chunks()
        return [
            digest
            for digest, unreferenced_at in mirror.unreferenced_at.items()
            if digest not in referenced_chunks
            and (placed_at := drive.stored_at(digest)) is not None
            and placed_at - START_S < unreferenced_at
            and not set_aside.has_chunk(drive.view(), digest)
        ]

    def is_freeing_chunks(self) -> bool:
        """Return True if chunk deletion is waiting for a transfer, a Paxos proposal or the
        sweep."""
        for host in self.registry.mirrors:
            sim_host = self.world.hosts[host]
            if (node := sim_host.node) and (leftover_chunks := self._leftover_chunks(host)):
                is_sweeping = node.kernel.background.runner.status("sweep").state == "running"
                has_proposals = any(proposal_rows.walk_proposals(sim_host.drive.view()))
                is_pinned = any(map(node.records.pins.has_replication_pin, leftover_chunks))
                is_kept = node.records.keeps_chunks() or node.records.kept_folders
                if is_sweeping or has_proposals or is_pinned or is_kept:
                    return True
        return False

    def has_skewed_counts(self, host: str) -> bool:
        """Return True if row corruption may have skewed the node's totals and reference counts.

        They are recomputed at the first start after the repair.
        """
        if host not in self.live_checks.damaged_starts:
            return False
        sim_host = self.world.hosts[host]
        return sim_host.start_count == self.live_checks.damaged_starts[host] or needs_recount(
            sim_host.drive.view()
        )

    def describe_missing_chunks(self, host: str) -> list[str]:
        """Describe a node's records that reference a missing or corrupt chunk."""
        drive = self.world.hosts[host].drive
        is_damaged = host in self.live_checks.data_lost_at
        descriptions = []
        for row, record in self.registry.mirrors[host].records.items():
            for digest in sorted(record.chunk_digests()):
                data = (
                    None if digest in drive.chunks_quarantined else drive.chunks_durable.get(digest)
                )
                if data is None or (is_damaged and digest_of(data) != digest):
                    descriptions.append(
                        f"a chunk of {self.registry.describe_row(row)}, {describe_record(record)}"
                    )
        return descriptions

    # Reads.

    def check_read(self, read: ObservedRead) -> None:
        """Check a read of the converged cluster (I1, I2, I3, I4, I11, I22)."""
        writes = self.live_checks.history.writes_by_file.get(read.file, [])
        if BUCKETS[read.bucket].conflicts == "latest":
            self._check_lww_read(read, writes)
            return
        self.live_checks.check_not_vanished(read, writes)
        tally = self.live_checks.tally
        for write in causality.required_writes(writes):
            if write.id in read.visible_writes:
                tally.record_pass("I1")
            elif write.id in self.registry.losses.lost_writes:
                self.live_checks.exemptions["disk lost"] += 1
            else:
                self._record_violation(
                    "I1",
                    f"{write.acked_label} by {write.coordinator}, is not shown by "
                    f"{read.coordinator} at R={read.r}, which shows {sorted(read.visible_writes)}; "
                    f"{self.live_checks.describe_locations(write)}; "
                    f"{self.describe_records(read.file)}",
                )
        superseded_by = causality.superseded_writes(writes, self.live_checks.excuse_reappearance)
        strict_writes = [write for write in writes if self.live_checks.is_strict(write)]
        for write_id, newer in {**causality.deleted_writes(strict_writes), **superseded_by}.items():
            write = self.live_checks.history.writes[write_id]
            if write_id not in read.visible_writes:
                tally.record_pass("I3" if newer.is_delete else "I1")
            elif self.was_lost(write):
                self.live_checks.exemptions["disk lost"] += 1
            elif not self.live_checks.excuse_reappearance(newer, write):
                self._record_violation(
                    "I3",
                    f"{write.label} is shown by {read.coordinator} at R={read.r}, although "
                    f"{newer.id}, acknowledged at {newer.ended_at:.3f}, replaced it; "
                    f"{self.live_checks.describe_locations(write, newer)}; "
                    f"{self.describe_records(read.file)}",
                )
        self._check_recreated(read, writes)
        tally.record_pass("I2", len(read.visible_writes))
        if len(read.visible_writes) > 1:
            tally.record_pass("I11")

    def _check_recreated(self, read: ObservedRead, writes: list[Write]) -> None:
        """Check that a key recreated after a delete is not hidden by the old tombstone (I4)."""
        deletes = [w for w in writes if w.is_delete and w.outcome == "acked"]
        if not deletes:
            return
        first_deleted_at = min(w.ended_at for w in deletes)
        for write in causality.required_writes(writes):
            if write.covered_writes != frozenset() or write.started_at <= first_deleted_at:
                continue
            if write.id in read.visible_writes:
                self.live_checks.tally.record_pass("I4")
            elif not self.registry.losses.excuse_write(write.id):
                self._record_violation(
                    "I4",
                    f"{write.label}, created after a delete at {first_deleted_at:.3f}, is not "
                    f"shown by {read.coordinator}; {self.live_checks.describe_locations(write)}",
                )

    def was_lost(self, write: Write) -> bool:
        """Return True if `write`, or the fact that it was superseded, was lost with a disk."""
        dots = self.registry.dots.get(write.id, set())
        losses = self.registry.losses
        return not losses.reinstated_dots.isdisjoint(dots) or any(map(losses.is_lost, dots))

    def _check_lww_read(self, read: ObservedRead, writes: list[Write]) -> None:
        """Check a read in a last-write-wins bucket (I1).

        The surviving version with the highest timestamp must win. It must not precede an
        acknowledged write by more than the clock skew. Versions resurrected by a disk rollback are
        exempt.
        """
        if read.visible_writes & self.registry.losses.restored_writes:
            self.live_checks.exemptions["put back"] += 1
            return
        visible_id = min(read.visible_writes, default="")
        expected_ids = self._possible_lww_winners(read.file)
        description = (
            f"{read.coordinator} shows {visible_id or 'nothing'} of "
            f"{format_file_id(read.file)} at R={read.r}"
        )
        if visible_id not in expected_ids:
            self._record_violation(
                "I1", f"{description}, but the newest is {expected_ids[-1] or 'a delete'}"
            )
        elif visible_id != expected_ids[0]:
            self.live_checks.exemptions["disk lost"] += 1
        else:
            candidates = causality.newest_candidates(writes, self.clock_skew_s)
            if visible_id in ["" if write.is_delete else write.id for write in candidates] or (
                not visible_id and all(write.outcome != "acked" for write in writes)
            ):
                self.live_checks.tally.record_pass("I1")
                self.live_checks.tally.record_pass("I22")
            elif any(map(self.was_lost, candidates)) or self.has_lost_delete(read.file):
                self.live_checks.exemptions["disk lost"] += 1
            else:
                self._record_violation(
                    "I1" if visible_id else "I22",
                    f"{description}, but {candidates[-1].id} was written later; "
                    f"{self.live_checks.describe_locations(*candidates)}",
                )

    def _possible_lww_winners(self, file: FileId) -> list[str]:
        """Return the ids of the writes that a last-write-wins read may return, newest first.

        "" stands for an absent file. All but the last entry existed only on lost disks.
        """
        registry = self.registry
        write_ids = []
        rows = {row for _, row in registry.file_rows(file)}
        dots = [dot for dot in registry.versions if dot[0] in rows]
        for dot in sorted(dots, key=lambda dot: registry.versions[dot].order)[::-1]:
            version = registry.versions[dot]
            write_ids.append("" if version.deleted else registry.describe_write(version))
            if not registry.losses.is_lost(dot):
                return write_ids
        return [*write_ids, ""]

    def has_lost_delete(self, file: FileId) -> bool:
        """Return True if a delete of the file existed only on a lost disk."""
        registry = self.registry
        rows = {row for _, row in registry.file_rows(file)}
        deletes = (dot for dot, v in registry.versions.items() if v.deleted and dot[0] in rows)
        return any(map(registry.losses.is_lost, deletes))

    def describe_records(self, file: FileId) -> str:
        return "; ".join(
            f"{host} {describe_record(mirror.records[row])}"
            for bucket, row in self.registry.file_rows(file)
            for host, mirror in self.registry.mirrors.items()
            if bucket.exists and row in mirror.records
        )

    # Requests.

    def read_and_check_all_keys(self) -> dict[FileId, frozenset[str]]:
        """Read and check every key through every node, with varying R. Return write ids by key."""
        jobs: list[tuple[str, FileId, int]] = []
        for number, file in enumerate(sorted(self.live_checks.history.writes_by_file)):
            if file[0] not in BUCKETS:
                continue
            n = effective_quorums(file[0], len(hosts_of(self.world.members)))[0]
            for node_index, node in enumerate(self.world.running()):
                jobs.append((node, file, 1 + (number + node_index) % n))
        visible_ids: dict[FileId, frozenset[str]] = {}
        for read in self.run_reads(jobs):
            self.check_read(read)
            visible_ids[read.file] = read.visible_writes
        return visible_ids

    def run_reads(
        self, jobs: list[tuple[str, FileId, int]], *, must_succeed: bool = True
    ) -> list[ObservedRead]:
        """Run the reads given as (node, file, R), where 0 is the default R.

        If `must_succeed` is set, report each failed read as a violation.
        """
        reads: list[ObservedRead] = []
        pending_jobs = list(reversed(jobs))

        async def run_reader() -> None:
            while pending_jobs:
                node, file, r = job = pending_jobs.pop()
                outcome = await self.clients.read_siblings(node, file, {"r": str(r)} if r else {})
                if isinstance(outcome, ObservedRead):
                    reads.append(outcome)
                elif outcome.stale:
                    pending_jobs.append(job)
                elif must_succeed and not self.registry.fragment_checks.is_unreadable(file):
                    description = f"{node} answered {outcome.failed or outcome.status}"
                    self._record_violation(
                        "I15", f"{description} to a read of {format_file_id(file)} at R={r}"
                    )

        readers = [Deferred.fromCoroutine(run_reader()) for _ in range(READ_CONCURRENCY)]
        self.world.schedule.spawn(all_readers := gatherResults(readers, consumeErrors=True))
        self.world.schedule.run_while(
            lambda: not all_readers.called, self.world.schedule.now + 120.0
        )
        return reads


def _strip_coded_flags(record: Record) -> Record:
    """Return a record without its `fragment_checks` flags, which each owner sets independently."""
    return replace(record, versions=tuple([replace(v, coded=False) for v in record.versions]))


class FinalCheckerBase:
    """Base class for additional checks after convergence, with shortcuts to shared state."""

    def __init__(self, idle_checks: QuiescentStateChecker) -> None:
        self.idle_checks = idle_checks
        self.world = idle_checks.world
        self.clients = idle_checks.clients
        self.live_checks = idle_checks.live_checks
        self.registry = idle_checks.registry
        self.history = idle_checks.live_checks.history
        self.record_pass = idle_checks.live_checks.tally.record_pass
        self.record_violation = idle_checks.live_checks.record_violation
