"""A node's periodic health check of its disk, clocks, peers and background tasks.

It logs when a problem appears and when it is resolved. `GET /v1/problems`, `/readyz` and the
metrics evaluate the rules on demand.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import format_process, host_of, process_index_of
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.metrics import Gauge
from dynamo.log import make_logger
from dynamo.ops.background_api import inherit_paused_tasks
from dynamo.ops.capacity.watch import CapacityMonitor
from dynamo.ops.problems.examiner import CHECK_INTERVAL_S, HealthSnapshotter, membership_snapshot
from dynamo.ops.problems.notices import problem_ended, problem_started_notice
from dynamo.ops.problems.rules.cluster_rules import find_problems, serving_problems
from dynamo.ops.problems.rules.disk_rules import disk_problems
from dynamo.ops.problems.rules.snapshot import (
    WORSE_FORMS,
    HealthSnapshot,
    Problem,
)
from dynamo.ops.problems.stall_watch import TaskStallDetector
from dynamo.ops.processes import HostProcesses
from dynamo.ops.redundancy.watch import RedundancyMonitor
from dynamo.runtime import stalls
from dynamo.runtime.repeater import Repeater
from dynamo.runtime.stalls import timed
from dynamo.text.phrases import format_names

log = make_logger()


class ProblemSource(Protocol):
    """The extension point through which a feature reports problems."""

    def problems(self) -> Iterable[Problem]:
        """Return the present problems, without waiting."""


@attrs.define(eq=False)
class SelfCheck:
    kernel: Kernel
    examiner: HealthSnapshotter
    capacity: CapacityMonitor
    redundancy: RedundancyMonitor
    processes: HostProcesses
    features: Sequence[ProblemSource] = ()

    startup_sources: Sequence[ProblemSource] = ()
    """Those of `features` whose problems can fail the readiness check."""

    on_check: Callable[[Problem | None], None] = attrs.field(
        default=lambda problem: None, kw_only=True
    )
    """Called after each periodic check with the problem that fails readiness, or None."""

    is_stopping: bool = attrs.field(default=False, init=False)
    """True during shutdown, when load balancers should stop sending clients."""

    _first_seen: dict[tuple[str, str], tuple[float, float]] = attrs.field(factory=dict)
    """Times when each problem was first seen, by the wall clock and by the monotonic clock."""

    _reported: dict[tuple[str, str], tuple[Problem, float]] = attrs.field(factory=dict)
    """The unresolved problems that have been announced, with their start times."""

    _checks: Repeater = attrs.field(init=False)
    _stall_watch: TaskStallDetector = attrs.field(init=False)
    _has_adopted_pauses: bool = False

    _has_started_fully: bool = False
    """True once all of this host's ring members have been up at the same time."""

    view: Membership = attrs.field(init=False)
    clock: IReactorTime = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.view = self.kernel.cluster.view
        self.clock = self.kernel.env.reactor
        self._checks = Repeater(self.clock, self._check_periodically)
        self._stall_watch = TaskStallDetector(self.kernel.background.runner)

    def start(self) -> None:
        self.examiner.speed.start()
        self._checks.wake(CHECK_INTERVAL_S)

    def stop(self) -> None:
        self.capacity.stop()
        self.examiner.speed.stop()
        self._checks.stop()

    def problems(self) -> list[tuple[Problem, float]]:
        """Return the current problems, worst first, each with the Unix time it was first seen."""
        snapshot = attrs.evolve(
            self.examiner.snapshot(self.redundancy.availability()),
            has_unavailable_data=self.redundancy.has_unavailable_data,
            has_failing_disks=self.redundancy.has_failing_disks,
            stalled=self._stall_watch.stalled_tasks(),
        )
        sources: list[ProblemSource] = [self.redundancy, *self.features]
        problems = find_problems(
            snapshot, (problem for source in sources for problem in source.problems())
        )
        keys = [(problem.code, problem.about) for problem in problems]
        now = (self.kernel.env.wall_clock(), self.clock.seconds())
        self._first_seen = {key: self._first_seen.get(key, now) for key in keys}
        return [
            (problem, self._first_seen[key][0]) for problem, key in zip(problems, keys, strict=True)
        ]

    def readiness_problem(self) -> Problem | None:
        """Return the worst problem that keeps this node from serving, or None if it is ready."""
        if not any(problem.stops for problem in self._readiness_problems()):
            return None
        # The other rules contribute to the explanation.
        return next((problem for problem, _ in self.problems() if problem.stops), None)

    def _readiness_problems(self) -> Iterable[Problem]:
        """Evaluate only the rules that can fail the readiness check, which is polled often."""
        defaults = self.kernel.coordinator.buckets.defaults
        yield from serving_problems(membership_snapshot(self.view, defaults))
        yield from self._disk_problems()
        for source in self.startup_sources:
            yield from source.problems()

    def _disk_problems(self) -> Iterable[Problem]:
        return disk_problems(HealthSnapshot(name=self.view.name, disk=self.examiner.disk_state()))

    def host_readiness_problem(self) -> Problem | None:
        """Return the problem that makes the host fail its readiness check, or None.

        At startup, all of the host's processes must be up; rolling restarts rely on this. A process
        that exits later is restarted, and does not fail the check.
        """
        if self.is_stopping:
            message = (
                "This node is shutting down. It keeps serving while its clients move to other "
                "nodes."
            )
            return Problem("stopping", "note", host_of(self.view.name), message, "", stops=True)
        problem = self.readiness_problem()
        if problem is None and (absent := self._check_awaited_processes()):
            message = f"This node is still waiting for {format_names(map(format_process, absent))}."
            return Problem("process_away", "warn", host_of(self.view.name), message, "", stops=True)
        return problem

    def _check_awaited_processes(self) -> list[str]:
        view = self.view
        if self._has_started_fully or not view.joined:
            return []
        peers = view.peers.by_name
        other_processes = (
            name for name in view.ring.members_of(host_of(view.name)) if name != view.name
        )
        absent = [
            name
            for name in other_processes
            if name not in peers or not peers[name].health.has_handshake
        ]
        failed_disks = {disk.index for disk in self.kernel.env.disks.entries if disk.fault}
        absent = [name for name in absent if process_index_of(name) not in failed_disks]
        self._has_started_fully = not absent
        return absent

    def readings(self) -> Iterable[Gauge]:
        """Yield the metrics for capacity, problems, stalls, disk faults and certificates."""
        health = self.kernel.storage.disk.health
        certificates = self.examiner.certificates
        yield from self.capacity.readings()
        yield from self.redundancy.readings()
        yield from self.examiner.speed.readings()
        problem_counts = Counter((problem.code, problem.severity) for problem, _ in self.problems())
        yield Gauge("problems", problem_counts, ("code", "severity"))
        long_turns = {(name,): count for name, count in stalls.watch.counts.items()}
        yield Gauge("long_turns", long_turns, ("name",), counter=True)
        faults = {(part,): health.faults[part] for part in ("check", "chunks", "store")}
        yield Gauge("disk_faults", faults, ("part",), counter=True)
        if certificates:
            expiry_times = {
                (use,): int(certificate.expires) for use, certificate in certificates.items()
            }
            yield Gauge("certificate_end_seconds", expiry_times, ("for",))

    async def _check_periodically(self) -> float:
        self._run_check()
        return CHECK_INTERVAL_S

    @timed
    def _run_check(self) -> None:
        self.kernel.cluster.identity.traffic()  # Request rates need periodic samples.
        self.capacity.poll()
        self.redundancy.poll()
        self.examiner.speed.poll()
        self._adopt_pauses()
        self._check_awaited_processes()  # Detects the end of startup even without readiness probes.
        self.view.gossip.count_lost_datagrams()
        self.examiner.check_disk()
        problems = {(problem.code, problem.about): problem for problem, _ in self.problems()}
        self._check_tasks({code for code, _ in problems})
        self.view.is_disk_failing = any(problem.stops for problem in self._disk_problems())
        # Less serious problems are logged only if the next check still finds them.
        cutoff = self.clock.seconds() - CHECK_INTERVAL_S
        confirmed_problems = {
            key: problem
            for key, problem in problems.items()
            if problem.severity == "bad"
            or self._first_seen[key][1] <= cutoff
            or key in self._reported
        }
        self._announce_changes(confirmed_problems)
        self.on_check(next((problem for problem in problems.values() if problem.stops), None))

    def _check_tasks(self, codes: set[str]) -> None:
        # Other members report these problems themselves.
        if self.redundancy.has_failing_disks:
            codes.add("disk_fails")
        if self.examiner.has_full_peer():
            codes.add("disk_full")
        self._stall_watch.poll(codes)

    def _announce_changes(self, problems: Mapping[tuple[str, str], Problem]) -> None:
        """Announce the problems that appeared or were resolved since the last check."""
        report = self.kernel.env.journal.publish
        codes = {code for code, _ in problems}
        host_name = host_of(self.view.name)
        announced = {
            key: (
                problem,
                self._reported[key][1] if key in self._reported else self._first_seen[key][1],
            )
            for key, problem in problems.items()
        }
        for key, problem in problems.items():
            if key not in self._reported:
                report(problem_started_notice(problem, host_name))
        for key, (problem, since) in self._reported.items():
            if key not in problems and codes & WORSE_FORMS.get(problem.code, frozenset()):
                announced[key] = problem, since  # Escalated, not resolved.
            elif key not in problems:
                report(problem_ended(problem, host_name, self.clock.seconds() - since))
        self._reported = announced

    def _adopt_pauses(self) -> None:
        if self.view.joined and not self._has_adopted_pauses:
            self._has_adopted_pauses = True
            adoption = inherit_paused_tasks(self.kernel.background.runner, self.processes)
            Deferred.fromCoroutine(adoption).addErrback(
                lambda failure: log.failure(
                    "Could not read the paused tasks of this node's other processes", failure
                )
            )
