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
        known: dict[str, BucketChange] = {}
        for bucket, changes in sorted(self.history.changes.items()):
            last = max(changes, key=lambda change: change.begun)
            others = [change for change in changes if change is not last]
            if last.outcome != "acked" or any(other.over > last.begun for other in others):
                continue  # The order of the changes is ambiguous.
            if self._holds(last) and bucket not in BUCKETS:
                known[bucket] = last
        self._read_files(known)

    def _holds(self, last: BucketChange) -> bool:
        """Return True if every node has stored the bucket's last creation or deletion."""
        there = {
            host: last.bucket in mirror.buckets and mirror.buckets[last.bucket].exists
            for host, mirror in self.registry.mirrors.items()
        }
        must_be = not last.deletes or (any(there.values()) and self._is_used(last))
        for host, is_there in there.items():
            if is_there != must_be:
                change = "deleted" if last.deletes else "made"
                now = "there" if is_there else "gone"
                self.broken(
                    "I4",
                    f"bucket {last.bucket} was {change} by its last change, acknowledged at "
                    f"{last.ended:.3f}, but on {host} it is {now}",
                )
                return False
        self.held("I4")
        return True

    def _is_used(self, last: BucketChange) -> bool:
        """Return True if a client may have stored a file in the bucket since this change."""
        return any(
            write.possible and not write.deletes and write.end_or_never() > last.begun
            for file, writes in self.history.at.items()
            if file[0] == last.bucket
            for write in writes
        )

    def _read_files(self, known: dict[str, BucketChange]) -> None:
        """Read every file that was stored in these buckets after their last change."""
        nodes = self.world.running()
        files = [
            file
            for file, writes in sorted(self.history.at.items())
            if file[0] in known
            and any(write.begun >= known[file[0]].ended for write in causality.owed(writes))
        ]
        work = [(nodes[n % len(nodes)], file, 1) for n, file in enumerate(files)]
        for read in self.rest.reads(work):
            since = known[read.bucket].ended
            for write in causality.owed(self.history.at[read.file]):
                if write.begun < since or write.id in self.registry.losses.lost_writes:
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
