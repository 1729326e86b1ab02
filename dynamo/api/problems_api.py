"""The problems of a node, as JSON.

GET /v1/problems    each problem, what it means for files, and what to do about it
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import attrs

from dynamo.api.object_response import timestamp
from dynamo.api.server.errors import Answer, json_answer
from dynamo.api.server.request import Request
from dynamo.api.server.site import ApiRoutes
from dynamo.core.problems.snapshot import Partitions, Problem

Problems = list[tuple[Problem, float]]
"""The problems, the worst first. Each has the time it began, in seconds since the epoch."""


@attrs.define(eq=False)
class ProblemsApi:
    """The route `/v1/problems`."""

    problems: Callable[[], Problems]
    partitions: Callable[[], Partitions]
    refresh: Callable[[], Awaitable[None]] | None = None
    """Asks the other processes of this host for their problems."""

    app = ApiRoutes()

    @app.route("/v1/problems", methods=["GET"])
    async def listed(self, request: Request) -> Answer:
        if self.refresh is not None:
            await self.refresh()
        return json_answer(problems_json(self.problems(), self.partitions()))


def problems_json(problems: Problems, partitions: Partitions) -> dict[str, Any]:
    """Return the answer of `/v1/problems`."""
    listed = [_problem_json(problem, since) for problem, since in problems]
    return {"problems": listed, "partitions": attrs.asdict(partitions)}


def _problem_json(problem: Problem, since: float) -> dict[str, Any]:
    return {
        "code": problem.code,
        "severity": problem.severity,
        "since": timestamp(int(since * 1000)),
        "about": problem.about,
        "says": problem.says,
        "means": problem.means,
        "do": problem.do,
    }
