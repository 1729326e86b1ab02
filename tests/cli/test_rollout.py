"""Tests of the jobs that upgrade a cluster in Kubernetes, with a stand-in for its API."""

import io
import json
import random
from collections.abc import Callable, Container, Sequence
from http.client import HTTPResponse
from types import SimpleNamespace
from typing import Any

import attrs
import pytest

from dynamo.api.cluster import ClusterJson
from dynamo.cli.rollout.kubernetes import StatefulSet
from dynamo.cli.rollout.rules import HealthReport, NodeStatus
from dynamo.cli.rollout.steps import STUCK_AFTER_S, Rollout
from dynamo.client.failure import Failure
from dynamo.client.node_client import Timing
from tests.support.replies import build

pytestmark = pytest.mark.long

NEVER = float("inf")
BARRED = "0/1 nodes are available: 1 node(s) didn't satisfy existing pods anti-affinity rules."
TOO_LARGE = "0/3 nodes are available: 3 Insufficient memory. preemption: not helpful."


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
    is_evicted: bool = False
    scheduling_error: str = ""
    claimed_at: str = "11:59:59"
    """When its claim was created. Pods are created at noon."""
    volume: str = "v1"
    status: NodeStatus | None = None
    """What it answers while its pod is unready."""


def make_pending(error: str = BARRED, **fields: Any) -> Node:
    return Node("old", 0, NEVER, NEVER, NEVER, NEVER, scheduling_error=error, **fields)


def make_unready(name: str, problem: str, live: str, ring: str = "012", **member: Any) -> Node:
    """Return a node that reaches the nodes in `live`. Each digit stands for a node."""
    members = [
        {
            "name": f"store-{digit}",
            "liveness": "alive" if digit in live else "dead",
            "partitions": 100 * (digit in ring),
            **(member if f"store-{digit}" == name else {}),
        }
        for digit in sorted({*live, *ring})
    ]
    joined_at = NEVER if len(live) == 1 else 0
    status = NodeStatus(problem, build(ClusterJson, node=name, members=members))
    return Node("old", 0, 0, joined_at, NEVER, joined_at, status=status)


class Kubernetes:
    """Pods on virtual time. It is also the connection to the API, and to the nodes."""

    def __init__(self, count: int = 3, seed: int = 0) -> None:
        self.now, self.dice = 0.0, random.Random(seed)
        self.nodes = {f"store-{number}": Node() for number in range(count)}
        self.removed: list[str] = []
        self.evicted: list[str] = []
        """The pods whose removal has respected the disruption budget."""
        self.patches: list[Any] = []
        self.statuses: list[int] = []
        """Errors that the next requests get."""
        self.new_pods_start = True
        self.on_sleep: Callable[[], None] = lambda: None
        connect: Any = lambda: self  # noqa: E731
        nodes: Any = self
        timing = Timing(lambda: self.now, self._sleep, lambda: self.now)
        self.rollout = Rollout(StatefulSet("store", "ns", connect, str), nodes, timing)

    def stop(self, name: str, seconds: float) -> None:
        """Let a node be down for so many seconds, and then go through a start."""
        node, at = self.nodes[name], self.now + seconds
        for field in ("runs_at", "joined_at", "ready_at", "caught_up_at"):
            setattr(node, field, at := at + self.dice.uniform(0, 20))

    def _sleep(self, seconds: float) -> None:
        self.now += seconds
        self.on_sleep()

    def check_health(
        self, pods: Sequence[str], drained_processes: set[str], may_be_unready: Container[str] = ()
    ) -> HealthReport:
        if not pods:
            return HealthReport(None, "No pod is ready.")
        nodes = {name: node for name, node in self.nodes.items() if node.is_member}
        members = [
            {
                "name": name,
                "liveness": "alive" if node.joined_at <= self.now else "dead",
                "partitions": 100,
            }
            for name, node in nodes.items()
        ]
        evicted = [name for name, node in self.nodes.items() if node.is_evicted]
        reasons = [f"{name} is down." for name, n in nodes.items() if n.caught_up_at > self.now]
        reasons += [
            f"{name} is not ready."
            for name, node in nodes.items()
            if node.status and node.status.problem and name not in may_be_unready
        ]
        absent = [{"name": name, "liveness": "dead"} for name in evicted if name not in nodes]
        cluster = build(ClusterJson, members=members, evicted=evicted, evicted_members=absent)
        return HealthReport(cluster, "".join(reasons[:1]))

    def fetch_status(self, pod: str) -> NodeStatus | None:
        return self.nodes[pod].status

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
        if "/persistentvolumeclaims/" in path:
            node = self.nodes[path.rpartition("/data-")[2]]
            metadata = {"creationTimestamp": f"2026-01-01T{node.claimed_at}Z"}
            return {"metadata": metadata, "spec": {"volumeName": node.volume}}
        name = path.removeprefix("/api/v1/namespaces/ns/pods/").removesuffix("/eviction")
        node = self.nodes[name]
        if method != "GET":
            self.evicted += [name] * path.endswith("/eviction")
            self._replace(name)
        if node.exists_at > self.now:
            return {}
        state: dict[str, Any] = {"running" if node.runs_at <= self.now else "waiting": {}}
        conditions = [{"type": "Ready", "status": str(node.ready_at <= self.now)}]
        if message := node.scheduling_error:
            conditions.append(
                {"type": "PodScheduled", "reason": "Unschedulable", "message": message}
            )
        return {
            "metadata": {
                "uid": name,
                "labels": {"controller-revision-hash": node.revision},
                "creationTimestamp": "2026-01-01T12:00:00Z",
            },
            "spec": {
                "nodeName": "" if node.scheduling_error else "m1",
                "volumes": [
                    {"secret": {}},
                    {"persistentVolumeClaim": {"claimName": f"data-{name}"}},
                ],
            },
            "status": {
                "containerStatuses": [{"name": "node", "state": state}],
                "conditions": conditions,
            },
        }

    def _replace(self, name: str) -> None:
        node = self.nodes[name]
        if node.joined_at <= self.now:
            members = (other for other in self.nodes.values() if other.is_member)
            assert all(member.caught_up_at <= self.now for member in members), "a second node"
        if node.revision == "old":
            self.removed.append(name)
        node.revision = "new"
        # The scheduler looks at a pod only when it is created.
        has_old_pods = any(other.revision == "old" for other in self.nodes.values())
        if not node.scheduling_error or (node.scheduling_error == BARRED and not has_old_pods):
            self.nodes[name] = Node("new", self.now + 3)
            self.stop(name, 3 if self.new_pods_start else NEVER)

    def assert_stuck(self, reason: str, removed: Sequence[str] = ()) -> None:
        with pytest.raises(Failure, match=reason):
            self.rollout.replace_pods()
        assert self.removed == list(removed)


@pytest.mark.parametrize("seed", range(30))
def test_no_node_is_stopped_while_another_is_down(seed: int) -> None:
    """Nodes fail before and during the upgrade, probes time out, and so does the API."""
    cluster = Kubernetes(3 + seed % 3, seed)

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


def test_a_new_pod_that_never_starts_ends_the_upgrade(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = Kubernetes()
    cluster.new_pods_start = False
    with pytest.raises(Failure, match=r"store-2 is down\. .* will stop no more nodes"):
        cluster.rollout.replace_pods()
    assert capsys.readouterr().out == "Replacing store-2.\nWaiting. store-2 is down.\n"


@pytest.mark.parametrize("runs_at", [0, NEVER], ids=["never joins", "never runs"])
def test_a_broken_pod_is_replaced_first(runs_at: float) -> None:
    cluster = Kubernetes()
    cluster.nodes["store-0"] = Node("old", 0, runs_at, NEVER, NEVER, NEVER)
    cluster.rollout.replace_pods()
    assert cluster.removed == ["store-0", "store-2", "store-1"]


def test_running_pods_stay_if_none_is_ready() -> None:
    """Under heavy load all probes may time out, while the nodes still serve."""
    cluster = Kubernetes()
    cluster.nodes = {name: Node(ready_at=NEVER) for name in cluster.nodes}
    with pytest.raises(Failure, match="No pod is ready"):
        cluster.rollout.replace_pods()
    assert cluster.removed == []


def test_a_job_without_its_permissions_ends_immediately() -> None:
    cluster = Kubernetes()
    cluster.statuses = [401]
    with pytest.raises(Failure, match="with a longer --timeout"):
        cluster.rollout.replace_pods()
    assert cluster.now == 0


def test_scale_down_is_rejected_until_nodes_are_decommissioned() -> None:
    cluster = Kubernetes(5)
    command = "kubectl -n ns exec -it store-0 -- dynamo ring leave store-4"
    with pytest.raises(Failure, match=f"stop store-3 and store-4 .* `{command}`"):
        cluster.rollout.prepare(3)
    assert cluster.patches == []
    cluster.nodes["store-3"].is_member = cluster.nodes["store-4"].is_member = False
    cluster.rollout.prepare(3)
    assert cluster.patches == [{"spec": {"updateStrategy": {"rollingUpdate": None}}}]


def start_on_one_machine() -> Kubernetes:
    cluster = Kubernetes()
    cluster.nodes = {
        "store-0": make_unready("store-0", "not_joined", live="0", ring=""),
        "store-1": make_pending(),
        "store-2": make_pending(),
    }
    return cluster


def test_pods_with_a_wrong_secret_are_replaced() -> None:
    cluster = Kubernetes()
    for name in cluster.nodes:
        cluster.nodes[name] = make_unready(name, "cluster_secret_wrong", live=name[-1])
        cluster.nodes[name].status = NodeStatus("cluster_secret_wrong")
    cluster.rollout.replace_pods()
    assert sorted(cluster.removed) == list(cluster.nodes)


def test_a_pod_without_a_ring_is_replaced_at_once() -> None:
    cluster = start_on_one_machine()
    cluster.on_sleep = lambda: None if len(cluster.removed) == 3 else pytest.fail("it has waited")
    cluster.rollout.replace_pods()
    assert cluster.removed == ["store-2", "store-1", "store-0"]


def start_on_two_machines(**pending: Any) -> Kubernetes:
    cluster = Kubernetes()
    for name in ("store-0", "store-1"):
        status = make_unready(name, "not_joined", live="01", ring="").status
        cluster.nodes[name] = Node("old", 0, 0, NEVER, NEVER, NEVER, status=status)
    cluster.nodes["store-2"] = make_pending(**pending)
    return cluster


def test_pods_that_wait_for_a_pending_seed_make_room_for_it() -> None:
    cluster = start_on_two_machines()
    cluster.rollout.replace_pods()
    assert cluster.removed == ["store-2", "store-1", "store-0"]
    assert all(node.ready_at <= cluster.now for node in cluster.nodes.values())


@pytest.mark.parametrize(
    "claim", [{}, {"claimed_at": "11:00:00", "volume": ""}], ids=["first pod", "no volume"]
)
def test_nodes_without_a_ring_can_be_scaled_down(claim: dict[str, str]) -> None:
    cluster = start_on_two_machines(**claim)
    cluster.rollout.prepare(1)
    assert cluster.patches


@pytest.mark.parametrize("name", ["store-1", "store-2"], ids=["that stays", "that goes"])
def test_empty_nodes_are_not_scaled_down_beside_a_used_volume(name: str) -> None:
    cluster = start_on_one_machine()
    cluster.nodes[name] = make_pending(claimed_at="11:59:00")
    with pytest.raises(Failure, match=f"the pending pod {name} may have the data"):
        cluster.rollout.prepare(2)
    assert cluster.patches == []


@pytest.mark.parametrize(
    ("name", "node"),
    [
        pytest.param("store-2", make_pending(error=""), id="a crashing pod may have a ring"),
        pytest.param("store-2", Node(ready_at=NEVER), id="so may a silent one"),
        pytest.param("store-0", make_pending(), id="no pod answers"),
        pytest.param(
            "store-0", make_unready("store-0", "quorum_lost", "0", "03"), id="a ring may be stale"
        ),
    ],
)
def test_scaling_down_needs_proof_that_no_member_stops(name: str, node: Node) -> None:
    cluster = start_on_one_machine()
    cluster.nodes[name] = node
    with pytest.raises(Failure, match="needs a reachable node"):
        cluster.rollout.prepare(2)
    assert cluster.patches == []


@pytest.mark.parametrize("left_at", [20, NEVER])
def test_scaling_down_waits_for_a_node_that_has_just_given_up_its_partitions(left_at) -> None:
    cluster = Kubernetes()

    def check_health(*_: object) -> HealthReport:
        liveness = "left" if cluster.now >= left_at else "alive"
        members = [{"name": "store-2", "liveness": liveness, "partitions": 0}]
        return HealthReport(build(ClusterJson, members=members), "")

    cluster.check_health = check_health
    if left_at == NEVER:
        with pytest.raises(Failure, match="still lists store-2"):
            cluster.rollout.prepare(2)
    else:
        cluster.rollout.prepare(2)
        assert cluster.now >= left_at


def test_unready_members_are_not_scaled_down() -> None:
    cluster = Kubernetes()
    cluster.nodes = {name: make_unready(name, "disk_full", "012") for name in cluster.nodes}
    with pytest.raises(Failure, match="would stop store-2 permanently"):
        cluster.rollout.prepare(2)


@pytest.mark.parametrize("has_credentials", [True, False])
def test_members_that_cannot_reach_each_other_are_replaced(has_credentials: bool) -> None:
    cluster = Kubernetes()
    for name in cluster.nodes:
        cluster.nodes[name] = make_unready(name, "quorum_lost", live=name[-1])
        if not has_credentials:
            cluster.nodes[name].status = NodeStatus("not_joined")
    cluster.rollout.replace_pods()
    assert sorted(cluster.removed) == list(cluster.nodes)


def test_a_member_that_soon_finds_its_peers_is_not_replaced_out_of_turn() -> None:
    cluster = Kubernetes()
    cluster.nodes = {name: make_unready(name, "quorum_lost", name[-1]) for name in cluster.nodes}

    def recover() -> None:
        if not cluster.removed and cluster.now > STUCK_AFTER_S / 2:
            cluster.nodes = {name: Node() for name in cluster.nodes}

    cluster.on_sleep = recover
    cluster.rollout.replace_pods()
    assert cluster.evicted == ["store-2", "store-1", "store-0"]


@pytest.mark.parametrize("names", [["store-2", "store-1", "store-0"], ["store-0"]])
def test_members_with_the_same_problem_are_replaced_one_at_a_time(names: list[str]) -> None:
    cluster = Kubernetes()
    cluster.nodes.update({name: make_unready(name, "bootstrap", "012") for name in names})
    cluster.rollout.replace_pods()
    assert cluster.removed[: len(names)] == names
    assert len(cluster.removed) == 3


def test_full_members_are_replaced_although_they_pass_their_probes() -> None:
    cluster = Kubernetes()
    for name in cluster.nodes:
        cluster.nodes[name] = attrs.evolve(make_unready(name, "disk_full", "012"), ready_at=0)
    cluster.rollout.replace_pods()
    assert len(cluster.removed) == 3


def test_members_with_different_problems_stay() -> None:
    cluster = Kubernetes()
    cluster.nodes["store-0"] = make_unready("store-0", "disk_full", "012")
    cluster.nodes["store-1"] = make_unready("store-1", "bootstrap", "012")
    cluster.assert_stuck("store-0 is not ready")


def test_members_that_serve_each_other_stay_while_another_is_down() -> None:
    cluster = Kubernetes(5)
    for name in cluster.nodes:
        is_up = name < "store-2"
        cluster.nodes[name] = (
            make_unready(name, "quorum_lost", "01", "01234") if is_up else make_pending()
        )
    advice = "store-0 reports quorum_lost.* `kubectl -n ns delete pod store-1`"
    cluster.assert_stuck(advice, ["store-4", "store-3", "store-2"])


def test_the_last_member_stays_if_the_others_crash() -> None:
    cluster = Kubernetes()
    cluster.nodes = {name: make_pending(error="") for name in cluster.nodes}
    cluster.nodes["store-0"] = make_unready("store-0", "quorum_lost", "0")
    cluster.new_pods_start = False
    cluster.assert_stuck("No pod is ready", ["store-2", "store-1"])


@pytest.mark.parametrize(
    "parts",
    [
        pytest.param(None, id="silent"),
        pytest.param({"processes": [{"liveness": "alive"}, {"liveness": "dead"}]}, id="a process"),
        pytest.param({"disks": [{"state": "away"}]}, id="a disk"),
    ],
)
def test_a_node_that_may_be_rebuilding_its_store_stays(parts: dict[str, Any] | None) -> None:
    cluster = start_on_one_machine()
    cluster.nodes["store-0"] = make_unready("store-0", "not_joined", "0", **(parts or {}))
    if parts is None:
        cluster.nodes["store-0"].status = None
    cluster.assert_stuck("not rebuilding its store", ["store-2", "store-1"])


def test_members_make_room_for_a_new_pod_that_they_bar() -> None:
    cluster = Kubernetes()
    cluster.nodes["store-2"] = make_pending(is_member=False)
    cluster.rollout.replace_pods()
    assert (cluster.removed, cluster.evicted) == (["store-2", "store-1", "store-0"], [])
    assert cluster.nodes["store-2"].ready_at <= cluster.now


@pytest.mark.parametrize(
    ("error", "is_member"), [(BARRED, True), (TOO_LARGE, False)], ids=["a member", "too large"]
)
def test_other_pending_pods_hold_up_the_upgrade(error: str, is_member: bool) -> None:
    cluster = Kubernetes()
    cluster.nodes["store-2"] = make_pending(error, is_member=is_member)
    cluster.assert_stuck(r"no machine for store-2 \(0/. nodes [^.]*\)\.", ["store-2"])


def test_an_upgrade_does_not_wait_for_an_evicted_node(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = Kubernetes(4)
    cluster.nodes["store-1"] = make_pending(TOO_LARGE, is_member=False, is_evicted=True)
    cluster.rollout.replace_pods()
    assert cluster.removed == ["store-1", "store-3", "store-2", "store-0"]
    assert capsys.readouterr().out.endswith("down: store-1. The other nodes are healthy.\n")
