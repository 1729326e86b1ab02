"""Joins, leaves, restarts and changes of addresses in clusters on a virtual network.

A reference such as serf#359 is an issue of that project on GitHub.
"""

from functools import partial

import attrs
import pytest

from dynamo.kernel.gossip.swim.effects import StartPushPull
from dynamo.kernel.gossip.swim.member import Liveness, MemberId, MemberRecord, Update
from dynamo.kernel.gossip.swim.messages import GossipMessage
from dynamo.kernel.gossip.swim.refutation import TAKEOVER_LEAP
from dynamo.kernel.gossip.swim.settings import LAN, LOCAL
from tests.support.swim_network import SwimNetwork


def test_a_join_is_known_to_all_within_half_a_second() -> None:
    net = SwimNetwork(1)
    net.cluster(15)
    net.add("new", ["n3:7000"])
    start = net.now
    assert net.run_until(start + 5, lambda: net.all_say("new", "alive"))
    assert net.now - start < 0.44


@pytest.mark.long
def test_a_leave_is_soon_known_to_all_and_is_no_failure() -> None:
    """Here 10 % of the packets are lost (consul#3706, serf#359)."""
    for seed in range(3):
        net = SwimNetwork(seed, loss=0.1)
        net.cluster(15)
        start = net.now
        net.stop("n4")
        assert net.run_until(start + 5, partial(net.all_say, "n4", "left"))
        assert net.now - start < 0.69
        net.run(20)
        assert net.events("failed") == []


def test_nodes_that_start_at_once_form_one_cluster() -> None:
    """Each node has all of them as seeds."""
    net = SwimNetwork(2)
    seeds = [f"n{i}:7000" for i in range(3)]
    for i in range(3):
        net.add(f"n{i}", seeds)
    net.run(3)
    assert net.agreed()
    assert all(node.swim.joined for node in net.up)


def test_a_seed_that_restarts_without_its_disk_rejoins_its_cluster() -> None:
    """Otherwise it would found a second cluster (cortex#4931)."""
    net = SwimNetwork(3)
    net.cluster(5)
    net.kill("n0")
    net.run(1)
    net.restart("n0", wipe=True)
    net.run(LAN.reconnect_interval + 5)
    assert net.agreed()


@pytest.mark.parametrize("left", [False, True])
def test_a_node_that_lost_its_disk_is_found_while_its_only_seed_is_down(left: bool) -> None:
    """The node knows no other member, so the others have to find it. There are three places to
    look: the seed, the member that was the seed, and this node."""
    net = SwimNetwork(12)
    net.cluster(3)
    (net.stop if left else net.kill)("n1")
    net.kill("n0")
    net.run(20)
    net.restart("n1", wipe=True)
    net.run(3 * LAN.reconnect_interval + 5)
    assert net.agreed()


@pytest.mark.parametrize("wait", [0.0, 20.0])
@pytest.mark.parametrize("left", [False, True])
def test_a_node_can_restart_with_a_new_address(wait: float, left: bool) -> None:
    """This works after a crash and after a leave, whether or not the others have noticed it yet
    (consul#6897)."""
    net = SwimNetwork(4)
    net.cluster(9)
    (net.stop if left else net.kill)("n5")
    net.run(wait + 2 * left)
    net.restart("n5", address="elsewhere:1")
    start = net.now
    assert net.run_until(start + 10, net.agreed)
    assert net.now - start < 2
    assert net.nodes["n1"].swim.member("n5").address == "elsewhere:1"  # type: ignore[union-attr]


def test_a_new_node_can_use_the_address_of_a_crashed_one() -> None:
    """The crashed member is held dead as soon as its address is probed (serf#115, serf#116)."""
    net = SwimNetwork(5)
    net.cluster(9)
    net.kill("n5")
    net.add("fresh", ["n0:7000"], address="n5:7000")
    start = net.now
    assert net.run_until(start + 5, lambda: net.all_say("n5", "dead"))
    assert "answers as fresh" in net.events("failed", "n5")[0].cause
    assert net.run_until(start + 10, net.agreed)


@pytest.mark.long
def test_of_two_nodes_with_one_name_exactly_one_stays() -> None:
    """Two clusters are joined here, and both have an n1 (serf#167, serf#551)."""
    for seed in range(6):
        net = SwimNetwork(seed, LOCAL)
        net.add("a0")
        net.add("n1", ["a0:7000"], address="left:1")
        net.run(2)
        net.cut = lambda a, b: (a in ("a0", "n1")) != (b in ("a0", "n1"))
        net.add("b0")
        net.add("n1", ["b0:7000"], address="right:1")
        net.run(2)
        net.heal()
        net.add("bridge", ["a0:7000", "b0:7000"])
        net.run(20)
        claimants = [node for node in net.nodes.values() if node.swim.me.name == "n1"]
        assert len(claimants) == 2
        assert sorted(node.stopped for node in claimants) == ["", "name_taken"]
        assert net.agreed()


def test_a_replacement_wins_over_the_node_that_it_replaced() -> None:
    """An empty node took the name of a dead member. Then the dead member is started again with its
    old disk."""
    net = SwimNetwork(6)
    net.cluster(5)
    old = dict(net.nodes["n3"].disk)
    net.kill("n3")
    net.run(10)
    new = net.add("n3", ["n0:7000"], address="new:1")
    net.run(5)
    assert net.agreed()
    back = net.add("n3", ["n0:7000"], address="n3:7000", disk=old)
    net.run(10)
    assert (new.stopped, back.stopped) == ("", "name_taken")
    assert net.agreed()


@pytest.mark.parametrize("has_secret", [True, False])
@pytest.mark.parametrize(
    ("lineage", "address", "takeovers"),
    [(2, "n1:7000", 1), (2, "other:7000", 1), (2, "n1:7000", 3), (1, "n1:7000", 3)],
)
def test_a_node_outranks_a_dead_holder_of_its_name_that_one_member_remembers(
    has_secret: bool, lineage: int, address: str, takeovers: int
) -> None:
    """n1 has run without its volume. With lineage 2, it was part of an interim cluster then."""
    net = SwimNetwork(strangers=not has_secret)
    net.cluster(2)
    holder = MemberRecord(
        "n1", 7, address, takeovers * TAKEOVER_LEAP, Liveness.DEAD, layout=1, lineage=lineage
    )
    member = net.nodes["n0"]
    member.swim.lineages.admit(lineage)
    message = GossipMessage(MemberId("n1", 7, holder.incarnation), (Update(holder),))
    net.obey(member, member.swim.receive(net.now, address, message))
    for node in net.up:
        net.obey(node, node.swim.update_description(net.now, layout=1, lineage=1))
    assert net.view("n0")["n1"] == "dead"
    net.run(3 * LAN.exchange_interval)
    assert net.view("n0") == net.view("n1") == {"n0": "alive", "n1": "alive"}


def start_replacement(has_secret: bool, seed: str) -> SwimNetwork:
    """Start an empty n1 at a new address, before n0 has noticed the death of its predecessor."""
    net = SwimNetwork(strangers=not has_secret)
    net.cluster(2)
    for layout in range(1, 6):  # Each description raises the incarnation.
        for node in net.up:
            net.obey(node, node.swim.update_description(net.now, layout=layout, lineage=1))
    net.run(2)
    net.kill("n1")
    net.add("n2", ["nobody:1"])
    net.add("n1", [seed], address="new:1")
    net.run(0.05)
    return net


def exchange_states(net: SwimNetwork, name: str, address: str) -> None:
    net.obey(net.nodes[name], [StartPushPull(address)])
    net.run(0.05)


@pytest.mark.parametrize("has_secret", [True, False])
def test_a_newcomer_that_knows_no_holder_does_not_release_a_name(has_secret: bool) -> None:
    net = start_replacement(has_secret, "n0:7000")
    exchange_states(net, "n2", "new:1")
    exchange_states(net, "n1", "n2:7000")
    assert not net.nodes["n1"].swim.me.incarnation
    net.run(40)
    assert (net.nodes["n1"].stopped, net.nodes["n0"].swim.member("n1").address) == ("", "new:1")


def test_a_replacement_that_has_met_a_newcomer_first_outranks_its_predecessor() -> None:
    net = start_replacement(False, "n2:7000")
    node = net.nodes["n1"]
    net.obey(node, node.swim.update_description(net.now, layout=5, lineage=1))
    exchange_states(net, "n0", "new:1")
    net.run(40)
    assert (node.stopped, net.nodes["n0"].swim.member("n1").address) == ("", "new:1")


def test_a_cluster_recovers_from_a_total_outage() -> None:
    """One member does not come back, and is still listed. Another one has lost its list of members
    (serf#333, consul#1271)."""
    net = SwimNetwork(7)
    names = net.cluster(6)
    for name in names:
        net.kill(name)
    net.nodes["n2"].disk.pop("members")
    for name in names[:5]:
        net.nodes[name].running = False
        net.restart(name)
    net.run(40)
    assert net.agreed()
    assert net.all_say("n5", "dead")


@pytest.mark.long
def test_nobody_stays_dead_after_all_members_restarted() -> None:
    """Each member has to refute its death at most once (memberlist#311)."""
    net = SwimNetwork(8)
    names = net.cluster(30)
    net.rng.shuffle(names)
    for name in names:
        net.kill(name)
        net.restart(name)
        net.run(0.05)
    net.run(15)
    assert net.agreed()
    refuted = [who for _, who, notice in net.notices if notice.code == "refuted"]
    assert all(refuted.count(name) <= 1 for name in names)


def test_two_clusters_never_merge() -> None:
    """Here a node of another cluster has the old address of a member (consul#1939, nomad#3837)."""
    net = SwimNetwork(9)
    net.cluster(5)
    net.kill("n2")
    other = net.add("x", ["n0:7000"], address="n2:7000", cluster="other")
    net.run(60)
    assert net.dropped["other_cluster"] > 10
    assert len(other.swim.members()) == 1
    assert "x" not in net.view("n0")
    assert net.all_say("x", "dead") is False


def test_a_node_with_an_old_secret_cannot_join() -> None:
    """The node does not found a second cluster, either (serf#579)."""
    net = SwimNetwork(10, secrets=("new",))
    net.cluster(3)
    net.secrets = ("old",)
    net.cut_streams = lambda a, b: "late" in (a, b)
    late = net.add("late", ["n0:7000"])
    net.run(30)
    assert not late.swim.joined
    assert len(late.swim.members()) == 1


def test_settings_and_addresses_can_be_changed_node_by_node() -> None:
    """All nodes stay in one cluster in the meantime (CASSANDRA-19244)."""
    net = SwimNetwork(11)
    names = net.cluster(7)
    for i, name in enumerate(names[1:]):
        net.kill(name)
        disk = net.nodes[name].disk
        changed = attrs.evolve(LAN, suspicion_multiplier=2.0, gossip_fanout=4)
        net.add(name, ["n0:7000"], address=f"v2-{i}:1", disk=disk, settings=changed)
        net.run(3)
    net.run(15)
    assert net.agreed()
    assert net.events("failed") == []
