"""Checks that operator commands lose no data (I26), and redundancy is not overstated (I27)."""

from __future__ import annotations

from collections import Counter

from dynamo.sim.operator.cluster import OperatedCluster
from dynamo.sim.operator.files import ClientFile, ClientFileTracker
from dynamo.sim.operator.truth import (
    DriveInspector,
    can_survive_host_failures,
    describe_copies,
    has_record,
    is_recoverable,
)
from dynamo.sim.world.tally import InvariantTally

CHECK_INTERVAL_S = 1.0

REPLICATION_S = 5.0
"""Time allowed for an acknowledged write to reach the remaining owners."""


class DurabilityChecker:
    """Compares the drives with the client's files and with the cluster's reports."""

    def __init__(
        self, cluster: OperatedCluster, files: ClientFileTracker, tally: InvariantTally
    ) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._files = files
        self._tally = tally
        self.inspector = DriveInspector(cluster.drives)
        self.excused: Counter[str] = Counter()
        self._checked_revisions: object = None
        cluster.before_erasing = self._check_erasure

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
            self.check_files_recoverable()

    def check_files_recoverable(self) -> None:
        """Check that every file can be recovered, and that a damaged one keeps its record."""
        self._check_copies(self._world.present_nodes(), "A node has erased")

    def is_dispensable(self, member: str) -> bool:
        """Return True if all files would survive the loss of a member's drive."""
        other_drives = self.inspector.intact_contents(
            name for name in self._cluster.members() if name != member
        )
        return all(
            is_recoverable(file, other_drives)
            for file in self._files.files_in_states("stored", "damaged")
        )

    def exempt_corrupted(self) -> None:
        """Exempt the files that an injected bit flip has just made unrecoverable.

        Unreferenced chunks from abandoned transfers do not count as replicas, since they expire.
        """
        drives = self.inspector.intact_contents(self._cluster.members())
        for file in self._files.files_in_states("stored"):
            if not is_recoverable(file, [drive for drive in drives if drive.refers_to(file)]):
                self._exempt_file(file)

    def check_redundancy_report(self) -> bool:
        """Check the redundancy that a node reports. Return True if it is healthy.

        The report is not atomic, so it may match the drives' state before or after the request.
        """
        world = self._world
        host = self._cluster.pick_host()
        if (node := world.hosts[host].node) is None:
            return False
        drives_before = self.inspector.apparent_contents(world.running())
        started_at = world.elapsed()
        host_count = len(node.view.ring.hosts)
        if not (report := self._cluster.get_json(host, "/v1/redundancy?partitions=true")):
            return False
        drives_after = self.inspector.apparent_contents(world.running())
        ring = node.view.ring
        bucket_ids = {bucket.name: bucket_id for bucket_id, bucket in node.buckets.by_id.items()}
        for file in self._files.files_in_states("stored", "damaged"):
            if file.stored_at > started_at - REPLICATION_S or file.bucket.name not in bucket_ids:
                continue
            grade = report["by_partition"][
                ring.partition(bucket_ids[file.bucket.name], file.key.encode())
            ]
            tolerance = grade["spare"]
            if grade["state"] == "healthy":  # Unforced erasure coding is as durable as N replicas.
                tolerance = max(tolerance, min(file.bucket.n, host_count, len(ring.hosts)) - 1)
            if tolerance >= 0 and not any(
                can_survive_host_failures(file, drives, tolerance)
                for drives in (drives_before, drives_after)
            ):
                message = (
                    f"{host} reports {grade}, but {file} does not survive {tolerance} failures."
                )
                self.record_check("I27", f"{message} {describe_copies(file, drives_after)}")
                break
            self.record_check("I27", "")
        return bool(report["state"] == "healthy")

    def check_listings(self) -> None:
        """Check that every file is listed, including the damaged ones."""
        for bucket in self._files.buckets:
            page = self._cluster.get_json(
                self._cluster.pick_host(), f"/v1/buckets/{bucket.name}/objects"
            )
            listed_keys = {summary["key"] for summary in page.get("objects", ())}
            for file in self._files.files_in_states("stored", "damaged"):
                if file.bucket is bucket:
                    self.record_check(
                        "I12", "" if file.key in listed_keys else f"{file} is not listed."
                    )

    def check_reads(self) -> None:
        """Check that stored files have their content, and that deleted ones are gone."""
        for file in self._files.files_in_states("stored", "deleted"):
            response = self._world.schedule.wait(self._files.request("GET", file))
            message = (
                f"A read of the {file.state} file {file} gets {response.failed or response.status}."
            )
            if file.state == "stored":
                self.record_check("I1", "" if response.body == file.body else message)
            else:
                self.record_check("I3", "" if response.status == 404 else message)

    def _check_erasure(self, member: str) -> None:
        self.check_files_recoverable()
        other_members = [name for name in self._world.present_nodes() if name != member]
        if member not in self._cluster.lost_members:
            self._check_copies(other_members, f"{member} has left with")
            return
        # The data-loss check cannot know about latent corruption.
        written_drives = self.inspector.written_contents(other_members)
        intact_drives = self.inspector.intact_contents(other_members)
        for file in self._files.files_in_states("stored"):
            if is_recoverable(file, written_drives) and not is_recoverable(file, intact_drives):
                self._exempt_file(file)
        self._check_copies(other_members, f"{member} was removed without accept_loss, and had")

    def _check_copies(self, members: list[str], event: str) -> None:
        drives = self.inspector.intact_contents(members)
        for file in self._files.files_in_states("stored", "damaged"):
            if (is_recoverable if file.state == "stored" else has_record)(file, drives):
                self.record_check("I26", "")
            else:
                self.record_check(
                    "I26", f"{event} the last copy of {file}. {describe_copies(file, drives)}"
                )
                file.state = "uncertain"

    def _exempt_file(self, file: ClientFile) -> None:
        self._world.trace.add("sim", f"corruption has destroyed {file}")
        file.state = "damaged"
        file.was_damaged = True
        self.excused["last copy corrupt"] += 1
