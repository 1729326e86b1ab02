"""Merges the health problems of all processes of a host."""

from collections.abc import Iterable
from math import inf

import attrs
import msgspec
from twisted.internet.defer import Deferred

from dynamo.api.problem_reports import REPLICAS_LOST
from dynamo.api.problems import Subject
from dynamo.api.redundancy import FailureTolerance, Partitions
from dynamo.features.multicore.processes import LocalProcesses
from dynamo.kernel.hosts import process_index_of
from dynamo.ops.problems.rules.cluster_rules import urgency_key
from dynamo.ops.problems.rules.snapshot import Problem, TimedProblem
from dynamo.ops.problems.self_check import SelfCheck
from dynamo.ops.redundancy.known_losses import KnownLosses
from dynamo.runtime.outcomes import gather_results

PER_PROCESS_CODES = frozenset(
    (
        "disk_fails",
        "folders_missing",
        "copies_damaged",
        "store_rebuilt",
        "chunks_quarantined",
        "chunks_unclaimed",
        "compaction_pending",
        "compaction_blocked",
        "compaction_leftover",
        "files_set_aside",
        "fragments_orphaned",
        "gossip_flooded",
    )
)
"""Problems that are reported separately for each process."""

PER_HOST_CODES = frozenset(
    (
        "disk_hangs",
        "disk_slow",
        "node_slow",
        "processors_starved",
        "disk_full",
        "disk_fills",
        "metadata_fills",
        "metadata_leftover",
        "transfer_paused",
        "task_paused",
        "task_stalled",
        "check_failed",
        "log_fails",
        "hints_stay",
        "many_versions",
        "scrub_late",
        "tombstones_wait",
        "coding_waits",
        "freeing_waits",
        "processes_unused",
        "disks_unequal",
        "rebuild_pending",
        "rebuild_waits",
        "store_collision",
        "seed_vetoed",
        "merge_unverified",
        "other_cluster_contact",
    )
)
"""Problem codes that are reported once per host, whichever process detects them."""

REFRESH_S = 2.0
"""Age at which the other processes' cached problems are refreshed."""

STALE_S = 10.0
"""Age at which the other processes' cached problems are discarded."""


@attrs.define(eq=False, repr=False)
class HostProblemCollector:
    """The problems of all processes of this host, the worst first."""

    processes: LocalProcesses
    check: SelfCheck
    losses: KnownLosses

    _peer_problems: dict[str, list[TimedProblem]] = attrs.field(factory=dict)
    _fetched_at: float = -inf

    def __attrs_post_init__(self) -> None:
        self.processes.topics["problems"] = self._encode_local_problems

    async def refresh(self, *, is_local: bool = False) -> None:
        """Fetch the other processes' problems and, unless `is_local`, survey the cluster."""
        surveys = (
            [] if is_local else [self.check.redundancy.try_refresh(), self.check.quotas.refresh()]
        )
        await gather_results([self._try_fetching_peer_problems(), *surveys])

    async def _try_fetching_peer_problems(self) -> None:
        await self.check.checks.run_async("other processes", self._fetch_peer_problems)

    async def _fetch_peer_problems(self) -> None:
        self._fetched_at = self.processes.clock.seconds()
        responses = await self.processes.query_others("problems")
        self._peer_problems = {
            name: msgspec.json.decode(body, type=list[TimedProblem])
            for name, body in responses.items()
        }

    def latest(self) -> list[TimedProblem]:
        """Return the cached problems, and refresh them in the background if they are stale."""
        return [*self._merge_processes(), *self.check.quotas.latest()]

    def _merge_processes(self) -> list[TimedProblem]:
        age = self.processes.clock.seconds() - self._fetched_at
        if age >= STALE_S:
            self._peer_problems = {}
        if age >= REFRESH_S:
            Deferred.fromCoroutine(self._try_fetching_peer_problems())
        if not self._peer_problems:
            return self.check.problems()
        by_process = {**self._peer_problems, self.processes.process_name: self.check.problems()}
        merged = merge_problems(
            by_process[name] for name in sorted(by_process, key=process_index_of)
        )
        return sorted(merged, key=lambda timed_problem: urgency_key(timed_problem[0]))

    def list_subjects(self, problem: Problem) -> tuple[Subject, ...]:
        if problem.code == REPLICAS_LOST:
            return self.losses.list_subjects()
        return self.check.redundancy.list_subjects(problem)

    def partitions(self) -> Partitions:
        """Return the numbers of healthy, degraded and unavailable partitions."""
        return self.check.redundancy.partitions()

    def tolerance(self) -> FailureTolerance | None:
        return self.check.redundancy.tolerance()

    async def _encode_local_problems(self, _: str) -> bytes:
        """Return the problems that may be visible only to this process."""
        codes = PER_PROCESS_CODES | PER_HOST_CODES
        return msgspec.json.encode([p for p in self.check.problems() if p[0].code in codes])


def merge_problems(by_process: Iterable[Iterable[TimedProblem]]) -> list[TimedProblem]:
    """Deduplicate problems across processes, keeping the first message and earliest start time."""
    merged: dict[tuple[str, ...], TimedProblem] = {}
    for problems in by_process:
        for problem, since in problems:
            wording = (problem.says, problem.means) if problem.code in PER_PROCESS_CODES else ()
            key = (problem.code, problem.about, *wording)
            first_problem, first_since = merged.get(key, (problem, since))
            merged[key] = first_problem, min(first_since, since)
    return list(merged.values())
