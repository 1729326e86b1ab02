"""The problems of a node, as JSON."""

from typing import Protocol

import attrs
import msgspec

from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.ops.problems.rules.snapshot import (
    FailureTolerance,
    Partitions,
    Problem,
    Remedy,
    Severity,
    Subject,
    TimedProblem,
)
from dynamo.rest.parameters import Timestamp
from dynamo.text.timestamps import timestamp

PARAMETERS: ParameterTypes = {
    "scope": documented(str, "`node` skips the cluster-wide checks of redundancy and quotas.")
}


class BaseProblemJson(msgspec.Struct):
    code: str
    """A stable, machine-readable problem code."""

    severity: Severity
    since: Timestamp
    about: str
    """The node, task, zone or target that has the problem."""

    says: str
    means: str
    """The consequences for files and clients."""

    do: tuple[Remedy, ...]


class ProblemJson(BaseProblemJson, omit_defaults=True):
    subjects: tuple[Subject, ...] = ()
    """What a problem of lost files or replicas is about. Of many files, it has examples."""


class ProblemsJson(msgspec.Struct):
    """The problems, the worst first, the state of the partitions, and the tolerated failures."""

    problems: list[ProblemJson]
    partitions: Partitions
    tolerance: FailureTolerance | None
    """Null if it could not be computed, which is the problem `check_failed`."""


class HostProblemProvider(Protocol):
    """This host's problems. `dynamo.features.multicore.host_problems` implements it."""

    async def refresh(self, *, is_local: bool = False) -> None:
        """Collect the other processes' problems and, unless `is_local`, survey the cluster."""

    def latest(self) -> list[TimedProblem]:
        """Return the problems without waiting, the worst first."""

    def list_subjects(self, problem: Problem) -> tuple[Subject, ...]:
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

    @app.route("/v1/problems", methods=["GET"])
    @describe(
        "Cluster",
        needs="observe",
        balancing="repeat",
        query=PARAMETERS,
        responses={200: ProblemsJson},
    )
    async def list_problems(self, request: Request) -> HttpResponse:
        """List the current problems, with their impact and remedies."""
        await self.problems.refresh(is_local=b"scope=node" in request.head.query.split(b"&"))
        return json_response(problems_json(self.problems, self.problems.latest()))


def problems_json(source: HostProblemProvider, timed_problems: list[TimedProblem]) -> ProblemsJson:
    problems = [
        ProblemJson(
            **msgspec.structs.asdict(problem_json(problem, since)),
            subjects=source.list_subjects(problem),
        )
        for problem, since in timed_problems
    ]
    return ProblemsJson(problems, source.partitions(), source.tolerance())


def problem_json(problem: Problem, since: float) -> BaseProblemJson:
    return BaseProblemJson(
        code=problem.code,
        severity=problem.severity,
        since=timestamp(int(since * 1000)),
        about=problem.about,
        says=problem.says,
        means=problem.means,
        do=problem.do,
    )
