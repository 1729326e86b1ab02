"""Final check that each bucket's state reflects its last creation or deletion."""

from __future__ import annotations

from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.oracle import causality
from dynamo.sim.oracle.quiescent import FinalChecks
from dynamo.sim.world.history import BucketChange, path


class BucketChecks(FinalChecks):
    """Checks that no delayed request overrides a later bucket change."""

    def last_changes(self) -> None:
        """Check the last change of each bucket (I4).

        A created bucket must exist, with all files stored since. A deleted bucket must be absent,
        unless clients have since stored files in it through partitioned nodes.
        """
        last_changes: dict[str, BucketChange] = {}
        for bucket, changes in sorted(self.history.changes.items()):
            last_change = max(changes, key=lambda change: change.begun)
            other_changes = [change for change in changes if change is not last_change]
            if last_change.outcome != "acked" or any(
                other_change.over > last_change.begun for other_change in other_changes
            ):
                continue  # The order of the changes is ambiguous.
            if self._holds(last_change) and bucket not in BUCKETS:
                last_changes[bucket] = last_change
        self._read_files(last_changes)

    def _holds(self, last_change: BucketChange) -> bool:
        """Return True if every node has stored the bucket's last creation or deletion."""
        exists_on = {
            host: last_change.bucket in mirror.buckets and mirror.buckets[last_change.bucket].exists
            for host, mirror in self.registry.mirrors.items()
        }
        must_exist = not last_change.deletes or (
            any(exists_on.values()) and self._is_used(last_change)
        )
        for host, exists in exists_on.items():
            if exists != must_exist:
                action = "deleted" if last_change.deletes else "made"
                state = "there" if exists else "gone"
                self.broken(
                    "I4",
                    f"bucket {last_change.bucket} was {action} by its last change, acknowledged at "
                    f"{last_change.ended:.3f}, but on {host} it is {state}",
                )
                return False
        self.held("I4")
        return True

    def _is_used(self, last_change: BucketChange) -> bool:
        """Return True if a client may have stored a file in the bucket since this change."""
        return any(
            write.possible and not write.deletes and write.end_or_never() > last_change.begun
            for file, writes in self.history.at.items()
            if file[0] == last_change.bucket
            for write in writes
        )

    def _read_files(self, last_changes: dict[str, BucketChange]) -> None:
        """Read every file that was stored in these buckets after their last change."""
        nodes = self.world.running()
        files = [
            file
            for file, writes in sorted(self.history.at.items())
            if file[0] in last_changes
            and any(write.begun >= last_changes[file[0]].ended for write in causality.owed(writes))
        ]
        jobs = [(nodes[index % len(nodes)], file, 1) for index, file in enumerate(files)]
        for read in self.rest.reads(jobs):
            changed_at = last_changes[read.bucket].ended
            for write in causality.owed(self.history.at[read.file]):
                if write.begun < changed_at or write.id in self.registry.losses.lost_writes:
                    continue
                if write.id in read.shown:
                    self.held("I4")
                    continue
                self.broken(
                    "I4",
                    f"{write.id} of {path(read.file)}, acknowledged at {write.ended:.3f}, is not "
                    f"shown by {read.entry}, which shows {sorted(read.shown)}, although its bucket "
                    "was not deleted after the write",
                )
