"""The problems of a node, as JSON."""

from typing import Protocol

import attrs
import msgspec

from dynamo.api import problems as api
from dynamo.api.redundancy import FailureTolerance, Partitions
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.ops.problems.rules.snapshot import Problem, TimedProblem
from dynamo.rest.serving import serve_raw
from dynamo.text.timestamps import timestamp


class HostProblemProvider(Protocol):
    """This host's problems. `dynamo.features.multicore.host_problems` implements it."""

    async def refresh(self, *, is_local: bool = False) -> None:
        """Collect the other processes' problems and, unless `is_local`, survey the cluster."""

    def latest(self) -> list[TimedProblem]:
        """Return the problems without waiting, the worst first."""

    def list_subjects(self, problem: Problem) -> tuple[api.Subject, ...]:
        """Return the files, members or buckets that one of the latest problems names."""

    def partitions(self) -> Partitions:
        """Return the number of partitions in each redundancy state."""

    def tolerance(self) -> FailureTolerance | None:
        """Return how many more nodes may fail, or None if that is unknown."""


@attrs.define(eq=False, repr=False)
class ProblemsApi:
    """The route `/v1/problems`."""

    problems: HostProblemProvider

    app = ApiRoutes()

    @serve_raw(app, api.list_problems)
    @describe("Cluster", needs="observe", balancing="repeat")
    async def list_problems(self, request: Request) -> HttpResponse:
        await self.problems.refresh(is_local=b"scope=node" in request.head.query.split(b"&"))
        return json_response(problems_json(self.problems, self.problems.latest()))


def problems_json(
    source: HostProblemProvider, timed_problems: list[TimedProblem]
) -> api.ProblemsJson:
    problems = [
        api.ProblemJson(
            **msgspec.structs.asdict(problem_json(problem, since)),
            subjects=source.list_subjects(problem),
        )
        for problem, since in timed_problems
    ]
    return api.ProblemsJson(problems, source.partitions(), source.tolerance())


def problem_json(problem: Problem, since: float) -> api.BaseProblemJson:
    return api.BaseProblemJson(
        code=problem.code,
        severity=problem.severity,
        since=timestamp(int(since * 1000)),
        about=problem.about,
        says=problem.says,
        means=problem.means,
        do=problem.do,
    )
