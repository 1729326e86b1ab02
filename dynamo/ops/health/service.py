"""Reports this host's health to other nodes, and gathers theirs. Nothing is sent unasked."""

from collections.abc import Mapping

from twisted.internet.defer import Deferred

from dynamo.api.problem_reports import SURVEY_CODES
from dynamo.api.problems import MissingReason
from dynamo.http.shared_result import SharedResult
from dynamo.kernel.hosts import host_of, members_by_host
from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.replica.fan_out import query_members
from dynamo.ops.health.messages import HealthRead, HealthReply
from dynamo.ops.health.readiness import ReadinessCheck
from dynamo.ops.problems.api import HostProblemProvider
from dynamo.ops.redundancy.watch import INTERVAL_PER_MEMBER_S, INTERVAL_S

TIMEOUT_S = 2.5
"""The deadline for all reports. It exceeds that with which a host asks its own processes."""

STALE_INTERVALS = 5
"""Event streams do not show reports that are older than this many intervals."""

PROBLEMS_MAX = 200
"""The number of problems in one report."""

Reports = Mapping[str, HealthReply | MissingReason]
"""Each host's report, or why it is missing."""


class HealthCollector:
    """The health reports of all hosts that are up."""

    def __init__(self, readiness: ReadinessCheck, host_problems: HostProblemProvider) -> None:
        check = readiness.self_check
        self.view = check.view
        self.host_problems = host_problems
        self._readiness = readiness
        self._check = check
        self._reports = SharedResult(check.clock, self._gather_reports)
        self._survey = SharedResult(check.clock, host_problems.refresh)

    async def handle_read(self, request: HealthRead) -> HealthReply:
        readiness = Deferred.fromCoroutine(self._readiness.describe_host_fault())
        await self.host_problems.refresh(is_local=True)
        problems = [p for p in self.host_problems.latest() if p[0].code not in SURVEY_CODES]
        return HealthReply(problems[:PROBLEMS_MAX], await readiness)

    async def refresh(self, max_age_s: float) -> Reports:
        """Gather the reports, and survey the redundancy meanwhile."""
        survey = Deferred.fromCoroutine(self._survey.get(max_age_s))
        reports = await self._reports.get(max_age_s)
        await survey
        return self._select_running(reports)

    def poll(self) -> Reports:
        """Return the last reports without waiting, and renew them and the surveys."""
        self._check.redundancy.refresh_soon()
        self._check.quotas.refresh_soon()
        interval_s = max(INTERVAL_S, INTERVAL_PER_MEMBER_S * len(self.view.ring.members))
        Deferred.fromCoroutine(
            self._check.checks.run_async("other nodes", lambda: self._reports.get(interval_s))
        )
        return self._select_running(self._reports.peek(STALE_INTERVALS * interval_s) or {})

    def _select_running(self, reports: Reports) -> Reports:
        """Account for the hosts that have stopped or started since they were asked."""
        return {host: reports.get(host, "pending") for host in self._choose_reporters()}

    def _choose_reporters(self) -> dict[str, str]:
        """Return the process to ask on each host that is up."""
        view = self.view
        peers = view.peers.visible_peers(view.layout)
        hosts = members_by_host(sorted(peer.member.name for peer in peers if peer.is_running))
        reporters = {host: max(names, key=view.is_healthy) for host, names in hosts.items()}
        return reporters | {host_of(view.name): view.name}

    async def _gather_reports(self) -> Reports:
        view = self.view
        reports: dict[str, HealthReply | MissingReason] = {}
        names = []
        for host, name in self._choose_reporters().items():
            if view.peers.health(name) is PeerHealth.UNREACHABLE:
                reports[host] = "unreachable"
            else:
                names.append(name)
        clock = self._check.clock
        replies, errors = await query_members(view, clock, names, HealthRead(), TIMEOUT_S)
        for name in names:
            reason: MissingReason = "unreachable" if name in errors else "silent"
            reports[host_of(name)] = replies.get(name, reason)
        return reports
