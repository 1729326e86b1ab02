"""Protection against strangers in a cluster without a secret, where anybody can send datagrams."""

import random
from copy import deepcopy
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.gossip.swim.effects import (
    GossipStopped,
    ProbeByStream,
    SendDatagram,
    StartPushPull,
)
from dynamo.kernel.gossip.swim.introductions import CHALLENGES_MAX, LEAP_MAX
from dynamo.kernel.gossip.swim.member import (
    INCARNATION_MAX,
    Liveness,
    MemberId,
    MemberRecord,
    Role,
    Update,
)
from dynamo.kernel.gossip.swim.messages import (
    Ack,
    GossipMessage,
    Message,
    Nack,
    Ping,
    PingRequest,
    State,
    encoded_size,
)
from tests.support.examples import examples
from tests.support.swim_machine import origin, record
from tests.support.swim_network import SwimNetwork

STRANGER = "stranger:9"
VICTIM = "victim:80"


def cluster(count: int = 4, seed: int = 1, **more: Any) -> SwimNetwork:
    """Return a cluster without a secret. Its members use a layout."""
    net = SwimNetwork(seed, strangers=True, **more)
    net.cluster(count)
    for node in net.up:
        net.obey(node, node.swim.update_description(net.now, layout=1))
    net.run(5)
    assert net.agreed()
    return net


def invented(count: int, **more: Any) -> list[MemberRecord]:
    """Return records of members that do not exist."""
    return [record(f"x{i}", identity=i + 1, address=VICTIM, **more) for i in range(count)]


def tell(net: SwimNetwork, name: str, message: Message, sender: str = STRANGER) -> list[object]:
    """Send one datagram to a node. Return the effects."""
    node = net.nodes[name]
    effects = node.swim.receive(net.now, sender, message)
    net.obey(node, effects)
    return list(effects)


def signed_by(net: SwimNetwork, name: str) -> MemberId:
    """Return the id in a member's own messages. Anybody can find it out."""
    return origin(net.nodes[name].swim.me)


@pytest.mark.parametrize("forged", [False, True])
@pytest.mark.long
def test_invented_members_are_not_accepted(forged: bool) -> None:
    """A thousand datagrams name 12,000 members. They come from a stranger, or use the name of a
    member."""
    net = cluster()
    sender = signed_by(net, "n1") if forged else MemberId("stranger", 9, 1)
    members = invented(12_000)
    asked: list[object] = []
    for at in range(0, len(members), 12):
        updates = tuple(Update(member) for member in members[at : at + 12])
        asked += tell(net, "n0", GossipMessage(sender, updates))
        if at % 1200 == 0:
            net.run(0.01)
    assert not [e for e in asked if isinstance(e, ProbeByStream)]
    assert {e.address for e in asked if isinstance(e, StartPushPull)} <= {STRANGER}
    pings = [e for e in asked if isinstance(e, SendDatagram) and e.address == VICTIM]
    assert len(pings) <= (len(members) if forged else 0)
    net.run(10)
    assert net.agreed()
    assert all(len(node.swim.members()) == 4 for node in net.up)
    net.add("late", ["n0:7000"])
    assert net.run_until(net.now + 3, lambda: net.all_say("late", "alive"))


@pytest.mark.parametrize("liveness", list(Liveness))
@pytest.mark.parametrize("role", [Role.ACTIVE, Role.LEAVING])
def test_a_full_exchange_with_an_unknown_peer_adds_no_member(
    liveness: Liveness, role: Role
) -> None:
    """Anybody can start such an exchange."""
    net = cluster()
    node = net.nodes["n0"]
    members = invented(2000, liveness=liveness, role=role)
    me = record("x0", address=VICTIM, identity=1)
    state = State("test", origin(me), (me, *members))
    net.obey(node, node.swim.receive_state(net.now, state))
    net.run(10)
    assert {m.name for m in node.swim.members()} == {"n0", "n1", "n2", "n3"}
    assert net.agreed()


@pytest.mark.parametrize("forged", [False, True])
def test_a_forged_datagram_cannot_stop_or_move_a_node(forged: bool) -> None:
    """Another process under a member's name has to answer a ping before its record counts."""
    net = cluster()
    sender = signed_by(net, "n2") if forged else MemberId("n1", 7, 99)
    rival = Update(record("n1", 99, identity=7, address=VICTIM))
    moved = msgspec.structs.replace(net.nodes["n3"].swim.me, address=VICTIM)
    updates = (
        rival,
        Update(moved),
        Update(moved.with_liveness(Liveness.SUSPECT)),
        Update(moved.with_incarnation(moved.incarnation + 1)),
    )
    for name in ("n0", "n1", "n2", "n3"):
        effects = tell(net, name, GossipMessage(sender, updates))
        assert not [e for e in effects if isinstance(e, GossipStopped)]
    net.run(10)
    assert net.agreed()
    assert len(net.up) == 4
    assert all(m.address != VICTIM for node in net.up for m in node.swim.members())


def test_an_unknown_peer_cannot_accuse_a_member() -> None:
    net = cluster()
    me = net.nodes["n1"].swim.me
    for liveness in (Liveness.SUSPECT, Liveness.DEAD, Liveness.LEFT):
        for sender in (MemberId("stranger", 9, 1), MemberId("n1", 7, 1)):
            tell(net, "n0", GossipMessage(sender, (Update(me.with_liveness(liveness)),)))
    known = net.nodes["n0"].swim.member("n1")
    assert known is not None
    assert known.liveness is Liveness.ALIVE


def test_a_forged_record_cannot_use_up_a_members_incarnations() -> None:
    """The member could not refute a record that says it is dead, if this had the highest
    incarnation."""
    net = cluster()
    me = net.nodes["n1"].swim.me
    for leap in (LEAP_MAX, LEAP_MAX + 1, INCARNATION_MAX - me.incarnation - 1):
        for liveness in Liveness:
            dead = Update(me.with_incarnation(me.incarnation + leap, liveness))
            for name in ("n0", "n1", "n2", "n3"):
                tell(net, name, GossipMessage(signed_by(net, "n2"), (dead,)))
    net.run(20)
    assert net.agreed()
    assert net.nodes["n1"].swim.me.incarnation < 10 * LEAP_MAX


NAMES = st.sampled_from(["", "n0", "n1", "a", "x" * 60])
ORIGINS = st.builds(MemberId, NAMES, st.integers(0, 2**32 - 1), st.integers(0, 2**40))
NUMBERS = st.integers(0, 2**32 - 1)
UPDATES = st.lists(
    st.builds(
        Update,
        st.builds(
            MemberRecord,
            st.sampled_from(["n0", "n1", "n2", "new"]),
            st.integers(0, 2**32 - 1),
            st.sampled_from([STRANGER, "n1:7000"]),
            st.integers(0, 2**30),
            st.sampled_from(Liveness),
        ),
    ),
    max_size=4,
).map(tuple)
MESSAGES = st.one_of(
    st.builds(Ping, ORIGINS, NUMBERS, NAMES, NUMBERS, UPDATES),
    st.builds(PingRequest, ORIGINS, NUMBERS, NAMES, NUMBERS, st.just(STRANGER), NUMBERS, UPDATES),
    st.builds(Ack, ORIGINS, NUMBERS, UPDATES),
    st.builds(Nack, ORIGINS, NUMBERS, UPDATES),
    st.builds(GossipMessage, ORIGINS, UPDATES),
)
QUIET = cluster(seed=3)


@given(message=MESSAGES, known=st.booleans(), news=st.booleans())
@settings(max_examples=examples(300), deadline=None)
@pytest.mark.long
def test_no_response_to_an_unknown_peer_is_longer_than_its_message(
    message: Message, known: bool, news: bool
) -> None:
    """Otherwise an attacker could use the node to flood somebody else."""
    # Earlier messages must not change the result, so each one gets a fresh copy of the node.
    node = deepcopy(QUIET.nodes["n0"])
    if known:
        message = msgspec.structs.replace(message, origin=signed_by(QUIET, "n1"))
    if news:
        node.swim.update_description(QUIET.now, meta=random.randbytes(100))
    effects = node.swim.receive(QUIET.now, STRANGER, message)
    sent = [e for e in effects if isinstance(e, SendDatagram) and e.address == STRANGER]
    assert sum(encoded_size(e.message) for e in sent) <= encoded_size(message)


@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_nodes_can_join_through_one_seed(loss: float) -> None:
    """All members know them within seconds, as in a cluster with a secret."""
    net = cluster(8, loss=loss)
    for i in range(4):
        net.add(f"late{i}", ["n0:7000"])
    everybody = {f"n{i}" for i in range(8)} | {f"late{i}" for i in range(4)}
    whole = net.run_until(
        net.now + (30 if loss else 2),
        lambda: all({m.name for m in node.swim.members()} == everybody for node in net.up),
    )
    assert whole


def test_a_node_whose_udp_is_blocked_can_join_over_tcp() -> None:
    net = cluster()
    net.cut = lambda a, b: "late" in (a, b)
    net.cut_streams = lambda a, b: False
    net.add("late", ["n0:7000"])
    assert net.run_until(net.now + 60, lambda: net.all_say("late", "alive"))


def test_the_number_of_members_to_confirm_is_bounded() -> None:
    """Each new member is asked to confirm its record. If there are too many, the oldest question
    is dropped."""
    net = cluster()
    sender = signed_by(net, "n1")
    for member in invented(3 * CHALLENGES_MAX):
        tell(net, "n0", GossipMessage(sender, (Update(member),)))
    counts = net.nodes["n0"].swim.counters
    assert counts["hearsay"] == 2 * CHALLENGES_MAX
