"""The HTTP API for operators: list, pause, resume and hurry background tasks."""

from typing import Any
from unittest.mock import patch

import attrs
import msgspec
import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.api.errors import PROBLEM_TYPE
from dynamo.api.model import DiskSpace
from dynamo.http.site import site
from dynamo.kernel.background.admission import AdmissionControl
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.traffic import TrafficReport
from dynamo.ops.background_api import BackgroundApi
from dynamo.ops.cluster.member_json import member_json
from dynamo.ops.problems.self_check import SelfCheck
from dynamo.ops.processes import HostProcesses
from tests.support.cluster import API_PORT
from tests.support.http import Client, Response
from tests.support.s3 import ADMIN, WITH_KEYS, S3Cluster
from tests.support.tasks import ScriptedTask, make_runner

PATH = "/v1/background"


class Desk:
    """A client of the API, and a runner with two tasks. The test ends the steps of `handoff`, and
    `scrub/2` is idle."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.admission = AdmissionControl(0.05)
        self.runner = make_runner(self.clock, self.admission)
        self.done = 0
        self.steps = 0
        self.waiting: Deferred[bool] = Deferred()
        self.runner.add(
            ScriptedTask("handoff", self._step, idle_s=1.0, progress=lambda: (self.done, 4))
        )
        self.runner.add(ScriptedTask("scrub/2", self._idle, idle_s=1.0))
        face = BackgroundApi(self.runner, HostProcesses("n1"))
        self.client = Client(
            site(face.app, reactor=self.clock, wall_clock=lambda: 0.0, body_limit=100)
        )

    async def _step(self) -> bool:
        self.steps += 1
        self.waiting = Deferred()
        return await self.waiting

    async def _idle(self) -> bool:
        return False

    def ask(self, method: str, path: str = "") -> Response:
        return self.client.ask(method, PATH + path, b"" if method == "POST" else None)

    def tasks(self) -> dict[str, dict[str, Any]]:
        return {task["name"]: task for task in self.ask("GET").json()["tasks"]}


def test_the_list_shows_each_task_and_the_admission_control() -> None:
    """Tasks are in the order in which they were added."""
    desk = Desk()
    desk.clock.advance(0)
    desk.done = 3
    desk.clock.advance(2)
    desk.waiting.callback(True)
    told = desk.ask("GET")
    assert told.status == 200
    polite = {"guaranteed": 0.0, "hurried": False}
    handoff = {"name": "handoff", "state": "running", "done": 3, "left": 4, "rate": 1.5, **polite}
    scrub = {"name": "scrub/2", "state": "idle", "done": 2, "left": None, "rate": 1.0, **polite}
    assert told.json() == {
        "tasks": [{**handoff, "seconds_left": 2.7}, {**scrub, "seconds_left": None}],
        "admission": {"share": 1.0, "foreground_p99": None, "target": 0.05},
    }
    for i in range(3):
        desk.admission.record_latency(2.0 + i, 3.0)
    desk.clock.advance(2.5)
    admission = desk.ask("GET").json()["admission"]
    assert (admission["share"], admission["target"]) == (0.25, 0.05)
    assert 3.0 <= admission["foreground_p99"] <= 3.6


def test_a_task_can_be_paused_and_resumed() -> None:
    """The answer describes the task. A repeated request changes nothing, and a step that has begun
    goes on to its end."""
    desk = Desk()
    desk.clock.advance(0)
    for _ in range(2):
        paused = desk.ask("POST", "/handoff/pause")
        assert (paused.status, paused.json()["state"]) == (200, "paused")
        assert paused.json() == desk.tasks()["handoff"]
    assert desk.tasks()["scrub/2"]["state"] == "idle"
    desk.waiting.callback(True)
    desk.clock.advance(60)
    assert desk.steps == 1
    for _ in range(2):
        resumed = desk.ask("POST", "/handoff/resume")
        assert (resumed.status, resumed.json()["state"]) == (200, "running")
        desk.clock.advance(0)
        assert desk.steps == 2


def test_a_task_is_expedited_until_it_is_resumed() -> None:
    """A hurried task may use all the time there is. A paused task goes on when it is hurried."""
    desk = Desk()
    desk.clock.advance(0)
    desk.ask("POST", "/handoff/pause")
    for _ in range(2):
        hurried = desk.ask("POST", "/handoff/hurry").json()
        assert (hurried["state"], hurried["guaranteed"], hurried["hurried"]) == ("running", 1, True)
        assert hurried == desk.tasks()["handoff"]
    assert desk.ask("POST", "/handoff/resume").json()["hurried"] is False


def test_a_task_name_in_a_path_is_percent_decoded() -> None:
    desk = Desk()
    assert desk.ask("POST", "/scrub%2F2/pause").json()["name"] == "scrub/2"
    assert desk.tasks()["scrub/2"]["state"] == "paused"


@pytest.mark.parametrize("verb", ["pause", "resume", "hurry"])
def test_an_unknown_task_is_not_found(verb: str) -> None:
    """The answer names the tasks that exist."""
    desk = Desk()
    refused = desk.ask("POST", f"/none/{verb}")
    assert refused.status == 404
    assert refused.headers["content-type"] == "application/problem+json"
    assert refused.json() == {
        "type": PROBLEM_TYPE + "no_such_task",
        "title": "Not Found",
        "status": 404,
        "detail": "There is no background task 'none'. The tasks are: handoff, scrub/2.",
        "code": "no_such_task",
    }
    assert "paused" not in {task["state"] for task in desk.tasks().values()}


@pytest.mark.parametrize(
    ("method", "path", "status", "code"),
    [
        ("GET", "/handoff/pause", 405, "method_not_allowed"),
        ("POST", "", 405, "method_not_allowed"),
        ("POST", "/handoff/stop", 404, "no_such_route"),
        ("POST", "/handoff", 404, "no_such_route"),
        ("POST", "/%FF/pause", 400, "bad_name"),
    ],
)
def test_other_requests_are_rejected(method: str, path: str, status: int, code: str) -> None:
    desk = Desk()
    refused = desk.ask(method, path)
    assert (refused.status, refused.json()["code"]) == (status, code)
    assert desk.tasks()["handoff"]["state"] == "idle"


def test_a_member_is_described_with_its_traffic_and_start() -> None:
    """Values that a member does not report are null."""
    ring = Ring((RingMember("n1"),), 8, 1)
    member = MemberStatus(
        name="n1",
        api="",
        cluster="",
        zone="z1",
        weight=1.0,
        liveness="alive",
        role="active",
        incarnation=1,
        objects=0,
        bytes=0,
        hints=0,
    )
    told = msgspec.structs.asdict(member_json(member, ring))
    new = ("version", "started", "disk", "requests_per_second", "p99", "failed_last_hour")
    assert {told[name] for name in new} == {None}
    assert (told["name"], told["partitions"]) == ("n1", 8)
    disk, traffic = DiskSpace(100, 40), TrafficReport(2.5, 0.1, 3)
    known = attrs.evolve(member, version="1.2", started=1.5, disk=disk, traffic=traffic)
    told = msgspec.structs.asdict(member_json(known, ring))
    assert [told[name] for name in new] == [
        "1.2",
        "1970-01-01T00:00:01.500Z",
        disk,
        2.5,
        0.1,
        3,
    ]


def test_a_ready_node_passes_its_check_without_evaluating_all_problem_rules() -> None:
    (node,) = S3Cluster(1).cluster.up
    with patch.object(SelfCheck, "problems", side_effect=AssertionError):
        assert node.self_check.host_readiness_problem() is None


@pytest.mark.long
def test_readiness_names_failing_buckets_only_to_the_administrator() -> None:
    s3 = S3Cluster(4, **WITH_KEYS)
    admin = {"Authorization": f"Bearer {ADMIN}"}
    key = s3.make_key("app")
    created = s3.ask("PUT", "/v1/buckets/docs", b'{"quorum": "strict"}', admin, port=API_PORT)
    assert created.status == 201
    for name in ("n3", "n4"):
        s3.cluster.nodes[name].kill()
    s3.cluster.pass_time(15)
    for headers in ({}, {"Authorization": f"Bearer {key['id']}.{key['secret']}"}, admin):
        answer = s3.ask("GET", "/readyz", headers=headers, port=API_PORT)
        assert (answer.status, b'"failing":["read"' in answer.body) == (200, True)
        assert (b"docs" in answer.body) == (headers is admin)
