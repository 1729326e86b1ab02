"""The HTTP API for the problems of a node."""

from types import SimpleNamespace

from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from dynamo.api.problems import Remedy
from dynamo.api.redundancy import FailureTolerance, Partitions
from dynamo.http.site import site
from dynamo.ops.problems.api import ProblemsApi
from dynamo.ops.problems.rules.snapshot import Problem
from tests.support.http import Client

AWAY = Problem(
    "node_away", "warn", "<n3>", "<n3> is away.", "Nothing.", (Remedy("Start it.", "start '<n3>'"),)
)


def client(*problems: Problem) -> Client:
    told = [(problem, 1.5) for problem in problems]
    known = SimpleNamespace(
        refresh=lambda is_local: succeed(None),
        latest=lambda: told,
        partitions=lambda: Partitions(60, 4),
        list_subjects=lambda problem: (),
        tolerance=lambda: FailureTolerance(1, 0),
    )
    face = ProblemsApi(known)
    return Client(site(face.app, reactor=Clock(), wall_clock=lambda: 0.0, body_limit=100))


def test_problems_are_listed_as_json() -> None:
    assert client(AWAY).ask("GET", "/v1/problems").json() == {
        "problems": [
            {
                "code": "node_away",
                "severity": "warn",
                "since": "1970-01-01T00:00:01.500Z",
                "about": "<n3>",
                "says": "<n3> is away.",
                "means": "Nothing.",
                "do": [{"text": "Start it.", "command": "start '<n3>'"}],
            }
        ],
        "partitions": {"whole": 60, "short": 4, "unreadable": 0, "unknown": 0},
        "tolerance": {"durability": 1, "availability": 0},
    }
