"""A node's periodic health check of its disk, clocks, peers and background tasks.

It logs when a problem appears and when it is resolved. `GET /v1/problems`, `/readyz` and the
metrics evaluate the rules on demand. A check that raises an error becomes the problem
`check_failed`, and the others still run.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.api.problem_reports import OUTAGE_CODES
from dynamo.api.problems import Remedy
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import format_process, host_of, process_index_of
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.redundancy.rules.availability import ClusterAvailability
from dynamo.kernel.redundancy.service import MemberHealthProvider
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.log import make_logger
from dynamo.ops.background_api import inherit_paused_tasks
from dynamo.ops.capacity.watch import CapacityMonitor
from dynamo.ops.problems.examiner import CHECK_INTERVAL_S, HealthSnapshotter, membership_snapshot
from dynamo.ops.problems.notices import problem_ended, problem_started_notice
from dynamo.ops.problems.quota_watch import QuotaMonitor
from dynamo.ops.problems.rules.cluster_rules import find_problems, serving_problems, urgency_key
from dynamo.ops.problems.rules.disk_rules import disk_problems
from dynamo.ops.problems.rules.restart_advice import remove_restart_advice
from dynamo.ops.problems.rules.snapshot import WORSE_FORMS, HealthSnapshot, Problem, ServiceLevel
from dynamo.ops.problems.stall_watch import TaskStallDetector
from dynamo.ops.processes import HostProcesses
from dynamo.ops.redundancy.watch import RedundancyMonitor
from dynamo.runtime import stalls
from dynamo.runtime.checks import CheckRunner
from dynamo.runtime.repeater import Repeater
from dynamo.runtime.stalls import timed
from dynamo.text.phrases import format_names

CHECK_FAILED = "check_failed"

ProblemChecks = Mapping[str, Callable[[], Iterable[Problem]]]
"""Functions that find problems, by the name under which their own failure is reported."""

log = make_logger()


class ProblemSource(Protocol):
    """The extension point through which a feature reports problems."""

    def problems(self) -> Iterable[Problem]:
        """Return the present problems, without waiting."""


@attrs.define(eq=False, repr=False)
class SelfCheck(MemberHealthProvider):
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

    _timer: Repeater = attrs.field(init=False)
    _stall_watch: TaskStallDetector = attrs.field(init=False)
    _has_adopted_pauses: bool = False

    _has_started_fully: bool = False
    """True once all of this host's ring members have been up at the same time."""

    _may_miss_problems: bool = False
    """True if a failed check may have hidden problems from the last call of `problems`."""

    quotas: QuotaMonitor = attrs.field(init=False)
    checks: CheckRunner = attrs.field(init=False)
    view: Membership = attrs.field(init=False)
    clock: IReactorTime = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.view = self.kernel.cluster.view
        self.clock = self.kernel.env.reactor
        self.checks = self.kernel.env.metrics.checks
        self.quotas = QuotaMonitor(self.kernel)
        self._timer = Repeater(self.clock, self._check_periodically)
        self._stall_watch = TaskStallDetector(self.kernel.background.runner)
        self.kernel.redundancy.health = self

    def is_announced(self, code: str, about: str) -> bool:
        """Return True if the start of a problem was published, and not yet its end."""
        return (code, about) in self._reported

    def start(self) -> None:
        self.examiner.speed.start()
        self._timer.wake(CHECK_INTERVAL_S)

    def stop(self) -> None:
        self.capacity.stop()
        self.examiner.speed.stop()
        self.examiner.space_meter.stop()
        self._timer.stop()

    def problems(self) -> list[tuple[Problem, float]]:
        """Return the current problems, worst first, each with the Unix time it was first seen."""
        sources = _name_sources((self.redundancy, *self.features))
        feature_problems = self._collect_problems(sources)
        problems = self.checks.run("cluster rules", partial(self._apply_rules, feature_problems))
        self._may_miss_problems = problems is None or not self.checks.errors.keys().isdisjoint(
            (*sources, "availability")
        )
        if problems is None:
            problems = [*self._collect_problems(self._serving_checks()), *feature_problems]
        problems = sorted([*problems, *self._describe_failed_checks()], key=urgency_key)
        if self.kernel.storage.engine.spare_file:
            problems = list(map(remove_restart_advice, problems))
        keys = [(problem.code, problem.about) for problem in problems]
        now = (self.kernel.env.wall_clock(), self.clock.seconds())
        self._first_seen = {key: self._first_seen.get(key, now) for key in keys}
        return [
            (problem, self._first_seen[key][0]) for problem, key in zip(problems, keys, strict=True)
        ]

    def _collect_problems(self, checks: ProblemChecks) -> list[Problem]:
        return [problem for name in checks for problem in self.checks.collect(name, checks[name])]

    def _apply_rules(self, feature_problems: Sequence[Problem]) -> list[Problem]:
        availability = self.checks.run("availability", self.redundancy.availability)
        snapshot = attrs.evolve(
            self.examiner.snapshot(availability or ClusterAvailability()),
            serves_s3=self.redundancy.serves_s3,
            has_unavailable_data=self.redundancy.has_unavailable_data,
            has_failing_disks=self.redundancy.has_failing_disks,
            stalled=self._stall_watch.stalled_tasks(),
        )
        return find_problems(snapshot, feature_problems)

    def _describe_failed_checks(self) -> Iterable[Problem]:
        host_name = host_of(self.view.name)
        remedy = Remedy(
            f"If this persists, restart {host_name}, and report the traceback in its log as a bug."
        )
        for name, error in sorted(self.checks.errors.items()):
            stops = name in self._readiness_checks()
            impact = "The problems and figures that it covers are unknown."
            if stops:
                impact += f" {host_name} reports that it is not ready."
            message = f"The check {name!r} failed on {host_name} with {error}."
            yield Problem(CHECK_FAILED, "warn", name, message, impact, (remedy,), stops)

    def readiness_problem(self) -> Problem | None:
        """Return the worst problem that keeps this node from serving, or None if it is ready."""
        checks = self._readiness_checks()
        is_stopped = any(problem.stops for problem in self._collect_problems(checks))
        if not is_stopped and self.checks.errors.keys().isdisjoint(checks):
            return None
        # The other rules contribute to the explanation.
        return next((problem for problem, _ in self.problems() if problem.stops), None)

    def service_level(self) -> ServiceLevel:
        """Return what this process can still do despite the problems that fail its readiness."""
        checks = self._readiness_checks()
        codes = {problem.code for problem in self._collect_problems(checks) if problem.stops}
        has_failed_check = not self.checks.errors.keys().isdisjoint(checks)
        if self.is_stopping or has_failed_check or self._check_awaited_processes():
            return ServiceLevel.NONE
        levels = dict.fromkeys(("disk_full", "disk_fills"), ServiceLevel.DELETES)
        if self.kernel.storage.disk.health.is_read_only:
            levels["disk_fails"] = ServiceLevel.READS
        return min(
            (levels.get(code, ServiceLevel.NONE) for code in codes), default=ServiceLevel.WRITES
        )

    def can_serve(self) -> bool:
        problems = self._collect_problems(self._serving_checks())
        # A joining or leaving member is not ready either, but serves its replicas.
        has_fault = any(problem.stops and problem.severity != "note" for problem in problems)
        return not (has_fault or self.is_stopping)

    def is_disk_hung(self) -> bool:
        return bool(self.examiner.speed.disk_check.silence_s())

    def speed_report(self) -> SpeedReport:
        return self.examiner.speed.report

    def _readiness_checks(self) -> ProblemChecks:
        """Return only the rules that can fail the readiness check, which is polled often."""
        return {**self._serving_checks(), **_name_sources(self.startup_sources)}

    def _serving_checks(self) -> ProblemChecks:
        return {"membership": self._membership_problems, "disk": self._disk_problems}

    def _membership_problems(self) -> Iterable[Problem]:
        defaults = self.kernel.coordinator.buckets.defaults
        return serving_problems(membership_snapshot(self.view, defaults))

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
        """Yield the metrics for problems, stalls, disk faults and certificates."""
        health = self.kernel.storage.disk.health
        certificates = self.examiner.certificates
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
        self.run_check()
        return CHECK_INTERVAL_S

    @timed
    def run_check(self) -> None:
        self.checks.retry_failed()
        polls: dict[str, Callable[[], object]] = {
            "traffic": self.kernel.cluster.identity.traffic,  # Request rates need periodic samples.
            "capacity": self.capacity.poll,
            "redundancy": self.redundancy.poll,
            "speed": self.examiner.speed.poll,
            "paused tasks": self._adopt_pauses,
            # This detects the end of startup even without readiness probes.
            "processes": self._check_awaited_processes,
            "lost datagrams": self.view.gossip.count_lost_datagrams,
            "disk probe": self.examiner.speed.disk_check.poll,
            "disk state": self._publish_disk_state,
        }
        for name, poll in polls.items():
            self.checks.run(name, poll)
        problems = {(problem.code, problem.about): problem for problem, _ in self.problems()}
        self.checks.run("stalled tasks", partial(self._check_tasks, {code for code, _ in problems}))
        # Less serious problems are logged only if the next check still finds them.
        cutoff = self.clock.seconds() - CHECK_INTERVAL_S
        # So is an outage of members that are only suspected, as after a reconnect in a rotation.
        is_suspicion = all(may_be_up(self.view, name) for name in self.view.layout.names())
        confirmed_problems = {
            key: problem
            for key, problem in problems.items()
            if (problem.severity == "bad" and not (is_suspicion and problem.code in OUTAGE_CODES))
            or self._first_seen[key][1] <= cutoff
            or key in self._reported
        }
        self._announce_changes(confirmed_problems)
        self.on_check(next((problem for problem in problems.values() if problem.stops), None))

    def _publish_disk_state(self) -> None:
        self.view.is_disk_failing = any(problem.stops for problem in self._disk_problems())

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
        announced = {}
        for key, problem in problems.items():
            if key in self._reported:
                announced[key] = problem, self._reported[key][1]
            else:
                announced[key] = problem, self._first_seen[key][1]
                report(problem_started_notice(problem, host_name))
        for key, (problem, since) in self._reported.items():
            if key not in problems and codes & WORSE_FORMS.get(problem.code, frozenset()):
                announced[key] = problem, since  # Escalated, not resolved.
            elif key not in problems and self._may_miss_problems and problem.code != CHECK_FAILED:
                announced[key] = problem, since  # Not known to be resolved.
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


def _name_sources(sources: Iterable[ProblemSource]) -> ProblemChecks:
    return {type(source).__name__: source.problems for source in sources}
