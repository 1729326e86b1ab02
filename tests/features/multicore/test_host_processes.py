"""The members of a host join, leave and vote together."""

from typing import Any

import pytest

from dynamo.kernel.hosts import host_of, member_name
from dynamo.kernel.membership.layout.host_processes import GATHER_S
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.ring.layout.host_disks import HostDisk
from tests.support.cluster import GossipCluster
from tests.support.cluster_node import TestNode
from tests.support.rings import ask, changes, settle, watched


def start(
    cluster: GossipCluster, host: str, count: int, running: int = 0, seed: str = "n1", **more: Any
) -> list[TestNode]:
    """Start a host that is configured for `count` processes, or only so many `running` ones."""
    return [
        cluster.start(
            member_name(host, i), host if i else seed, **{"node": {"processes": count}, **more}
        )
        for i in range(running or count)
    ]


def names(**counts: int) -> list[str]:
    return [member_name(host, index) for host, count in counts.items() for index in range(count)]


def formed(**counts: int) -> GossipCluster:
    cluster = GossipCluster(1)
    for host, count in counts.items():
        start(cluster, host, count)
    settle(cluster, *names(**counts))
    return cluster


def kill(cluster: GossipCluster, host: str) -> None:
    for node in cluster.up:
        if host_of(node.name) == host:
            node.kill()
    cluster.pass_time(6)


@pytest.mark.long
def test_hosts_bootstrap_together_and_a_host_joins_in_one_change() -> None:
    cluster = formed(n1=3, n2=2)
    assert cluster.nodes["n1"].view.layout.version == 1
    start(cluster, "n3", 3)
    settle(cluster, *names(n1=3, n2=2, n3=3))
    assert cluster.nodes["n1"].view.layout.version == 4


def test_processes_of_a_host_do_not_form_their_own_cluster() -> None:
    cluster = GossipCluster(1)
    first, second = start(cluster, "n2", 2)
    cluster.pass_time(2 * GATHER_S)
    assert (first.view.layout.version, first.actor, second.actor) == (0, "", "")
    assert second.view.not_joined_reason().startswith("This process waits until n2 has found")


@pytest.mark.long
def test_missing_process_delays_its_host_only_temporarily() -> None:
    cluster = formed(n1=1)
    first, _ = start(cluster, "n2", 3, running=2)
    settle(cluster, *names(n1=1, n2=2), seconds=GATHER_S + 10)
    cluster.pass_time(GATHER_S)
    assert first.view.layout_host.process_shortfall_reason() == (
        "n2 uses 2 of its 3 processes, because n2/3 is not ready. The log of n2 says why. "
        "If the process started during a secret rotation, restart n2."
    )
    cluster.start("n2/3", "n2", node={"processes": 3})
    settle(cluster, *names(n1=1, n2=3))
    assert first.view.layout_host.process_shortfall_reason() == ""


@pytest.mark.long
def test_surplus_processes_leave_and_can_rejoin_with_empty_disks() -> None:
    cluster = formed(n1=3, n2=1)
    _, *surplus = start(cluster, "n1", 1, running=3)
    settle(cluster, "n1", "n2")
    assert all(
        node.layout_store.has_left and node.view.layout_host.has_handed_over for node in surplus
    )
    start(cluster, "n1", 3, running=1)
    for node in surplus:
        cluster.start(node.name, "n1", wipe=True, node={"processes": 3})
    settle(cluster, *names(n1=3, n2=1))


@pytest.mark.long
def test_surplus_process_outside_every_ring_exits() -> None:
    cluster = formed(n1=1)
    surplus = cluster.start("n1/2", "n1")
    cluster.pass_time(GATHER_S + 1)
    assert surplus.view.layout_host.has_handed_over
    assert cluster.nodes["n1"].view.layout.version == 1


def test_a_new_zone_and_weight_are_one_change_for_all_processes() -> None:
    cluster = formed(n1=1, n2=2)
    first, _ = start(cluster, "n2", 2, node={"processes": 2, "zone": "b", "weight": 2.0})
    cluster.until(lambda: first.view.layout.version == 4, "the change is through")
    assert [(m.zone, m.weight) for m in first.view.layout.members[1:]] == [("b", 2.0)] * 2


@pytest.mark.long
def test_any_process_can_start_or_cancel_host_decommission() -> None:
    cluster = formed(n1=1, n2=2, n3=3)
    cluster.nodes["n1"].syncs = False
    begun = ask(cluster, changes(cluster.nodes["n3/2"]).leave())
    assert [m.name for m in begun.next_members] == names(n1=1, n2=2)
    ask(cluster, changes(cluster.nodes["n3/2"]).cancel_leave())
    cluster.nodes["n1"].syncs = True
    settle(cluster, *names(n1=1, n2=2, n3=3))
    ask(cluster, changes(cluster.nodes["n3/3"]).leave())
    settle(cluster, *names(n1=1, n2=2))
    assert all(cluster.nodes[name].layout_store.has_left for name in names(n3=3))


@pytest.mark.long
def test_two_small_hosts_continue_without_a_large_one() -> None:
    cluster = formed(n1=1, n2=1, n3=5)
    kill(cluster, "n3")
    n1 = cluster.nodes["n1"]
    made = cluster.run(
        n1.coordinator.buckets.create_or_update("b", BucketProperties(), change=False)
    )
    n1.coordinator.replicas.preferences.preference_list(made.bucket.bucket_id, b"k", 3, False)
    assert not n1.coordinator.replicas.preferences.is_isolated
    assert ask(cluster, changes(n1).remove("n3")).removed == tuple(names(n3=5))
    settle(cluster, "n1", "n2")


def test_the_clock_of_a_large_host_does_not_outvote_the_others() -> None:
    cluster = formed(n1=1, n2=1, n3=4)
    for name in names(n3=4):
        cluster.nodes[name].identity.wall_clock = lambda: cluster.wall() + 3600
    n1 = cluster.nodes["n1"]
    cluster.run(n1.view.refresh())
    assert n1.kernel.cluster.agreed_clock() == pytest.approx(cluster.wall(), abs=1)


@pytest.mark.long
def test_one_of_two_hosts_removes_the_other() -> None:
    with watched():
        cluster = formed(n1=2, n2=2)
        kill(cluster, "n1")
        ask(cluster, changes(cluster.nodes["n2/2"]).remove("n1"))
        settle(cluster, *names(n2=2))


@pytest.mark.long
def test_an_empty_host_with_fewer_processes_replaces_a_dead_one() -> None:
    cluster = formed(n1=1, n2=1, n3=3)
    kill(cluster, "n3")
    start(cluster, "n3", 2, running=3, wipe=True)
    cluster.until(lambda: cluster.nodes["n3/3"].layout_store.has_left, "the third process has left")
    settle(cluster, *names(n1=1, n2=1, n3=2))


def test_the_first_process_of_a_host_alone_finds_its_ring_again_with_an_empty_disk() -> None:
    with watched() as ledger:
        cluster = formed(n1=2)
        start(cluster, "n1", 2, running=1, wipe=True)
        settle(cluster, *names(n1=2))
    assert len(ledger.births()) == 1


def test_a_store_gets_the_format_for_sizes_when_a_member_reports_its_disk() -> None:
    cluster = formed(n1=1, n2=1)
    other = cluster.nodes["n2"]
    cluster.nodes["n1"].kernel.env.disks.entries = (HostDisk(0, 1000, 0),)
    cluster.until(lambda: other.view.ring.members[0].size == 1000, "n1 has its size")
    assert not other.view.layout.balances_fragments


@pytest.mark.long
def test_a_cluster_created_with_disks_balances_fragments() -> None:
    cluster = GossipCluster(1)
    for name, seed in (("n1", "n2"), ("n2", "n1"), ("n3", "n1")):
        node = cluster.start(name, seed)
        node.kernel.env.disks.entries = (HostDisk(0, 1000, 0),)
        if name == "n2":
            settle(cluster, "n1", "n2")
    settle(cluster, "n1", "n2", "n3")
    assert all(member.balances_fragments for member in node.view.ring.members)
