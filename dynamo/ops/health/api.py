"""The route `/v1/cluster/health`."""

from collections.abc import Callable, Iterable
from typing import Literal

import attrs
import msgspec

from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.shared_result import MAX_AGE_HEADER, read_max_age
from dynamo.http.site import ApiRoutes
from dynamo.kernel.hosts import host_of
from dynamo.ops.health.messages import HealthReply
from dynamo.ops.health.service import HealthCollector, MissingReason, Reports
from dynamo.ops.problems.api import BaseProblemJson, problem_json
from dynamo.ops.problems.rules.snapshot import FailureTolerance, Partitions, TimedProblem
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.text.problem_reports import (
    Json,
    add_up_orphans,
    make_unknown_problem,
    merge_reports,
    rank_severity,
)
from dynamo.text.timestamps import timestamp


class _NodeProblemJson(BaseProblemJson):
    node: str
    """The node that reports the problem."""


class _NodeHealthJson(msgspec.Struct):
    """What a node that is up has reported."""

    name: str
    state: Literal["ready", "not_ready", MissingReason]
    """In the last three states, its health is unknown: it has not responded in time, the request
    has failed, or it has not been asked yet."""

    reason: str = ""
    """Why it is not ready. That includes a full or read-only disk, even if `/readyz` passes."""


class ClusterHealthJson(msgspec.Struct):
    """The problems of all nodes, the worst first, and the redundancy as in `/v1/problems`."""

    problems: list[_NodeProblemJson]
    partitions: Partitions
    tolerance: FailureTolerance | None
    nodes: list[_NodeHealthJson]


@attrs.define(eq=False, repr=False)
class HealthApi:
    """The cluster's verdict, for its route and for event streams."""

    collector: HealthCollector
    wall_clock: Callable[[], float]
    _unknown_since: dict[str, str] = attrs.field(factory=dict)

    app = ApiRoutes()

    @app.route("/v1/cluster/health", methods=["GET"])
    @describe(
        "Cluster",
        needs="observe",
        balancing="repeat",
        headers=MAX_AGE_HEADER,
        responses={200: ClusterHealthJson},
    )
    async def get_cluster_health(self, request: Request) -> HttpResponse:
        """Ask all nodes, and list their problems and their readiness."""
        read_query(request, NO_PARAMETERS)
        reports = await self.collector.refresh(read_max_age(request))
        return json_response(self._build_verdict(self.collector.host_problems.latest(), reports))

    def poll(self, own_problems: list[TimedProblem]) -> ClusterHealthJson:
        """Return the verdict without waiting for other nodes."""
        return self._build_verdict(own_problems, self.collector.poll())

    def _build_verdict(
        self, own_problems: list[TimedProblem], reports: Reports
    ) -> ClusterHealthJson:
        view = self.collector.view
        own_host = host_of(view.name)
        other_problems = {
            host: _list_problems(host, report.problems)
            for host, report in reports.items()
            if isinstance(report, HealthReply) and host != own_host
        }
        hosts = {*reports, *map(host_of, view.layout.names())}
        problems = merge_reports(_list_problems(own_host, own_problems), other_problems, hosts)
        problems += ({**problem, "node": own_host} for problem in self._describe_unknown(reports))
        return ClusterHealthJson(
            msgspec.convert(
                sorted(add_up_orphans(problems), key=rank_severity), list[_NodeProblemJson]
            ),
            self.collector.host_problems.partitions(),
            self.collector.host_problems.tolerance(),
            [_describe_node(host, reports[host]) for host in sorted(reports)],
        )

    def _describe_unknown(self, reports: Reports) -> list[Json]:
        now = timestamp(int(self.wall_clock() * 1000))
        reasons = {host: report for host, report in reports.items() if isinstance(report, str)}
        self._unknown_since = {host: self._unknown_since.get(host, now) for host in reasons}
        return [
            {**make_unknown_problem(host, reason), "since": self._unknown_since[host]}
            for host, reason in reasons.items()
        ]


def _list_problems(host: str, problems: Iterable[TimedProblem]) -> list[Json]:
    return [
        {
            **msgspec.to_builtins(problem_json(problem, since)),
            "node": host,
            "size_bytes": problem.size_bytes,
        }
        for problem, since in problems
    ]


def _describe_node(host: str, report: HealthReply | MissingReason) -> _NodeHealthJson:
    if isinstance(report, str):
        return _NodeHealthJson(host, report)
    reason = report.not_ready_reason
    return _NodeHealthJson(host, "not_ready" if reason else "ready", reason)
