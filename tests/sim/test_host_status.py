"""What operators see of hosts with several processes, through any of these processes."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from sim.shell import Cluster, RequestFailed
from tests.sim.test_events import texts

pytestmark = pytest.mark.long

HOSTS = ["n1", "n2", "n3"]


def start(size: int = 3) -> Cluster:
    cluster = Cluster(size, processes=2, cluster={"partitions": 16, "secret": "s"})
    cluster.run(10)
    return cluster


def problems(cluster: Cluster, at: str) -> list[tuple[str, str]]:
    return [(p["code"], p["says"]) for p in cluster.ask("/v1/problems", at=at)["problems"]]


def test_each_process_shows_hosts_and_commands_reach_all_processes() -> None:
    cluster = start()
    for number in range(8):
        cluster.put(f"k{number}", "12345", w=3)
    for at in ("n1", "n1/2"):
        told = cluster.ask("/v1/cluster", at=at)
        shown = [(m["name"], m["objects"], m["partitions"]) for m in told["members"]]
        assert (told["node"], shown) == ("n1", [(host, 8, 16) for host in HOSTS])
        assert [p["name"] for p in told["members"][1]["processes"]] == ["n2", "n2/2"]
        assert cluster.ask("/healthz", at=at)["node"] == cluster.ask("/", at=at)["node"] == "n1"
        assert cluster.ask("/v1/ring", at=at)["members"] == HOSTS
        assert cluster.ask("/status/", at=at) == dict.fromkeys(HOSTS, "Live")
        assert sorted(cluster.get("k1", at=at, r=3).replicas.split(", ")) == HOSTS
        where = cluster.ask("/v1/ring/b/k1", at=at)
        assert sorted(where["preference"]) == sorted(r["name"] for r in where["replicas"]) == HOSTS
        compared = cluster.ask("/v1/repair", at=at)["partitions"]
        assert sorted(partition["id"] for partition in compared) == list(range(16))
        assert cluster.ask("/v1/room", at=at)["used"] == 40

    paused = cluster.ask("/v1/background/scrub/pause", at="n1/2", method="POST")
    assert (paused["state"], list(paused["processes"])) == ("paused", ["n1", "n1/2"])
    cluster.run(12)
    cluster.kill("n1/2")
    cluster.start("n1/2")
    cluster.run(12)
    tasks = {task["name"]: task for task in cluster.ask("/v1/background", at="n1")["tasks"]}
    assert tasks["scrub"]["state"] == "paused", "a process that starts again keeps the pause"
    says = "The background task scrub is paused on n1."
    assert problems(cluster, "n1") == problems(cluster, "n1/2") == [("task_paused", says)]
    assert texts(cluster, "n1/2") == texts(cluster, "n1")
    assert sum(text.startswith(says) for text in texts(cluster, "n3")) == 1


def test_dead_process_is_a_minor_problem_and_dead_host_a_single_problem() -> None:
    cluster = start()
    before = len(texts(cluster, "n1"))
    with capturedLogs() as logged:
        cluster.kill("n2/1")
        cluster.run(15)
    away = {line.partition(" is down (")[0] for line in map(formatEvent, logged)}
    assert away & {"n2", "n2 (process 1)"} == {"n2 (process 1)"}
    says = "n2 is up, but 1 of its 2 processes is down (process 1)."
    assert problems(cluster, "n1/2") == problems(cluster, "n2/2") == [("process_away", says)]
    assert cluster.ask("/v1/cluster")["members"][1]["liveness"] == "alive"
    cluster.start("n2")
    cluster.run(12)
    assert [text.split(".")[0] for text in texts(cluster, "n1")[before:]] == [says[:-1], "Resolved"]

    before += 2
    cluster.kill("n2")
    cluster.run(15)
    assert sorted(code for code, _ in problems(cluster, "n3/2")) == ["copies_missing", "node_away"]
    for number in range(12):
        cluster.put(f"k{number}", "x", at="n1")
    cluster.start("n2")
    cluster.run(15)
    news = texts(cluster, "n1")[before:]
    assert news[:2] == ["n2 is down: it does not respond.", "n2 is back"]
    assert len(news) == len(set(news))
    assert set(news[2:]) <= {f"n2 has received hints from {n}." for n in ("n1", "n3")}

    cluster.kill("n2")
    cluster.kill("n3")
    cluster.run(15)
    assert problems(cluster, "n1/2")[0] == (
        "quorum_lost",
        "A read or write needs 2 nodes, and only 1 node is up. Down: n2 and n3.",
    )


def test_a_host_is_ready_only_when_all_its_processes_have_started() -> None:
    """Otherwise a restart of one node after the other would take two copies of a file away."""
    cluster = start()
    cluster.kill("n2/2")
    cluster.run(5)
    assert cluster.ask("/readyz", at="n2")["status"] == "ready"
    cluster.kill("n2/1")
    cluster.start("n2/1")
    cluster.run(5)
    with pytest.raises(RequestFailed, match=r"still waiting for n2 \(process 2\)"):
        cluster.ask("/readyz", at="n2")
    cluster.start("n2/2")
    cluster.run(5)
    assert cluster.ask("/readyz", at="n2")["status"] == "ready"


def test_a_host_leaves_through_any_of_its_processes_as_one_node() -> None:
    cluster = start(4)
    before = len(texts(cluster, "n1"))
    moves = cluster.ask("/v1/ring/plan?leave=n4")["moves"]
    assert {move["to"] for move in moves} <= set(HOSTS)
    assert cluster.ask("/v1/cluster/leave", at="n4/2", method="POST")["node"] == "n4"
    change = cluster.ask("/v1/cluster", at="n4/2")["change"]
    assert (change["leaving"], change["regrouping"]) == (["n4"], [])
    cluster.run(30)
    assert texts(cluster, "n1")[before:] == [
        "n4 is leaving the cluster.",
        "n4 has left the cluster.",
    ]
