"""One node that joins, leaves or restarts, and conflicts over its name and address.

A reference such as serf#924 is an issue of that project on GitHub.
"""

import random
from typing import Any

import pytest

from dynamo.kernel.gossip.swim.effects import (
    GossipStopped,
    OperatorNotice,
    PersistIncarnation,
    PersistMembers,
    StartPushPull,
)
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import Liveness, Role, Update
from dynamo.kernel.gossip.swim.messages import GossipMessage, Ping, State
from dynamo.kernel.gossip.swim.settings import LAN
from tests.support.swim_machine import CLUSTER, Bed, events, origin, record, sent, told


def newcomer(
    *, name: str = "me", incarnation: int = 0, seeds: tuple[str, ...] = ("s:1",), **more: Any
) -> Bed:
    """Return a machine that is trying to join a cluster."""
    bed = Bed.__new__(Bed)
    bed.settings, bed.now, bed.silent = LAN, 100.0, set()
    me = record(name, incarnation)
    bed.swim = SwimMachine(LAN, me, CLUSTER, random.Random(1), **more)
    bed.effects = bed.swim.join(bed.now, seeds)
    return bed


def asked(effects: list[Any]) -> list[str]:
    """Return the addresses that are asked for a full exchange."""
    return [e.address for e in effects if isinstance(e, StartPushPull)]


def test_a_node_without_seeds_bootstraps_a_cluster() -> None:
    """So does a node whose only seed is itself."""
    for seeds in ((), ("me:7000",)):
        bed = newcomer(seeds=seeds)
        assert bed.swim.joined
        assert PersistIncarnation(1) in bed.effects


@pytest.mark.parametrize(("role", "joined"), [(Role.ACTIVE, False), (Role.LEAVING, True)])
def test_the_last_member_of_a_cluster_can_restart(role: Role, joined: bool) -> None:
    """It does not wait for members that left for good. It waits for a member that was stopped."""
    other = record("b", 2, Liveness.LEFT, role=role)
    bed = newcomer(incarnation=7, seeds=(), remembered=(other,))
    assert bed.swim.joined is joined


@pytest.mark.parametrize("role", Role)
def test_a_node_learns_that_a_member_has_left_while_it_was_down(role: Role) -> None:
    """Until then it takes each member on its disk to be up, and every purge waits for that one."""
    bed = newcomer(incarnation=7, remembered=(record("b", 2),))
    effects = bed.exchange(record("herald"), record("b", 3, Liveness.LEFT, role=role), asked="s:1")
    assert ("left", "b") in events(effects)
    assert ("suspected", "b") not in events(bed.run(LAN.remembered_timeout + 1))


def test_stale_gossip_does_not_hide_a_persisted_member() -> None:
    bed = newcomer(incarnation=7, remembered=(record("b", 5),))
    bed.exchange(record("herald"), record("b", 3, Liveness.LEFT, role=Role.LEAVING), asked="s:1")
    assert ("suspected", "b") in events(bed.run(LAN.remembered_timeout))


def test_a_node_recognises_itself_behind_a_seed_address() -> None:
    """The seed `localhost` may be this node or not. Only the answer shows it
    (alertmanager#1449)."""
    bed = newcomer(seeds=("localhost:7000",))
    assert not bed.swim.joined
    bed.swim.receive_state(bed.now, bed.swim.state(), "localhost:7000")
    assert bed.swim.joined


def test_a_node_joins_through_its_seed() -> None:
    """The seed answers with its list of members. Then the node claims its name and announces
    itself."""
    bed = newcomer()
    assert asked(bed.effects) == ["s:1"]
    effects = bed.exchange(record("herald"), record("b"), asked="s:1")
    assert bed.swim.joined
    assert PersistIncarnation(1) in effects
    assert events(effects) == [("joined", "herald"), ("joined", "b")]
    assert asked(effects) == ["s:1"]
    assert record("me") in told(bed.run(0))


@pytest.mark.parametrize("layout", [0, 3])
@pytest.mark.parametrize(("name", "peer"), [("me", "me/2"), ("me/2", "me")])
def test_processes_of_an_empty_host_do_not_form_their_own_cluster(
    name: str, peer: str, layout: int
) -> None:
    """A probe from the cluster has told each of them that it replaces a dead member."""
    bed = newcomer(name=name)
    dead = Update(record(name, 5, Liveness.DEAD, identity=1), "b")
    bed.swim.receive(bed.now, "b:7000", GossipMessage(origin(record("b")), (dead,)))
    assert bed.swim.me.incarnation > 5
    bed.exchange(record(peer, 9, layout=layout), by=peer, asked=f"{peer}:7000")
    assert bed.swim.joined == bool(layout)


def test_seeds_are_asked_until_one_answers() -> None:
    """The attempts become less frequent, but never end (alertmanager#1428, alertmanager#1661)."""
    bed = newcomer(seeds=("a:1", "b:1", "c:1", "d:1", "me:7000"))
    bed.run(600)
    assert set(asked(bed.effects)) == {"a:1", "b:1", "c:1", "d:1"}
    assert 3 * 600 / 4 < len(asked(bed.effects)) < 3 * 600 / 2.5
    assert not bed.swim.joined


@pytest.mark.long
def test_an_unresponsive_seed_is_still_asked_after_joining() -> None:
    """Each attempt resolves the seed's host name again, because DNS may have been late or wrong."""
    bed = newcomer(seeds=("late:1", "s:1"))
    bed.exchange(record("herald"), asked="s:1")
    assert "late:1" in asked(bed.run(3600)[-400:])


@pytest.mark.parametrize(
    ("liveness", "role", "sought"),
    [
        (Liveness.DEAD, Role.ACTIVE, True),
        (Liveness.LEFT, Role.JOINING, True),
        (Liveness.LEFT, Role.ACTIVE, True),
        (Liveness.LEFT, Role.LEAVING, False),
    ],
)
def test_a_node_looks_for_members_that_may_come_back(
    liveness: Liveness, role: Role, sought: bool
) -> None:
    """A stopped member may come back without its disk, and then knows no other member."""
    bed = Bed().know(record("b"))
    bed.hear(Update(record("b", 2, liveness, role=role)))
    assert asked(bed.run(LAN.reconnect_interval)) == ["b:7000"] * sought


def test_lost_members_and_unresponsive_seeds_are_tried_in_turn() -> None:
    """So the time until a lost member is found has a limit."""
    bed = newcomer(seeds=("late:1", "s:1"))
    bed.swim.update_description(bed.now, lineage=7)
    bed.exchange(record("herald", lineage=7), asked="s:1")
    lost = [record(f"m{i}", 2, Liveness.DEAD) for i in range(9)]
    bed.exchange(record("herald", 2, Liveness.LEFT, role=Role.LEAVING), *lost, by="m0")
    places = {"late:1", "s:1", *(member.address for member in lost)}
    for _ in range(3):
        tried = asked(bed.run(len(places) * LAN.reconnect_interval))
        assert sorted(tried) == sorted(places)


def test_an_exchange_with_another_cluster_is_rejected() -> None:
    bed = newcomer()
    state = State("other", origin(record("x")), (record("x"),))
    effects = bed.swim.receive_state(bed.now, state, "s:1")
    assert effects == [OperatorNotice("other_cluster", "x", "other")]
    assert len(bed.swim.members()) == 1


def test_a_restarted_node_needs_no_seed() -> None:
    """Its disk has the list of members, and the last incarnation."""
    bed = newcomer(
        incarnation=7, seeds=(), remembered=(record("b", 3), record("l", 2, Liveness.LEFT))
    )
    assert bed.effects[0] == PersistIncarnation(8)
    assert asked(bed.effects) == ["b:7000"]
    assert not bed.swim.joined
    assert bed.liveness("l") == "left"
    bed.exchange(record("b", 4), by="b", asked="b:7000")
    assert bed.swim.joined
    assert bed.liveness("b") == "alive"


def test_members_on_disk_that_nobody_mentions_are_declared_dead() -> None:
    """After a total outage, the cluster must still know the members that do not come back
    (serf#924)."""
    dead = record("d", 2, Liveness.DEAD)
    bed = newcomer(incarnation=7, seeds=(), remembered=(record("b", 3), dead))
    bed.run(LAN.remembered_timeout - 0.1)
    assert bed.liveness("b") == "unknown"
    bed.silent.add("b")
    bed.run(30)
    assert (bed.liveness("b"), bed.liveness("d")) == ("dead", "dead")
    assert asked(bed.run(60))
    bed.hear(Update(record("b", 5)))
    assert bed.liveness("b") == "alive"


def test_the_list_of_members_is_stored_soon_after_a_change() -> None:
    """All changes within `persist_delay` are stored at once. The list includes members that
    left."""
    bed = Bed()
    bed.hear(Update(record("b")), Update(record("c")))
    bed.hear(Update(record("c", 2, Liveness.LEFT)))
    stored = [e for e in bed.run(5) if isinstance(e, PersistMembers)]
    assert stored == [PersistMembers((record("b"), record("c", 2, Liveness.LEFT)))]


def test_members_on_disk_stay_there_until_they_are_heard_of() -> None:
    """Otherwise a node that stops soon after its start would forget them."""
    bed = newcomer(incarnation=7, seeds=(), remembered=(record("b", 3), record("c", 3)))
    bed.hear(Update(record("c", 4)), Update(record("new")))
    stored = [e for e in bed.run(LAN.persist_delay) if isinstance(e, PersistMembers)]
    assert stored == [PersistMembers((record("b", 3), record("c", 4), record("new")))]


def test_a_machine_does_nothing_before_join() -> None:
    swim = SwimMachine(LAN, record("me"), CLUSTER, random.Random(1))
    assert swim.receive(0.0, "b:1", Ping(origin(record("b")), 1, "me", 1)) == []
    assert swim.tick(0.0) == []
    assert not swim.joined


def test_a_leaving_node_announces_its_leave_and_then_stops() -> None:
    """The leave has a new incarnation. For a moment, the node still answers pings."""
    bed = Bed().know(*[record(f"m{i}") for i in range(5)])
    effects = bed.swim.announce_stop(bed.now)
    assert effects[0] == PersistIncarnation(2)
    assert len(sent(effects, GossipMessage)) == 4
    assert {m.order for m in told(effects)} == {record("me", 2, Liveness.LEFT).order}
    assert bed.swim.announce_stop(bed.now) == []
    me = bed.swim.me
    ping = Ping(origin(record("m1")), 1, me.name, me.identity)
    ((_, answer),) = sent(bed.receive(ping, "m1:7000"))
    assert answer.updates[0].member == me
    effects = bed.run(2)
    assert GossipStopped("left") in effects
    assert not sent(effects, Ping)
    assert bed.swim.wake_at == float("inf")
    assert bed.hear(Update(record("x"))) == []


def test_a_node_without_peers_leaves_immediately() -> None:
    bed = Bed()
    bed.swim.announce_stop(bed.now)
    assert GossipStopped("left") in bed.run(0)


def test_a_late_accusation_does_not_turn_a_leave_into_a_failure() -> None:
    """The leaving node raises its incarnation above that of the accusation."""
    bed = Bed().know(record("b"))
    bed.swim.announce_stop(bed.now)
    bed.hear(Update(record("me", 5, Liveness.DEAD), "b"))
    assert bed.swim.me.order == record("me", 6, Liveness.LEFT).order


def test_a_new_node_cannot_take_the_name_of_a_live_member() -> None:
    """The new node waits until the member is dead. After `name_conflict_timeout` it gives up."""
    bed = newcomer()
    holder = record("me", 5, identity=9, address="there:1")
    effects = bed.exchange(record("herald"), holder, asked="s:1")
    assert OperatorNotice("name_contended", "me", "there:1") in effects
    assert not bed.swim.joined
    for _ in range(20):
        assert bed.run(2)
        assert not [e for e in bed.exchange(holder, asked="s:1") if isinstance(e, OperatorNotice)]
    effects = bed.run(LAN.name_conflict_timeout)
    assert GossipStopped("name_taken", None) in effects


@pytest.mark.parametrize("liveness", [Liveness.DEAD, Liveness.LEFT])
def test_a_new_node_can_replace_a_dead_member(liveness: Liveness) -> None:
    """The new incarnation is far above that of the dead member."""
    bed = newcomer()
    bed.exchange(record("me", 5, liveness, identity=9, address="there:1"), asked="s:1")
    assert bed.swim.joined
    assert bed.swim.me.incarnation == 5 + 1_000_000


def test_a_node_that_lost_its_disk_gets_its_name_back() -> None:
    """The last holder of the name had the same address, so it cannot be running any more."""
    bed = newcomer()
    bed.exchange(record("me", 5, identity=9, address="me:7000"), asked="s:1")
    assert bed.swim.joined


def test_of_two_nodes_with_one_name_the_higher_claim_wins() -> None:
    """Claims are compared by incarnation, and then by identity."""
    me = record("me")
    for rival, survives in (
        (record("me", 1, identity=me.identity - 1, address="r:1"), True),
        (record("me", 1, identity=me.identity + 1, address="r:1"), False),
        (record("me", 2, identity=me.identity - 1, address="r:1"), False),
    ):
        bed = Bed().know(record("b"))
        effects = bed.hear(Update(rival))
        stopped = [e for e in effects if isinstance(e, GossipStopped)]
        assert stopped == ([] if survives else [GossipStopped("name_taken", rival)])
        if survives:
            assert ("r:1", GossipMessage(origin(me), (Update(me),))) in sent(effects)
            assert me in told(bed.run(0.3))
        else:
            assert bed.swim.tick(bed.now + 9) == []


def test_node_supersedes_the_incarnation_of_a_dead_rival() -> None:
    """The rival is gone, so this node takes an incarnation above that of the rival."""
    bed = Bed().know(record("b"))
    bed.hear(Update(record("me", 9, Liveness.DEAD, identity=1, address="r:1")))
    assert bed.swim.me.incarnation == 9 + 1_000_000


def test_a_rival_is_told_that_its_name_is_taken() -> None:
    """Each datagram from another process with this node's name is answered with this node's
    record."""
    bed = Bed().know(record("b"))
    rival = record("me", 1, identity=3, address="r:1")
    effects = bed.receive(GossipMessage(origin(rival)), "r:1")
    assert told(effects) == [bed.swim.me]


def test_a_message_from_an_unknown_member_starts_an_exchange() -> None:
    """So does a newer incarnation of a known member. There is at most one exchange in
    `seed_interval`."""
    bed = Bed().know(record("b"))
    effects = bed.receive(GossipMessage(origin(record("stranger"))), "x:9")
    assert asked(effects) == ["x:9"]
    assert asked(bed.receive(GossipMessage(origin(record("b", 9))), "b:7000")) == []
    bed.now += LAN.seed_interval
    assert asked(bed.receive(GossipMessage(origin(record("b", 9))), "b:7000")) == ["b:7000"]


def test_a_node_that_has_not_joined_refutes_nothing() -> None:
    """The node does not know yet if its name is free."""
    bed = newcomer()
    bed.hear(Update(record("me", 0, Liveness.SUSPECT), "x"))
    assert bed.swim.me.incarnation == 0


def test_a_flood_of_rival_claims_is_answered_at_the_gossip_rate() -> None:
    """Otherwise each forged datagram would cause another one."""
    bed = Bed().know(record("b"))
    rival = record("me", 1, identity=3, address="r:1")
    effects = [e for _ in range(50) for e in bed.hear(Update(rival))]
    assert len([a for a, _ in sent(effects, GossipMessage) if a == "r:1"]) == 1
    assert bed.swim.counters["name_conflicts"] == 50


def test_invalid_records_on_disk_are_ignored() -> None:
    """Damage after a power failure must not prevent a start (consul#3362)."""
    bed = newcomer(remembered=(record("b", -1), record("me", 3, identity=1)))
    bed.run(30)
    assert len(bed.swim.members()) == 1


def test_a_member_on_disk_with_this_nodes_address_is_not_asked() -> None:
    """This node was renamed, so no other process can be there."""
    bed = newcomer(seeds=(), remembered=(record("old", 2, address="me:7000"), record("b")))
    bed.run(20)
    assert set(asked(bed.effects)) == {"b:7000"}
