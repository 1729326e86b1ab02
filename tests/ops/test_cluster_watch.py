"""Messages to clients about the cluster: only the members, problems and rings that have changed."""

import json
from types import SimpleNamespace
from typing import Any

from dynamo.api.redundancy import FailureTolerance, Partitions
from dynamo.ops.events.cluster_watch import ROUND_S, ClusterStatePublisher
from dynamo.ops.events.event_log import EventLog
from dynamo.ops.problems.rules.snapshot import Problem
from tests.support.cluster import GossipCluster
from tests.support.cluster_node import TestNode


class Watcher:
    """A client that looks through the eyes of one node."""

    def __init__(self, node: TestNode) -> None:
        self.log = EventLog()
        self.problems: list[tuple[Problem, float]] = []
        self.watch = ClusterStatePublisher(
            self.log,
            node.view,
            SimpleNamespace(
                latest=lambda: self.problems,
                partitions=lambda: Partitions(8),
                list_subjects=lambda problem: (),
                tolerance=lambda: FailureTolerance(2, 1),
            ),
            SimpleNamespace(poll=lambda problems: {}),
            lambda infos: None,
            node.cluster.clock,
        )
        self.seen = 0

    def look(self) -> list[tuple[str, Any]] | None:
        """Return what has changed since the last look, None if the client has to begin anew."""
        self.watch.poll()
        events = self.log.events_after(self.seen)
        self.seen = self.log.last_number
        return None if events is None else [(e.kind, json.loads(e.data)) for e in events]

    def members(self) -> dict[str, Any]:
        """Return the members that have changed since the last look, by name."""
        return {told["name"]: told for kind, told in self.look() or () if kind == "members"}


def test_a_client_hears_once_of_each_change() -> None:
    cluster = GossipCluster()
    n1, _, n3 = cluster.form("n1", "n2", "n3")
    cluster.pass_time(5)
    client = Watcher(n1)
    first = client.look() or []
    assert [kind for kind, _ in first] == [
        "ring",
        *["members"] * 3,
        "traffic",
        "problems",
        "health",
    ]
    assert first[0][1] == {"version": n1.view.ring.version, "stage": "steady"}
    assert first[-2][1] == {
        "problems": [],
        "partitions": {"whole": 8, "short": 0, "unreadable": 0, "unknown": 0},
        "tolerance": {"durability": 2, "availability": 1},
    }
    cluster.pass_time(30)
    assert client.look() == []
    n3.kill()
    cluster.until(lambda: n1.liveness()["n3"] == "dead", "n3 is dead")
    changed = client.members()
    assert [*changed] == ["n3"]
    assert (changed["n3"]["liveness"], changed["n3"]["partitions"]) == ("dead", 8)
    assert changed["n3"]["last_heard"] > 0
    client.problems = [(Problem("disk_full", "bad", "n1", "Full.", "No writes."), 1.0)]
    assert [kind for kind, _ in client.look() or ()] == ["problems"]


def test_members_are_polled_in_turn_for_statistics() -> None:
    cluster = GossipCluster()
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    client = Watcher(n1)
    client.look()
    n2.records.hints.counts["x"], n3.records.hints.counts["x"] = 2, 3
    found: dict[str, int] = {}
    for _ in range(8):
        cluster.pass_time(ROUND_S / 4)
        found.update({name: told["hints"] for name, told in client.members().items()})
    assert found == {"n2": 2, "n3": 3}


def test_a_member_without_a_part_in_the_ring_disappears_when_it_dies() -> None:
    """A stream has no event for that, so its clients read everything anew."""
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2")
    client = Watcher(n1)
    client.look()
    n1.view.layouts.stop()
    newcomer = cluster.start("n3", "n1")
    cluster.until(lambda: "n3" in n1.liveness(), "n1 has met n3")
    assert "n3" in client.members()
    newcomer.kill()
    cluster.until(lambda: "n3" not in n1.liveness(), "n3 is dead")
    assert client.look() is None
    assert {json.loads(e.data)["name"] for e in client.log.states() if e.kind == "members"} == {
        "n1",
        "n2",
    }


def test_a_new_ring_changes_the_shares_of_its_members() -> None:
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    client = Watcher(n1)
    client.look()
    cluster.start("n4", "n1")
    cluster.until(cluster.whole, "n4 has joined")
    cluster.until(lambda: n1.view.layout.stage == "steady", "the ring is steady")
    told = client.look() or []
    assert ("ring", {"version": n1.view.ring.version, "stage": "steady"}) in told
    shares = {member["name"]: member["partitions"] for kind, member in told if kind == "members"}
    assert sum(shares.values()) == 24
    assert shares["n4"] > 0
