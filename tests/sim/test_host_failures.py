"""Clients of a cluster in which processes and whole hosts die."""

import pytest

from sim.shell import Cluster, RequestFailed

KEYS = [f"k{number}" for number in range(20)]


@pytest.mark.long
def test_other_hosts_serve_all_requests_while_a_host_fails_and_recovers() -> None:
    cluster = Cluster(3, processes=2, cluster={"partitions": 16})
    steps = [
        (act, name) for name in ("n3/2", "n3/1", "n3") for act in (cluster.kill, cluster.start)
    ]
    for act, name in steps:
        act(name)
        body = f"{name} {act.__name__}".encode()
        for number, key in enumerate(KEYS):
            cluster.put(key, body, at=("n1", "n2/2")[number % 2])
            assert cluster.get(key, at=("n2", "n1/2")[number % 2]).siblings == [body]
            cluster.run(0.2)
    cluster.kill("n1")
    assert all(cluster.get(key, at="n3/2").siblings == [body] for key in KEYS)


def test_single_host_keeps_one_replica_and_never_reports_files_missing() -> None:
    cluster = Cluster(1, processes=2, cluster={"partitions": 16})
    for key in KEYS:
        cluster.put(key, "x")
    counts = [cluster.world.node(name).records.totals()[0] for name in ("n1", "n1/2")]
    assert sum(counts) == len(KEYS)
    cluster.kill("n1/2")
    cluster.run(5)
    outcomes = []
    for key in KEYS:
        try:
            outcomes.append(cluster.get(key).siblings == [b"x"])
        except RequestFailed as error:
            outcomes.append("answered 503" in str(error))
    assert all(outcomes)
