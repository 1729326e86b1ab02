"""The route `/v1/cluster/health`."""

from collections.abc import Callable, Iterable

import attrs
import msgspec
from msgspec.structs import asdict, replace

from dynamo.api import problems as api
from dynamo.api.problem_reports import make_unknown_problem, merge_reports, rank_severity
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.shared_result import MAX_AGE_HEADER, read_max_age
from dynamo.http.site import ApiRoutes
from dynamo.kernel.hosts import host_of
from dynamo.ops.health.messages import HealthReply
from dynamo.ops.health.service import HealthCollector, Reports
from dynamo.ops.problems.api import problem_json
from dynamo.ops.problems.rules.snapshot import TimedProblem
from dynamo.rest.serving import serve
from dynamo.text.phrases import format_names, format_size
from dynamo.text.timestamps import timestamp


class _SizedProblem(api.NodeProblemJson):
    size_bytes: int = 0


@attrs.define(eq=False, repr=False)
class HealthApi:
    """The cluster's verdict, for its route and for event streams."""

    collector: HealthCollector
    wall_clock: Callable[[], float]
    _unknown_since: dict[str, str] = attrs.field(factory=dict)

    app = ApiRoutes()

    @serve(app, api.get_cluster_health)
    @describe("Cluster", needs="observe", balancing="repeat", headers=MAX_AGE_HEADER)
    async def get_cluster_health(self, request: Request) -> api.ClusterHealthJson:
        reports = await self.collector.refresh(read_max_age(request))
        return self._build_verdict(self.collector.host_problems.latest(), reports)

    def poll(self, own_problems: list[TimedProblem]) -> api.ClusterHealthJson:
        """Return the verdict without waiting for other nodes."""
        return self._build_verdict(own_problems, self.collector.poll())

    def _build_verdict(
        self, own_problems: list[TimedProblem], reports: Reports
    ) -> api.ClusterHealthJson:
        view = self.collector.view
        own_host = host_of(view.name)
        other_problems = {
            host: _list_problems(host, report.problems)
            for host, report in reports.items()
            if isinstance(report, HealthReply) and host != own_host
        }
        hosts = {*reports, *map(host_of, view.layout.names())}
        problems = merge_reports(_list_problems(own_host, own_problems), other_problems, hosts)
        problems += self._describe_unknown(own_host, reports)
        problems = sorted(_add_up_orphans(problems), key=rank_severity)
        return api.ClusterHealthJson(
            msgspec.convert(problems, list[api.NodeProblemJson], from_attributes=True),
            self.collector.host_problems.partitions(),
            self.collector.host_problems.tolerance(),
            [_describe_node(host, reports[host]) for host in sorted(reports)],
        )

    def _describe_unknown(self, own_host: str, reports: Reports) -> list[_SizedProblem]:
        now = timestamp(int(self.wall_clock() * 1000))
        reasons = {host: report for host, report in reports.items() if isinstance(report, str)}
        self._unknown_since = {host: self._unknown_since.get(host, now) for host in reasons}
        return [
            _SizedProblem(
                **asdict(make_unknown_problem(host, reason)) | {"since": self._unknown_since[host]},
                node=own_host,
            )
            for host, reason in reasons.items()
        ]


def _list_problems(host: str, problems: Iterable[TimedProblem]) -> list[_SizedProblem]:
    return [
        _SizedProblem(
            **asdict(problem_json(problem, since)), node=host, size_bytes=problem.size_bytes
        )
        for problem, since in problems
    ]


def _add_up_orphans(problems: list[_SizedProblem]) -> list[_SizedProblem]:
    """Replace the members' shares of the orphaned fragments with their sum."""
    shares = [problem for problem in problems if problem.code == "fragments_orphaned"]
    if len(shares) < 2:
        return problems
    size = format_size(sum(share.size_bytes for share in shares))
    nodes = format_names({share.about for share in shares})
    message = (
        f"{size} of fragments belong to files that no node has a record of (found by {nodes})."
    )
    total = replace(shares[0], about="cluster", says=message)
    return [total if p is shares[0] else p for p in problems if p not in shares[1:]]


def _describe_node(host: str, report: HealthReply | api.MissingReason) -> api.NodeHealthJson:
    if isinstance(report, str):
        return api.NodeHealthJson(host, report)
    reason = report.not_ready_reason
    return api.NodeHealthJson(host, "not_ready" if reason else "ready", reason)
