"""Decides which reports of damage concern only the writes that a fault has destroyed (I15)."""

from collections.abc import Iterator, Sequence
from math import inf

from dynamo.api.problems import ProblemJson
from dynamo.kernel.hosts import host_of
from sim.combined.advice import Advice, has_command
from sim.combined.cluster import OperatedCluster
from sim.combined.durability import DurabilityChecker
from sim.combined.ledger import Excuse, Ledger, Write
from sim.combined.truth import has_content


def list_damaged_writes(ledger: Ledger, checks: DurabilityChecker) -> list[Write]:
    """Return the writes that have a record, but not all of their content."""
    drives = checks.read_drives()
    contents = {number: content for drive in drives for number, content in drive.writes.items()}

    def is_damaged(number: int) -> bool:
        sources = [drive for drive in drives if checks.inspector.list_own_chunks(number, drive)]
        return number in contents and not has_content(contents[number], sources)

    return [write for write in ledger.writes() if is_damaged(write.number)]


def list_recordless_writes(ledger: Ledger, checks: DurabilityChecker) -> list[Write]:
    """Return the writes of files whose only records are corrupt."""
    drives = checks.read_drives()
    return [
        write
        for write in ledger.writes("stored", "uncertain")
        if any(write.file.key.encode() in drive.corrupt_keys for drive in drives)
        and not any(w.number in drive.writes for w in write.file.writes for drive in drives)
    ]


def list_corrupt_deletes(ledger: Ledger, checks: DurabilityChecker) -> list[Write]:
    """Return the last writes of deleted files whose only tombstones are corrupt."""
    drives = checks.read_drives()
    return [
        write
        for write in ledger.writes("removed")
        if any(write.file.key.encode() in drive.corrupt_keys for drive in drives)
        and write is write.file.writes[-1]
        and all(other.state == "removed" for other in write.file.writes)
        and not checks.inspector.has_removal(write.number, drives)
    ]


class ExcusedLosses:
    """The writes whose loss a cluster may report for good, at one moment."""

    def __init__(
        self, cluster: OperatedCluster, ledger: Ledger, checks: DurabilityChecker, advice: Advice
    ) -> None:
        self._cluster = cluster
        self._checks = checks
        self._locked_writes = [
            write
            for write in list_recordless_writes(ledger, checks)
            if _find_cause(write) and _awaits_backup(write, advice)
        ]
        self.excuses: dict[Write, Excuse] = {
            write: cause
            for write in list_damaged_writes(ledger, checks)
            if (cause := _find_cause(write))
        } | dict.fromkeys(self._locked_writes, Excuse.LOCKED_RECORD_LOST)

    def explain_problem(self, problem: ProblemJson) -> list[Write]:
        """Return the writes that a problem is about, or [] if it is also about anything else."""
        causes: list[list[Write]] = []
        if problem.code == "files_lost":
            causes = [
                self._select(problem.about, subject.name) if subject.kind == "file" else []
                for subject in problem.subjects
            ]
        elif (
            problem.code == "fragments_missing"
        ):  # It names no file, but degrades their partitions.
            causes = [self._select(problem.about)]
        elif problem.code == "copies_damaged":
            causes = list(self._explain_repairs(host_of(problem.about)))
        elif problem.code == "compaction_blocked" and has_command(problem, "dynamo scrub"):
            causes = list(self._explain_corrupt_rows(problem.about))
        elif problem.code == "redundancy_degraded":
            causes = [
                self._explain_recovery(subject.name) if subject.kind == "incomplete_member" else []
                for subject in problem.subjects
            ]
        return _combine(causes)

    def explain_partitions(self, host: str, partitions: Sequence[int]) -> list[Write]:
        """Return the writes in these partitions, or [] if one of them has none."""
        return self._find_in_partitions(host, partitions, list(self.excuses))

    def _select(self, bucket: str, key: str = "") -> list[Write]:
        return [w for w in self.excuses if w.file.bucket.name == bucket and key in ("", w.file.key)]

    def _explain_repairs(self, host: str) -> Iterator[list[Write]]:
        """Yield the writes of each record and chunk that a host waits to repair."""
        world = self._cluster.world
        inspector = self._checks.inspector
        for drive in self._checks.read_drives():
            if host_of(drive.member) != host or drive.member not in world.running():
                continue
            repair = world.node(drive.member).background.corruption_repair
            for _, key in (*repair._bad_records, *repair._unrecoverable):
                yield [w for w in self.excuses if w.file.key.encode() == key.partition(b"\0")[0]]
            for digest in repair._bad_chunks:
                yield [w for w in self.excuses if digest in inspector.list_chunks(w.number, drive)]

    def _explain_corrupt_rows(self, member: str) -> Iterator[list[Write]]:
        for drive in self._checks.read_drives():
            for key in sorted(drive.corrupt_keys) if drive.member == member else ():
                yield [write for write in self._locked_writes if write.file.key.encode() == key]

    def _explain_recovery(self, member: str) -> list[Write]:
        """Return the locked writes that block all partitions that a member has yet to recover."""
        if member not in self._cluster.world.running():
            return []
        puller = self._cluster.world.node(member).background.disk_recovery.puller
        missing = {pair[0] for pairs in puller.state.incomplete_pairs() for pair in pairs}
        blocker = Advice(waits_for=[puller.blocked_reason()])
        writes = self._find_in_partitions(member, sorted(missing), self._locked_writes)
        return writes if any(blocker.names(str(write.file)) for write in writes) else []

    def _find_in_partitions(
        self, member: str, partitions: Sequence[int], writes: Sequence[Write]
    ) -> list[Write]:
        node = self._cluster.world.node(member)
        by_partition: dict[int, list[Write]] = {}
        for write in writes:
            for bucket_id, bucket in node.kernel.storage.buckets.by_id.items():
                keys = self._checks.inspector.list_record_keys(write.number)
                for key in keys if bucket.name == write.file.bucket.name else ():
                    partition = node.view.ring.partition(bucket_id, key)
                    by_partition.setdefault(partition, []).append(write)
        return _combine([by_partition.get(partition, []) for partition in partitions])


def _combine(causes: Sequence[Sequence[Write]]) -> list[Write]:
    """Return the writes that explain the parts of a report, or [] if one part has none."""
    return list(dict.fromkeys(w for writes in causes for w in writes)) if all(causes) else []


def _find_cause(write: Write) -> Excuse | None:
    """Return why a write may be unreadable. Without an acknowledgment, one lost copy is enough."""
    has_lost_copy = write.stored_at == inf and write.damaged_at > -inf
    cause = write.loss_excuse or write.return_excuse
    return cause or (Excuse.LAST_COPY_LOST if has_lost_copy else None)


def _awaits_backup(write: Write, advice: Advice) -> bool:
    """Return True if object lock keeps a version, and the report of its loss advises no delete."""
    file = write.file
    return bool(write.version_id and file.bucket.has_locks) and any(
        Advice([problem]).reports_loss(file)
        and has_command(problem, "dynamo backup restore")
        and not has_command(problem, "dynamo rm")
        for problem in advice.problems
    )
