"""The sentences that a client of one node reads about the whole cluster."""

import pytest

from sim.shell import Cluster

pytestmark = pytest.mark.long


def texts(cluster: Cluster, at: str) -> list[str]:
    """Return what happened, the oldest first. Times that depend on chance are cut off."""
    told = cluster.ask("/v1/events?past=100", at=at)["events"]
    assert told == sorted(told, key=lambda event: event["at"], reverse=True)
    assert all(set(event) == {"at", "node", "kind", "text"} for event in told)
    return [event["text"].partition(" in ")[0].partition(" after ")[0] for event in told[::-1]]


def test_any_node_reports_cluster_wide_events() -> None:
    """Each node keeps hints for the dead one, and reports their delivery to the others."""
    cluster = Cluster(3, cluster={"partitions": 32, "secret": "s"})
    cluster.run(10)
    before = texts(cluster, "n1")
    assert before[-1] == "The bucket b was created."
    cluster.kill("n3")
    cluster.run(5)
    for number in range(6):
        cluster.put(f"k{number}", "x", at=f"n{1 + number % 2}")
    cluster.start("n3")
    cluster.run(10)
    news = texts(cluster, "n1")[len(before) :]
    assert news[:2] == ["n3 is down: it does not respond.", "n3 is back"]
    assert sorted(news[2:]) == [
        "n3 has received 3 hints from n1",
        "n3 has received 3 hints from n2",
    ]
    assert set(news[2:]) <= set(texts(cluster, "n3")), "a node hears again what it missed"


def test_a_task_that_is_paused_and_resumed_is_reported_everywhere() -> None:
    cluster = Cluster(3, cluster={"partitions": 32, "secret": "s"})
    cluster.ask("/v1/background/scrub/pause", at="n2", method="POST")
    cluster.run(12)
    cluster.ask("/v1/background/scrub/resume", at="n2", method="POST")
    cluster.run(12)
    began, over = texts(cluster, "n1")[-2:]
    assert began.startswith("The background task scrub is paused on n2.")
    assert over == "Resolved"
