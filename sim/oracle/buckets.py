"""Final check that each bucket's state reflects its last creation or deletion."""

from dynamo.kernel.storage.records import set_aside
from sim.clients.workload import BUCKETS
from sim.oracle import causality
from sim.oracle.quiescent import FinalCheckerBase
from sim.world.history import BucketChange


class BucketChangeChecker(FinalCheckerBase):
    """Checks that no delayed request overrides a later bucket change."""

    def check_last_changes(self) -> None:
        """Check the last change of each bucket (I4).

        A created bucket must exist, with all files stored since, or those that went to a deleted
        predecessor must be set aside. A deleted bucket must be absent, unless clients have since
        stored files in it through partitioned nodes.
        """
        last_changes: dict[str, BucketChange] = {}
        for bucket, changes in sorted(self.history.changes.items()):
            last_change = max(changes, key=lambda change: change.started_at)
            other_changes = [change for change in changes if change is not last_change]
            if last_change.outcome != "acked" or any(
                other_change.execution_deadline > last_change.started_at
                for other_change in other_changes
            ):
                continue  # The order of the changes is ambiguous.
            if self._check_change_stored(last_change) and bucket not in BUCKETS:
                last_changes[bucket] = last_change
        self._read_files(last_changes)

    def _check_change_stored(self, last_change: BucketChange) -> bool:
        """Return True if every node has stored the bucket's last creation or deletion."""
        exists_on = {
            host: last_change.bucket in mirror.buckets and mirror.buckets[last_change.bucket].exists
            for host, mirror in self.registry.mirrors.items()
        }
        must_exist = not last_change.is_delete or (
            any(exists_on.values()) and self._is_used_since(last_change)
        )
        for host, exists in exists_on.items():
            if exists != must_exist:
                action = "deleted" if last_change.is_delete else "made"
                state = "there" if exists else "gone"
                self.record_violation(
                    "I4",
                    f"bucket {last_change.bucket} was {action} by its last change, acknowledged at "
                    f"{last_change.ended_at:.3f}, but on {host} it is {state}",
                )
                return False
        self.record_pass("I4")
        return True

    def _is_used_since(self, last_change: BucketChange) -> bool:
        """Return True if a client may have stored a file in the bucket since this change."""
        return any(
            write.may_have_executed
            and not write.is_delete
            and write.execution_deadline() > last_change.started_at
            for file, writes in self.history.writes_by_file.items()
            if file[0] == last_change.bucket
            for write in writes
        )

    def _list_stranded_writes(self) -> set[str]:
        """Return the writes to deleted buckets that a node has set aside."""
        return {
            self.registry.describe_write(file.version)
            for node in self.world.running()
            for _, file in set_aside.walk_files(self.world.hosts[node].drive.view())
            if file.purged_name
        }

    def _read_files(self, last_changes: dict[str, BucketChange]) -> None:
        """Read every file that was stored in these buckets after their last change."""
        nodes = self.world.running()
        files = [
            file
            for file, writes in sorted(self.history.writes_by_file.items())
            if file[0] in last_changes
            and any(
                write.started_at >= last_changes[file[0]].ended_at
                for write in causality.required_writes(writes)
            )
        ]
        jobs = [(nodes[index % len(nodes)], file, 1) for index, file in enumerate(files)]
        stranded_writes = self._list_stranded_writes()
        for read in self.idle_checks.run_reads(jobs):
            changed_at = last_changes[read.bucket].ended_at
            for write in causality.required_writes(self.history.writes_by_file[read.file]):
                if write.started_at < changed_at or self.registry.losses.excuse_write(write.id):
                    continue
                if write.id in read.visible_writes or write.id in stranded_writes:
                    self.record_pass("I4")
                    continue
                self.record_violation(
                    "I4",
                    f"{write.acked_label}, is not shown by {read.coordinator}, which shows "
                    f"{sorted(read.visible_writes)}, although its bucket was not deleted "
                    "after the write",
                )
