"""Notices each loss when it happens (I26), and checks that redundancy is not overstated (I27).

A loss is excused only if a fault has itself taken the last copy off the drives.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from math import inf

from dynamo.kernel.hosts import host_of
from dynamo.sim.combined.cluster import Cause, OperatedCluster
from dynamo.sim.combined.ledger import Ledger, Write
from dynamo.sim.combined.truth import (
    DriveContents,
    DriveInspector,
    can_survive_host_failures,
    is_recoverable,
)
from dynamo.sim.world.tally import InvariantTally

CHECK_INTERVAL_S = 1.0

REPLICATION_S = 5.0
"""Time allowed for an acknowledged write to reach the remaining owners."""

CONFIRMATION_S = 5.0
"""How long a node may act on the confirmation of a copy that a fault has since destroyed."""

EXCUSES: dict[Cause, str] = {
    "fault": "disk lost",
    "corruption": "last copy corrupt",
    "removal": "removed while down",
}


class DurabilityChecker:
    """Compares the drives with the ledger and with the cluster's reports."""

    def __init__(self, cluster: OperatedCluster, ledger: Ledger, tally: InvariantTally) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._ledger = ledger
        self._tally = tally
        self.inspector = DriveInspector()
        self.excused: Counter[str] = Counter()
        self.damaged_hosts: set[str] = set()
        """The hosts that a fault has rolled back or emptied."""
        self.last_damage_at = -inf
        self.has_restores = False
        self.purged_writes: dict[Write, None] = {}
        """The removed writes that had disappeared from all drives before a fault."""
        self._checked_revisions: object = None
        cluster.observer = self

    def record_check(self, invariant: str, violation: str) -> None:
        """Record one check of an invariant. `violation` is "" if it passed."""
        if violation:
            self._world.trace.add("sim", f"{invariant} is violated: {violation}")
            self._tally.record_violation(invariant, self._world.elapsed(), violation)
        else:
            self._tally.record_pass(invariant)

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
        for write in self._ledger.writes("stored"):
            if write.loss_excuse or _survives(write, drives):
                self.record_check("I26", "")
            elif self._world.elapsed() - write.damaged_at < CONFIRMATION_S or (
                write.damaged_at == inf
            ):
                write.loss_excuse = "confirmed copy lost"
            elif not self._is_being_purged(write):
                copies = self.inspector.describe_copies(write.number, drives)
                self.record_check("I26", f"{event} the last copy of {write}. {copies}")
                write.state = "uncertain"
            if write.damaged_at == inf:
                write.damaged_at = self._world.elapsed()

    @contextmanager
    def watch_damage(self, members: Collection[str], cause: Cause, since: float) -> Iterator[None]:
        self.check_recoverable("A node has erased")
        drives_before = self.read_drives()
        yield
        drives = self.read_drives()
        hosts = set(map(host_of, members))
        if cause in ("fault", "corruption"):
            self.last_damage_at = self._world.elapsed()
        if cause == "fault":
            self.damaged_hosts |= hosts
        if cause != "corruption":
            for change in self._ledger.changes():
                change.damaged_hosts |= hosts if since < change.acknowledged_at else set()
        for write in self._ledger.writes() if cause != "departure" else ():
            self._assess_damage(write, cause, drives_before, drives)
        event = "has left with" if cause == "departure" else "was removed without consent, and had"
        self.check_recoverable(f"{', '.join(members)} {event}")

    def _assess_damage(
        self,
        write: Write,
        cause: Cause,
        drives_before: Sequence[DriveContents],
        drives: Sequence[DriveContents],
    ) -> None:
        inspector = self.inspector
        number = write.number
        if write.state == "removed" and not inspector.list_holders(number, drives_before):
            self.purged_writes[write] = None
        if write.stored_at == inf:  # Its acknowledgment may still arrive.
            write.damaged_at = inf
        if inspector.has_removal(number, drives_before):
            self._assess_removal(write, drives)
        # The check of a removal knows neither of a write that has one replica, nor of other faults.
        is_excusable = cause != "removal" or write.file.bucket.w == 1 or write.damaged_at > -inf
        if not is_excusable or write.stored_at == inf:
            return
        if inspector.count_parts(number, drives) < inspector.count_parts(number, drives_before):
            write.damaged_at = self._world.elapsed()
        # Unreferenced chunks from abandoned transfers do not count, since they expire.
        numbers = [number, *([write.successor.number] if write.successor else ())]
        if not any(is_recoverable(n, inspector.list_holders(n, drives)) for n in numbers):
            # A corrupt file must stay listed, until its record is lost with a disk.
            had_record = any(number in drive.writes for drive in drives_before)
            has_lost_record = had_record and not any(number in drive.writes for drive in drives)
            if not write.loss_excuse or (has_lost_record and cause == "fault"):
                write.loss_excuse = EXCUSES[cause]

    def _assess_removal(self, write: Write, drives: Sequence[DriveContents]) -> None:
        """Excuse the return of a write if the ring has lost the evidence of its removal."""
        current_drives = [
            drive
            for drive in drives
            if self._cluster.layout.has_member(drive.member)
            and host_of(drive.member) not in self.damaged_hosts
        ]
        if not self.inspector.has_removal(write.number, drives):
            write.return_excuse = "delete lost"
        elif self.has_restores and not self.inspector.has_removal(write.number, current_drives):
            write.return_excuse = "delete only on restored or late disks"

    def _is_being_purged(self, write: Write) -> bool:
        return write.file.bucket.name == "deletable" and bool(self._ledger.purges)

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
            is_known = write.loss_excuse in ("", EXCUSES["corruption"]) and not (
                write.successor or write.file.key in corrupt_keys
            )
            if write.stored_at > started_at - REPLICATION_S or bucket is None or not is_known:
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


def _survives(write: Write, drives: Sequence[DriveContents]) -> bool:
    return is_recoverable(write.number, drives) or bool(
        write.successor and is_recoverable(write.successor.number, drives)
    )
