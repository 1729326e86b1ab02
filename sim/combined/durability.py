"""Notices each loss when it happens (I26), and checks that redundancy is not overstated (I27).

A loss is excused only if a fault has itself taken the last copy off the drives.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from math import inf

import attrs

from dynamo.kernel.hosts import host_of
from sim.combined.cluster import Cause, OperatedCluster
from sim.combined.journal_gaps import JournalGaps
from sim.combined.ledger import ClientFile, Excuse, Ledger, Write
from sim.combined.truth import (
    DriveContents,
    DriveInspector,
    can_survive_host_failures,
    is_recoverable,
    list_chunks_of_deleted_parts,
    list_chunks_of_ended_uploads,
    list_part_chunks,
    select_repeated_purges,
)
from sim.world.plan import Plan
from sim.world.tally import InvariantTally

CHECK_INTERVAL_S = 1.0

REPLICATION_S = 5.0
"""Time allowed for an acknowledged write to reach the remaining owners."""

CONFIRMATION_S = 5.0
"""How long a node may act on the confirmation of a copy that a fault has since destroyed."""

EXCUSES: dict[Cause, Excuse] = {
    "fault": Excuse.LAST_COPY_LOST,
    "corruption": Excuse.LAST_COPY_CORRUPT,
    "removal": Excuse.REMOVED_WHILE_DOWN,
}


class DurabilityChecker:
    """Compares the drives with the ledger and with the cluster's reports."""

    def __init__(
        self, cluster: OperatedCluster, ledger: Ledger, tally: InvariantTally, plan: Plan
    ) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._ledger = ledger
        self._tally = tally
        self.inspector = DriveInspector()
        self.excused: Counter[str] = Counter()
        self.covered: Counter[str] = Counter()
        """How many checks each excuse has covered. `excused` counts those that needed it."""
        self.has_wrong_clocks = any(step.kind.startswith("clock") for step in plan.faults)
        self.journal_gaps = JournalGaps(cluster.world.elapsed)
        self.damaged_hosts: set[str] = set()
        """The hosts that a fault has rolled back or emptied."""
        self.has_restores = False
        self.purged_writes: dict[Write, None] = {}
        """The removed writes that had disappeared from all drives before a fault."""
        self.revived_writes: dict[Write, None] = {}
        """Those of them that restored nodes have served. They may be set aside, but not erased."""
        self.restored_part_chunks: set[bytes] = set()
        self.revived_part_chunks: set[bytes] = set()
        """The chunks of the parts whose last tombstone a fault has taken."""
        self._lost_removals: dict[Write, Excuse] = {}
        self._expired_writes: set[Write] = set()
        self._keys_on_lost_drives: set[str] = set()
        """The files whose record or evidence a drive had when it lost records."""
        self.first_creations: set[int] = set()
        self._first_writes: set[Write] = set()
        self._first_layout = cluster.layout
        self._checked_revisions: object = None

    def record_check(self, invariant: str, violation: str) -> None:
        """Record one check of an invariant. `violation` is "" if it passed."""
        if violation:
            self._world.trace.add("sim", f"{invariant} is violated: {violation}")
            self._tally.record_violation(invariant, self._world.elapsed(), violation)
        else:
            self._tally.record_pass(invariant)

    def record_skip(self, invariant: str, reason: str) -> None:
        self._tally.record_skip(invariant, reason)

    def judge(
        self,
        invariant: str,
        is_violated: bool,
        excuse: Excuse | None,
        subject: Write | str,
        symptom: str,
    ) -> None:
        """Record one check of a write, file or setting, or count the excuse that waives it."""
        if excuse:
            self.covered[excuse.label] += 1
            self.excused[excuse.label] += is_violated
        elif not is_violated:
            self.record_check(invariant, "")
        elif isinstance(subject, Write):
            copies = self.inspector.describe_copies(subject.number, self.read_drives())
            self.record_check(invariant, f"The {subject.state} {subject} {symptom}. {copies}")
        else:
            self.record_check(invariant, f"{subject} {symptom}.")

    def check_orphans(self, host: str) -> list[str]:
        """Check that a loss or a restore explains each reported orphan. Return their ids."""
        orphans = self._cluster.get_json(host, "/v1/orphans").get("files", ())
        for orphan in orphans:
            excuse = (
                Excuse.ORPHAN_AFTER_LOSS if orphan["key"] in self._keys_on_lost_drives else None
            )
            symptom = "has orphaned fragments, but no lost drive knew of the file"
            self.judge("I31", True, excuse, f"{orphan['bucket']}/{orphan['key']}", symptom)
        return [orphan["id"] for orphan in orphans]

    def find_replica_excuse(self, file: ClientFile) -> Excuse | None:
        """Excuse a file's quorums if a fault has taken a replica of it, or has duplicated one."""
        drives = self.read_drives()
        names = [self._cluster.member_of(drive.member) for drive in drives]
        is_lost = file.key in self._keys_on_lost_drives or any(
            names.count(name) > 1 and file.key in self.inspector.list_known_files(drive)
            for name, drive in zip(names, drives, strict=True)
        )
        return Excuse.REPLICA_LOST if is_lost else None

    def record_first_writes(self) -> None:
        """Note the writes that have reached all owners before the first step."""
        self._first_writes = set(self._ledger.writes("stored"))
        self._first_layout = self._cluster.layout
        table = self._world.node(self._world.running()[0]).kernel.storage.buckets
        self.first_creations = {bucket.created_ms for bucket in table.live.values()}

    def record_revival(self, write: Write) -> None:
        """Protect a removed write that was served again, unless a record or a rule removes it."""
        drives = [attrs.evolve(drive, journal={}) for drive in self.read_drives()]
        file = write.file
        is_replaced = write is not file.writes[-1] or file.has_marker
        if not (is_replaced or self.inspector.has_removal(write.number, drives)):
            self.revived_writes[write] = None

    def record_recovery(self, host: str) -> None:
        """Expect a host that has recovered to know of the removals that all others know of."""
        drives = [drive for drive in self.read_drives() if host_of(drive.member) != host]
        for write in self._ledger.writes("removed"):
            if not self.journal_gaps.has_dropped(write) and all(
                drive.member in write.informed_hosts
                or self.inspector.has_removal(write.number, [drive])
                for drive in drives
            ):
                write.informed_hosts.add(host)

    def record_restored_parts(self, hosts: Collection[str]) -> None:
        """Note the chunks of parts that a restore has brought back without their upload."""
        drives = self.read_drives()
        for drive in drives:
            if host_of(drive.member) in hosts:
                self.restored_part_chunks |= list_chunks_of_ended_uploads(drive, drives)

    def start(self) -> None:
        """Check the drives for data loss now, and periodically whenever their contents change."""
        self._world.schedule.callLater(CHECK_INTERVAL_S, self.start)
        revisions = [drive.revision for drive in self._cluster.drives.values()]
        if revisions != self._checked_revisions:
            self._checked_revisions = revisions
            self.check_recoverable("A node has erased")

    def read_drives(self) -> list[DriveContents]:
        return self.inspector.intact_contents(self._cluster.surviving_drives())

    def check_recoverable(self, event: str) -> None:
        """Check that every write can be recovered, and that a corrupt one keeps its record."""
        drives = self.read_drives()
        self._note_expiries(drives)
        self._follow_moves(drives)
        trial_writes = [w for w in self._ledger.trial_writes if w not in self._expired_writes]
        for write in (*self._ledger.writes("stored"), *trial_writes):
            if write.loss_excuse or self._survives(write, drives):
                self.record_check("I26", "")
            elif self._world.elapsed() - write.damaged_at < CONFIRMATION_S:  # Also if it is `inf`.
                write.loss_excuse = Excuse.CONFIRMED_COPY_LOST
            elif not self._is_being_purged(write):
                copies = self.inspector.describe_copies(write.number, drives)
                self.record_check("I26", f"{event} the last copy of {write}. {copies}")
                write.state = "uncertain"
                if write in trial_writes:
                    self._ledger.trial_writes.remove(write)
            if write.damaged_at == inf:
                write.damaged_at = self._world.elapsed()
        self._end_trials(drives)
        for write in list(self.revived_writes):
            if not (self._survives(write, drives) or self._is_being_purged(write)):
                self.judge("I26", True, None, write, "was restored and served, and then erased")
                del self.revived_writes[write]
        evicted_drives = [d for d in drives if self._cluster.layout.is_evicted(d.member)]
        for late_drive in evicted_drives if self.has_restores else ():
            self._note_repeated_purges(late_drive, drives)
        for write in self._ledger.writes("removed"):
            # Restored members may evict the last one that knows of a purge.
            if write in self.purged_writes and self.inspector.has_removal(
                write.number, evicted_drives
            ):
                self._assess_removal(write, drives)
            write.return_excuse = write.return_excuse or self._find_return_excuse(write, drives)

    def _follow_moves(self, drives: Sequence[DriveContents]) -> None:
        """Require the copy of each write that a move has deleted, whatever it has responded."""
        for write in self._ledger.writes("stored"):
            copy = write.moved_to
            if copy is None or write.version_id:
                continue
            has_removal = self.inspector.has_removal(write.number, drives)
            if not has_removal and any(write.number in drive.writes for drive in drives):
                continue
            write.state = "uncertain"
            is_moved = has_removal or not self._is_being_purged(write)
            if is_moved and copy.stored_at == inf and not write.loss_excuse:
                self._world.trace.add("sim", f"a move has deleted {write}, so {copy} must exist")
                copy.state = "stored"
                copy.stored_at = self._world.elapsed()
                copy.record_version_id(self.inspector.find_version_id(copy.number))

    def _note_repeated_purges(
        self, late_drive: DriveContents, drives: Sequence[DriveContents]
    ) -> None:
        """Note the purges of restored members that a newer drive believes to have seen."""
        purges = [select_repeated_purges(drive, late_drive) for drive in drives]
        for write in self._ledger.writes("removed"):
            is_held = write.number in late_drive.writes
            if is_held and self.inspector.has_removal(write.number, purges):
                self._lost_removals[write] = Excuse.DELETE_ON_LATE_DISK

    def _note_expiries(self, drives: Sequence[DriveContents]) -> None:
        """Exempt a write to a trial machine once a tombstone shows that it has expired."""
        for write in self._ledger.trial_writes:
            if write not in self._expired_writes and (
                self.inspector.has_removal(write.number, drives)
                or self.journal_gaps.has_dropped(write)
            ):
                self._expired_writes.add(write)
                self.judge("I26", True, Excuse.EXPIRED_ON_TRIAL, write, "has expired")

    def _end_trials(self, drives: Sequence[DriveContents]) -> None:
        """Let no more writes expire once their trial machines have merged."""
        for write in list(self._ledger.trial_writes):
            hosts = write.file.trial_hosts
            if all(self._cluster.directory_of(host).is_established for host in hosts):
                hosts.clear()
                self._ledger.trial_writes.remove(write)
                if self._survives(write, drives) and write not in self._expired_writes:
                    write.state = "stored"

    @contextmanager
    def watch_damage(self, members: Collection[str], cause: Cause, since: float) -> Iterator[None]:
        self.check_recoverable("A node has erased")
        drives_before = self.read_drives()
        yield
        drives = self.read_drives()
        hosts = set(map(host_of, members))
        if cause == "fault":
            self.damaged_hosts |= hosts
            deleted_chunks = list_chunks_of_deleted_parts(drives_before)
            deleted_chunks -= list_chunks_of_deleted_parts(drives)
            for drive in drives:
                for chunks in list_part_chunks(drive).values():
                    self.revived_part_chunks |= chunks & deleted_chunks
        if cause in ("fault", "removal"):
            # A fault may also have changed the other disks of a host, or have taken a clone.
            for drive in drives_before:
                if drive.member in members or drive not in drives:
                    self._keys_on_lost_drives |= self.inspector.list_known_files(drive)
        if cause != "corruption":
            for change in self._ledger.changes():
                change.damaged_hosts |= hosts if since < change.acknowledged_at else set()
        for write in self._ledger.writes() if cause != "departure" else ():
            self._assess_damage(write, cause, hosts, drives_before, drives)
        event = "has left with" if cause == "departure" else "was removed without consent, and had"
        self.check_recoverable(f"{', '.join(members)} {event}")

    def _assess_damage(
        self,
        write: Write,
        cause: Cause,
        hosts: set[str],
        drives_before: Sequence[DriveContents],
        drives: Sequence[DriveContents],
    ) -> None:
        inspector = self.inspector
        number = write.number
        if write.state == "removed" and not inspector.list_holders(number, drives_before):
            self.purged_writes[write] = None
        if write.stored_at == inf:  # Its acknowledgment may still arrive.
            write.damaged_at = inf
        if has_lost_parts := inspector.has_lost_parts(number, drives_before, drives):
            self.revived_writes.pop(write, None)
        if write.informed_hosts or inspector.has_removal(number, drives_before):
            write.informed_hosts -= hosts
            self._assess_removal(write, drives)
        elif self._has_lost_purge(write) and not inspector.has_removal(number, drives):
            self._lost_removals[write] = Excuse.DELETE_LOST
        # The check of a removal knows neither of a write that has one replica, nor of other faults.
        is_excusable = cause != "removal" or write.file.bucket.w == 1 or write.damaged_at > -inf
        if not is_excusable or write.stored_at == inf:
            return
        if has_lost_parts:
            write.damaged_at = self._world.elapsed()
        # Unreferenced chunks from abandoned transfers do not count, since they expire.
        numbers = self._list_equivalents(write, drives)
        if not any(inspector.is_self_sufficient(n, drives) for n in numbers):
            # A corrupt file must stay listed, until its record is lost with a disk.
            had_record = any(number in drive.writes for drive in drives_before)
            has_lost_record = had_record and not any(number in drive.writes for drive in drives)
            if not write.loss_excuse or (has_lost_record and cause == "fault"):
                write.loss_excuse = EXCUSES[cause]

    def _survives(self, write: Write, drives: Sequence[DriveContents]) -> bool:
        return any(is_recoverable(n, drives) for n in self._list_equivalents(write, drives))

    def _list_equivalents(self, write: Write, drives: Sequence[DriveContents]) -> list[int]:
        """Return a write's number, and its successor's unless the write has replaced that."""
        if write.successor is None:
            return [write.number]
        owners = [drive for drive in drives if write.number in drive.writes]
        has_lost = self.inspector.has_removal(write.successor.number, owners)
        return [write.number] if has_lost else [write.number, write.successor.number]

    def _assess_removal(self, write: Write, drives: Sequence[DriveContents]) -> None:
        """Note if a fault has taken the evidence of a write's removal from the ring."""
        current_drives = [
            drive
            for drive in drives
            if self._cluster.layout.has_member(drive.member)
            and host_of(drive.member) not in self.damaged_hosts
        ]
        if any(map(self._cluster.layout.has_member, write.informed_hosts)):
            return
        if not self.inspector.has_removal(write.number, drives):
            self._lost_removals[write] = Excuse.DELETE_LOST
        elif self.has_restores and not self.inspector.has_removal(write.number, current_drives):
            self._lost_removals[write] = Excuse.DELETE_ON_LATE_DISK

    def _find_return_excuse(self, write: Write, drives: Sequence[DriveContents]) -> Excuse | None:
        """Excuse a removed write only while a drive has it, and the ring cannot know better."""
        if not any(write.number in drive.writes for drive in drives):
            return None
        if write in self._lost_removals or not self.journal_gaps.has_dropped(write):
            return self._lost_removals.get(write)
        bucket = write.file.bucket
        n_changes = self._ledger.settings.get((f"/v1/buckets/{bucket.name}", "n"), ())
        has_same_owners = self._cluster.layout.order == self._first_layout.order and all(
            change.value == bucket.n for change in n_changes
        )
        owner_count = min(bucket.n, len(self._first_layout.hosts))
        has_witness = len(self.damaged_hosts) < 2 <= owner_count and (
            write in self._first_writes or not self.damaged_hosts
        )
        if (has_same_owners and has_witness) or self.inspector.has_removal(write.number, drives):
            return None
        return Excuse.JOURNAL_EXPIRED

    def _is_being_purged(self, write: Write) -> bool:
        return write.file.bucket.name == "deletable" and bool(self._ledger.purges)

    def _has_lost_purge(self, write: Write) -> bool:
        """Return True if faults have undone a bucket's purge, which erased a write's tombstone."""
        is_undone = any(purge.is_destroyed for purge in self._ledger.purges)
        return write.state == "removed" and self._is_being_purged(write) and is_undone

    def check_redundancy_report(self, host: str) -> bool:
        """Check the redundancy that a node reports. Return True if it is healthy.

        The report is not atomic, so it may match the drives' state before or after the request.
        """
        world = self._world
        if (node := world.hosts[host].node) is None or not node.view.joined:
            return False
        drives_before = self._read_apparent_contents()
        started_at = world.elapsed()
        host_count = len(node.view.ring.hosts)
        if not (report := self._cluster.get_json(host, "/v1/redundancy?partitions=true")):
            return False
        drives_after = self._read_apparent_contents()
        ring = node.view.ring
        buckets = {bucket.name: bucket for bucket in node.buckets.live.values()}
        corrupt_keys = {key.decode() for drive in drives_before for key in drive.corrupt_keys}
        for write in self._ledger.writes("stored"):
            bucket = buckets.get(write.file.bucket.name)
            if write.stored_at > started_at - REPLICATION_S or bucket is None:
                continue
            if reason := _find_uncertainty(write, corrupt_keys):
                self.record_skip("I27", reason)
                continue
            grade = report["by_partition"][
                ring.partition(bucket.bucket_id, write.file.key.encode())
            ]
            tolerance = grade["spare"]
            if grade["state"] == "healthy":
                # Erasure coding is as durable as the replicas at the time when it was set.
                n = min(bucket.properties.n or 3, write.file.bucket.durable_copies)
                tolerance = max(tolerance, min(n, host_count, len(ring.hosts)) - 1)
            if tolerance >= 0 and not any(
                can_survive_host_failures(write.number, drives, tolerance)
                for drives in (drives_before, drives_after)
            ):
                copies = self.inspector.describe_copies(write.number, drives_after)
                message = f"{host} reports {grade}, but {write} does not survive {tolerance}"
                self.record_check("I27", f"{message} failures. {copies}")
                break
            self.record_check("I27", "")
        return bool(report["state"] == "healthy")

    def _read_apparent_contents(self) -> list[DriveContents]:
        drives = self._cluster.drives
        return self.inspector.apparent_contents({n: drives[n] for n in self._world.running()})


def _find_uncertainty(write: Write, corrupt_keys: Collection[str]) -> str:
    """Return why no report can be held to the copies of a write, or ""."""
    if write.loss_excuse and write.loss_excuse is not Excuse.LAST_COPY_CORRUPT:
        return write.loss_excuse.label
    if write.successor or write.moved_to:
        return "perhaps replaced or moved"
    return Excuse.CORRUPT_ROW.label if write.file.key in corrupt_keys else ""
