"""A node leaves while others still copy files from it, for another reason than the leave.

No disk is lost that N and W do not allow, so no file may be lost.
"""

from typing import Any

import pytest

from dynamo.errors import NotReady
from dynamo.kernel.model.bucket import BucketProperties
from tests.support.cluster import GossipCluster
from tests.support.tasks import slow_down_pulls

KEYS = [f"k{number}" for number in range(40)]


class Leaving:
    """A cluster of five with files in a bucket, which all lie in one partition."""

    def __init__(self, copies: int) -> None:
        self.cluster = GossipCluster(serves=True, partitions=1)
        self.settings: dict[str, Any] = {"replication": {"n": copies}}
        self.cluster.form("n1", "n2", "n3", "n4", "n5", **self.settings)
        self.change_copies(copies, "n1")
        self.ranking = self.cluster.nodes["n1"].view.ring.ranking(0)
        for key in KEYS:
            self.cluster.put(self.ranking[4], key)
        self.cluster.pass_time(5)

    def change_copies(self, copies: int, at: str) -> None:
        properties = BucketProperties(n=copies, w=1)
        self.cluster.run(self.cluster.nodes[at].coordinator.put_bucket("b", properties))

    def replace_disk(self, name: str) -> None:
        """Restart a node with an empty disk."""
        cluster, other = self.cluster, self.ranking[4]
        cluster.nodes[name].kill()
        cluster.pass_time(10)
        cluster.start(name, other, wipe=True, **self.settings)
        view = cluster.nodes[other].view
        cluster.until(lambda: cluster.nodes[name].view.joined and view.is_healthy(name), "it is up")

    def leave(self, name: str) -> None:
        """Take a node out of the ring, and stop it when it is out."""
        self.cluster.run(self.cluster.nodes[name].changing.leave())
        self.until_out(name)
        self.cluster.nodes[name].kill()

    def until_out(self, name: str) -> None:
        view = self.cluster.nodes[self.ranking[4]].view
        self.cluster.until(
            lambda: view.layout.stage == "steady" and not view.layout.has_member(name),
            "it is out",
            300,
        )

    def lost(self) -> list[str]:
        """Return the files that are on no disk of a running node."""
        return [k for k in KEYS if not any(n.owned(k).siblings() for n in self.cluster.up)]


def test_a_decommission_waits_until_the_files_have_reached_new_owners() -> None:
    """The bucket got more copies. One of the new owners is down."""
    world = Leaving(copies=1)
    first, _, _, gains, at = world.ranking
    world.cluster.nodes[gains].kill()
    world.cluster.pass_time(10)
    world.change_copies(3, at)
    world.leave(first)
    assert world.lost() == []


def test_a_decommission_waits_until_another_owner_has_recovered_its_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The member that gains the partition is down."""
    slow_down_pulls(monkeypatch, 10)
    world = Leaving(copies=2)
    first, second, gains, _, _ = world.ranking
    world.cluster.nodes[gains].kill()
    world.replace_disk(second)
    world.leave(first)
    assert world.lost() == []


@pytest.mark.long
def test_a_bucket_keeps_its_replicas_while_a_member_recovers_its_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With fewer copies, the member would not ask the others for what it lost."""
    slow_down_pulls(monkeypatch, 10)
    world = Leaving(copies=2)
    first, _, _, _, at = world.ranking
    world.replace_disk(first)
    with pytest.raises(NotReady, match=f"{first} must first recover"):
        world.change_copies(1, at)
    world.cluster.pass_time(60)
    world.change_copies(1, at)
    assert world.lost() == []


@pytest.mark.parametrize("returns", [True, False])
def test_decommission_waits_for_a_member_that_dies_before_others_have_its_files(
    returns: bool,
) -> None:
    """If the member is gone for good, an operator removes it. Then nobody waits for it."""
    world = Leaving(copies=1)
    cluster, (first, second, _, _, at) = world.cluster, world.ranking
    cluster.nodes[second].background.runner.pause("transfer")
    changes = cluster.nodes[at].changing
    cluster.run(cluster.nodes[first].changing.leave())
    cluster.until(lambda: cluster.nodes[at].view.layout.stage == "coming", "it is leaving")
    cluster.nodes[first].kill()
    cluster.nodes[second].background.runner.resume("transfer")
    cluster.pass_time(60)
    assert cluster.nodes[at].view.layout.in_ring(first)
    assert f"{first} must hand over data before leaving" in " ".join(changes.layouts.waits_for())
    if returns:
        cluster.start(first, at, **world.settings)
    else:
        cluster.run(changes.remove(first))
    world.until_out(first)
    if returns:
        cluster.nodes[first].kill()
    assert world.lost() == ([] if returns else KEYS)
