"""The problems of a node, as JSON."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import attrs
import msgspec

from dynamo.http.errors import Answer, json_answer
from dynamo.http.openapi.operation import describe
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes
from dynamo.ops.problems.rules.snapshot import Partitions, Problem, Remedy, Severity
from dynamo.rest.object_response import timestamp
from dynamo.rest.parameters import Moment

Problems = list[tuple[Problem, float]]
"""The problems, the worst first. Each has the time it began, in seconds since the epoch."""


class _Problem(msgspec.Struct):
    code: str
    """A stable word for programs."""

    severity: Severity
    since: Moment
    about: str
    """The node, task, zone or target that has the problem."""

    says: str
    means: str
    """The consequences for files and clients."""

    do: tuple[Remedy, ...]


class ProblemsJson(msgspec.Struct):
    """The problems, the worst first, and the state of the partitions."""

    problems: list[_Problem]
    partitions: Partitions


@attrs.define(eq=False)
class ProblemsApi:
    """The route `/v1/problems`."""

    problems: Callable[[], Problems]
    partitions: Callable[[], Partitions]
    refresh: Callable[[], Awaitable[None]] | None = None
    """Asks the other processes of this host for their problems."""

    app = ApiRoutes()

    @app.route("/v1/problems", methods=["GET"])
    @describe("Cluster", answers={200: ProblemsJson})
    async def list_problems(self, request: Request) -> Answer:
        """List the problems, what each means for files, and what to do about it."""
        if self.refresh is not None:
            await self.refresh()
        return json_answer(problems_json(self.problems(), self.partitions()))


def problems_json(problems: Problems, partitions: Partitions) -> ProblemsJson:
    """Return the answer of `/v1/problems`."""
    return ProblemsJson([_problem_json(problem, since) for problem, since in problems], partitions)


def _problem_json(problem: Problem, since: float) -> _Problem:
    return _Problem(
        code=problem.code,
        severity=problem.severity,
        since=timestamp(int(since * 1000)),
        about=problem.about,
        says=problem.says,
        means=problem.means,
        do=problem.do,
    )
