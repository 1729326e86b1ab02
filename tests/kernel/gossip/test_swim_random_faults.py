"""Random faults in clusters on a virtual network.

The network checks the invariants of the protocol after every step (`tests.support.swim_network`).
The tests here also check that all nodes agree some time after the last fault.
"""

import attrs
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.gossip.swim.settings import LAN, LOCAL
from tests.support.examples import examples
from tests.support.swim_network import SwimNetwork

QUICK = attrs.evolve(
    LOCAL, exchange_interval=3.0, remembered_timeout=2.0, name_conflict_timeout=8.0
)
CALM = 45.0
"""Seconds after which a fault must not have any effect. This covers the longest suspicion with
these settings (3.6 s), the same again for members known from disk, and some exchanges and
reconnects."""

SEED = "n0:7000"
"""The address that all nodes know from their configuration."""

KINDS = (
    "kill",
    "restart",
    "move",
    "wipe",
    "pause",
    "leave",
    "split",
    "oneway",
    "loss",
    "udp",
    "duplicate",
    "describe",
    "doubt",
    "heal",
)
Action = tuple[str, int, float]
actions = st.lists(
    st.tuples(st.sampled_from(KINDS), st.integers(0, 6), st.floats(0.0, 4.0)), max_size=12
)


def act(net: SwimNetwork, names: list[str], action: Action) -> None:
    """Apply one action to the cluster, if it is possible now."""
    kind, index, amount = action
    name = names[index % len(names)]
    node = net.nodes[name]
    if kind in ("leave", "describe", "doubt") and net.now < node.paused_until:
        return
    if kind in ("kill", "leave", "pause", "describe") and node.running:
        if kind == "kill":
            net.kill(name)
        elif kind == "leave":
            net.stop(name)
        elif kind == "pause":
            net.pause(name, amount)
        else:
            net.call(node, lambda swim: swim.update_description(net.now, weight=1 + amount))
    elif kind in ("restart", "move", "wipe") and not node.running and node.stopped != "name_taken":
        # The seed keeps its address. Nodes with new addresses can only find each other through it.
        moves = kind == "move" and name != "n0"
        address = f"{name}:{7001 + int(10 * amount)}" if moves else ""
        net.restart(name, address=address, wipe=kind == "wipe")
    elif kind == "split":
        net.split(names[: index + 1])
    elif kind == "oneway":
        net.cut = lambda a, b: a == name
    elif kind == "udp":
        net.cut = lambda a, b: name in (a, b)
        net.cut_streams = lambda a, b: False
    elif kind == "loss":
        net.loss = amount / 8
    elif kind == "duplicate":
        net.duplicate = amount / 4
    elif kind == "doubt" and node.running:
        other = names[(index + 1) % len(names)]
        net.call(node, lambda swim: swim.report_request(net.now, other, amount > 2))
    elif kind == "heal":
        net.heal()


def can_meet(net: SwimNetwork) -> bool:
    """Return True if the addresses that the running nodes know connect all of them.

    If not, some nodes know no address of the others and the others know none of theirs.
    """
    staying = [node for node in net.up if node.swim.me.liveness is Liveness.ALIVE]
    known = {
        node.address: {SEED, *(member.address for member in node.swim.table.known_members())}
        for node in staying
    }
    found = {node.address for node in staying[:1]}
    while more := {
        address
        for address in known.keys() - found
        if found & known[address] or any(address in known[other] for other in found)
    }:
        found |= more
    return len(found) == len(staying)


def play(seed: int, count: int, schedule: list[Action]) -> SwimNetwork:
    """Return a cluster after the actions in `schedule` and a quiet time.

    If the running nodes need the seed to find each other, it is started before the quiet time.
    """
    net = SwimNetwork(seed, QUICK)
    names = net.cluster(count, settle=2.0)
    for action in schedule:
        act(net, names, action)
        net.run(action[2] / 2)
    net.heal()
    if not can_meet(net):
        net.restart("n0")
    net.run(CALM)
    return net


@pytest.mark.long
@pytest.mark.slow
@settings(max_examples=examples(60), deadline=None)
@given(st.integers(0, 2**16), st.integers(1, 7), actions)
@example(1, 3, [("wipe", 0, 0.0)])
@example(31626, 4, [("leave", 1, 0.0), ("kill", 0, 1.0), ("wipe", 1, 0.0)])
@example(19742, 6, [("leave", 3, 0.0), ("kill", 0, 1.0), ("wipe", 3, 0.0)])
def test_all_nodes_agree_some_time_after_the_last_fault(
    seed: int, count: int, schedule: list[Action]
) -> None:
    net = play(seed, count, schedule)
    if net.up:
        assert net.agreed(), {node.name: node.swim.members() for node in net.up}
    taken = [node for node in net.nodes.values() if node.stopped == "name_taken"]
    assert not taken


@pytest.mark.parametrize("count", [1, 2, 3, 4, 5])
def test_every_single_crash_in_a_small_cluster_is_noticed(count: int) -> None:
    """Some systems miss crashes in very small clusters (memberlist#350, ringpop#169)."""
    for victim in range(count):
        net = SwimNetwork(victim, LAN)
        names = net.cluster(count, settle=3.0)
        assert net.agreed()
        net.kill(names[victim])
        net.run(12.0)
        assert all(net.view(n).get(names[victim]) == "dead" for n in names if n != names[victim])
        assert len({s.name for s in net.events("failed")}) == (count > 1)
