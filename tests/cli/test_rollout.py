"""Tests of the jobs that upgrade a cluster in Kubernetes, with a stand-in for its API."""

from __future__ import annotations

import io
import json
import random
from collections.abc import Callable
from http.client import HTTPResponse
from types import SimpleNamespace
from typing import Any

import attrs
import pytest

from dynamo.cli.rollout import steps
from dynamo.cli.rollout.kubernetes import StatefulSet
from dynamo.cli.rollout.steps import Rollout
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeAnswer, Timing

pytestmark = pytest.mark.long

NEVER = float("inf")


@attrs.define
class Node:
    """A pod. Each time says when it has got so far."""

    revision: str = "old"
    exists_at: float = 0
    runs_at: float = 0
    joined_at: float = 0
    ready_at: float = 0
    caught_up_at: float = 0
    is_member: bool = True


class Kubernetes:
    """Pods on virtual time. It is also the connection to the API."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, count: int = 3, seed: int = 0) -> None:
        self.now, self.dice = 0.0, random.Random(seed)
        self.nodes = {f"store-{number}": Node() for number in range(count)}
        self.removed: list[str] = []
        self.patches: list[Any] = []
        self.statuses: list[int] = []
        """Errors that the next requests get."""
        self.new_pods_start = True
        self.on_sleep: Callable[[], None] = lambda: None
        monkeypatch.setattr(steps, "check_cluster", self._look)
        connect: Any = lambda: self  # noqa: E731
        session_of: Any = str
        timing = Timing(lambda: self.now, self._sleep, lambda: self.now)
        self.rollout = Rollout(StatefulSet("store", "ns", connect, str), session_of, timing)

    def stop(self, name: str, seconds: float) -> None:
        """Let a node be down for so many seconds, and then go through a start."""
        node, at = self.nodes[name], self.now + seconds
        for field in ("runs_at", "joined_at", "ready_at", "caught_up_at"):
            setattr(node, field, at := at + self.dice.uniform(0, 20))

    def _sleep(self, seconds: float) -> None:
        self.now += seconds
        self.on_sleep()

    def _look(self, pod: str, delivered: set[str]) -> tuple[NodeAnswer, str]:
        members = [
            {"name": name, "liveness": "alive" if node.joined_at <= self.now else "dead"}
            for name, node in self.nodes.items()
            if node.is_member
        ]
        late = [name for name, node in self.nodes.items() if node.caught_up_at > self.now]
        headers: Any = {}
        answer = NodeAnswer(200, headers, json.dumps({"members": members}).encode())
        return answer, f"{late[0]} is down." if late else ""

    def request(self, method: str, path: str, body: str | None, headers: object) -> None:
        status = self.statuses.pop(0) if self.statuses else 200
        told = self._serve(method, path, body) if status == 200 else {"message": "not now"}
        self._sent = f"HTTP/1.0 {status if told else 404} \r\n\r\n{json.dumps(told)}".encode()

    def getresponse(self) -> HTTPResponse:
        socket: Any = SimpleNamespace(makefile=lambda mode: io.BytesIO(self._sent))
        response = HTTPResponse(socket)
        response.begin()
        return response

    def close(self) -> None:
        """Do nothing."""

    def _serve(self, method: str, path: str, body: str | None) -> dict[str, Any]:
        if path == "/apis/apps/v1/namespaces/ns/statefulsets/store":
            self.patches += [json.loads(body)] if body else []
            status = {"observedGeneration": 2, "updateRevision": "new"}
            spec = {"replicas": len(self.nodes)}
            return {"metadata": {"generation": 2}, "spec": spec, "status": status}
        name = path.removeprefix("/api/v1/namespaces/ns/pods/").removesuffix("/eviction")
        node = self.nodes[name]
        if method != "GET":
            self._replace(name)
        if node.exists_at > self.now:
            return {}
        state: dict[str, Any] = {"running" if node.runs_at <= self.now else "waiting": {}}
        return {
            "metadata": {"uid": name, "labels": {"controller-revision-hash": node.revision}},
            "status": {
                "containerStatuses": [{"name": "node", "state": state}],
                "conditions": [{"type": "Ready", "status": str(node.ready_at <= self.now)}],
            },
        }

    def _replace(self, name: str) -> None:
        if self.nodes[name].joined_at <= self.now:
            assert all(n.caught_up_at <= self.now for n in self.nodes.values()), "a second node"
        self.removed.append(name)
        self.nodes[name] = Node("new", self.now + 3)
        self.stop(name, 3 if self.new_pods_start else NEVER)


@pytest.mark.parametrize("seed", range(30))
def test_no_node_is_stopped_while_another_is_down(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nodes fail before and during the upgrade, probes time out, and so does the API."""
    cluster = Kubernetes(monkeypatch, 3 + seed % 3, seed)

    def disturb() -> None:
        dice = cluster.dice
        name, luck = dice.choice(list(cluster.nodes)), dice.random()
        if luck < 0.015:
            cluster.stop(name, dice.uniform(0, 60))
        elif luck < 0.1:
            cluster.nodes[name].ready_at = max(cluster.nodes[name].ready_at, cluster.now + 5)
        elif luck < 0.2:
            cluster.statuses.append(dice.choice((429, 500)))

    cluster.on_sleep = disturb
    if seed % 2:
        cluster.stop("store-0", 100)
    cluster.rollout.replace_pods()
    assert sorted(cluster.removed) == list(cluster.nodes)
    assert all(node.caught_up_at <= cluster.now for node in cluster.nodes.values())


def test_a_new_pod_that_never_starts_ends_the_upgrade(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = Kubernetes(monkeypatch)
    cluster.new_pods_start = False
    with pytest.raises(Failure, match=r"store-2 is down\. .* will stop no more nodes"):
        cluster.rollout.replace_pods()
    assert capsys.readouterr().out == "Replacing store-2.\nWaiting. store-2 is down.\n"


@pytest.mark.parametrize("runs_at", [0, NEVER], ids=["never joins", "never runs"])
def test_a_broken_pod_is_replaced_first(runs_at: float, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Kubernetes(monkeypatch)
    cluster.nodes["store-0"] = Node("old", 0, runs_at, NEVER, NEVER, NEVER)
    cluster.rollout.replace_pods()
    assert cluster.removed == ["store-0", "store-2", "store-1"]


def test_running_pods_stay_if_none_is_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    """Under heavy load all probes may time out, while the nodes still serve."""
    cluster = Kubernetes(monkeypatch)
    cluster.nodes = {name: Node(ready_at=NEVER) for name in cluster.nodes}
    with pytest.raises(Failure, match="No pod is ready"):
        cluster.rollout.replace_pods()
    assert cluster.removed == []


def test_a_job_without_its_permissions_ends_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Kubernetes(monkeypatch)
    cluster.statuses = [401]
    with pytest.raises(Failure, match="with a longer --timeout"):
        cluster.rollout.replace_pods()
    assert cluster.now == 0


def test_scale_down_is_rejected_until_nodes_are_decommissioned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Kubernetes(monkeypatch, 5)
    with pytest.raises(Failure, match=r"stop store-3 and store-4 .* `dynamo ring leave store-4`"):
        cluster.rollout.prepare(3)
    assert cluster.patches == []
    cluster.nodes["store-3"].is_member = cluster.nodes["store-4"].is_member = False
    cluster.rollout.prepare(3)
    assert cluster.patches == [{"spec": {"updateStrategy": {"rollingUpdate": None}}}]
