"""The work that one more member causes: the requests that members send, and the members they
check."""

from collections import Counter
from collections.abc import Callable
from itertools import islice
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import attrs
import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.logger import LogEvent, formatEvent

from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, Role
from dynamo.kernel.membership.actor_allocation import ActorAllocator
from dynamo.kernel.membership.handshake import SUSPECT_S
from dynamo.kernel.membership.layout.progress import FOLLOW_S, LayoutProgress
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.ring.layout.layout import LAGGING_ADVICE, Layout, without_members
from dynamo.kernel.ring.layout.paxos import AcceptorState
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire import control_messages
from sim.world.memory_engine import MemoryEngine
from tests.support.cluster import SECRET, GossipCluster
from tests.support.logs import hearing
from tests.support.rings import ask, changes, one_ring, watched
from tests.support.swim_machine import record

MANY = tuple(f"n{number}" for number in range(1, 21))


def count_requests(cluster: GossipCluster, since: int) -> Counter[str]:
    """Count the requests that members have sent to each other, but not the first `since`."""
    kinds = (op if isinstance(op, str) else type(op).__name__ for _, _, op in cluster.sent)
    return Counter(islice(kinds, since, None))


@pytest.mark.long
def test_a_joining_node_costs_a_few_requests_for_each_member() -> None:
    """The new node and each member ask each other once or twice. Each layout is sent to every
    member once in each phase of Paxos."""
    cluster = GossipCluster()
    for name in MANY:
        cluster.start(name, "n1", "n2", **SECRET)
    cluster.until(lambda: one_ring(cluster, *MANY), "founded")
    cluster.pass_time(5)
    before = len(cluster.sent)
    cluster.start("n21", "n1", "n2", **SECRET)
    cluster.until(lambda: one_ring(cluster, *MANY, "n21"), "joined")
    counts = count_requests(cluster, before)
    n, layouts = len(MANY), 3
    assert 2 * n <= counts["hello"] <= 4 * n
    for what in ("LayoutPrepare", "LayoutAccept", "LayoutLearn"):
        assert 0 < counts[what] <= (layouts + 1) * (n + 1), what


@pytest.mark.long
def test_nodes_that_join_at_once_share_a_few_layouts() -> None:
    """One of them proposes a layout for all. If each proposed its own, each would need a round of
    votes."""
    cluster = GossipCluster()
    with watched() as ledger:
        cluster.form("n1", "n2", "n3")
        cluster.pass_time(2)
        before = len(cluster.sent)
        for name in MANY[3:13]:
            cluster.start(name, "n1", "n2", "n3")
        cluster.until(lambda: one_ring(cluster, *MANY[:13]), "all have joined")
        latest = max(version for _, version in ledger.adopted)
    assert latest <= 1 + 3 + 3
    assert count_requests(cluster, before)["LayoutPrepare"] <= 100


def test_a_removed_node_is_not_added_again_when_another_joins() -> None:
    """The removed node was disconnected and has not heard of its removal, so it still says that it
    is joining."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    for node in cluster.up:
        node.syncs = False
    n4 = cluster.start("n4", "n1")
    cluster.until(lambda: cluster.nodes["n1"].view.layout.has_member("n4"), "n4 is joining")
    cluster.pass_time(1)
    cluster.apart("n4")
    cluster.until(lambda: cluster.nodes["n1"].liveness()["n4"] == "dead", "n4 seems dead")
    ask(cluster, changes(cluster.nodes["n1"]).remove("n4"))
    cluster.pass_time(1)
    cluster.heal()
    for node in cluster.up:
        node.syncs = True
    cluster.until(lambda: n4.layout_store.has_left, "n4 hears of it", 60)
    cluster.start("n5", "n1")
    cluster.until(lambda: one_ring(cluster, "n1", "n2", "n3", "n5"), "n5 has joined")
    assert cluster.nodes["n1"].swim.member("n4").role is Role.LEAVING  # type: ignore[union-attr]


def test_a_joining_node_is_added_only_if_it_uses_the_current_layout() -> None:
    """A node that uses an earlier layout may have been removed by the current one."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    peers = cluster.nodes["n1"].view.peers
    layout = cluster.nodes["n1"].view.layout
    there = Layout(layout.version, layout.birth, without_members(layout.members, "n2"))
    known = peers.by_name["n2"]
    for role, goes_by, joins in (
        (Role.JOINING, layout.version, ["n2"]),
        (Role.JOINING, layout.version - 1, []),
        (Role.ACTIVE, layout.version, []),
        (Role.LEAVING, layout.version, []),
    ):
        known.member = record("n2", role=role, layout=goes_by)
        assert [m.name for m, ready in peers.joiners(there).items() if ready] == joins
    known.member = record("n2", role=Role.JOINING, layout=layout.version)
    assert peers.joiners(layout) == {}, "n2 is already in this layout"
    known.problem = "belongs to another cluster"
    assert peers.joiners(there) == {}


@pytest.mark.long
def test_update_about_one_member_does_not_check_all_members() -> None:
    cluster = GossipCluster()
    n1, *_ = cluster.form(*MANY)
    cluster.pass_time(20)
    looked: list[str] = []
    awaits = PeerTable.holds_hints

    def noted(self: PeerTable, known: Any) -> bool:
        looked.append(known.member.name)
        return awaits(self, known)

    with patch.object(PeerTable, "holds_hints", noted):
        n1.view.report_request("n2", False)
        assert looked == ["n2"]
        assert n1.view.is_suspected("n2")
        cluster.pass_time(SUSPECT_S + 0.01)
        assert n1.view.is_healthy("n2")
        assert len(set(looked)) <= 2


@attrs.define
class Told:
    """Records of members. It notes which of them were asked for."""

    records: dict[str, MemberRecord]
    asked: list[str] = attrs.field(factory=list)
    copies: frozenset[int] = frozenset({3})
    hindered: dict[str, str] = attrs.field(factory=dict)
    asked_again: list[str] = attrs.field(factory=list)

    def record(self, name: str) -> MemberRecord | None:
        self.asked.append(name)
        return self.records.get(name)

    def copy_counts(self) -> frozenset[int]:
        return self.copies

    def blocker(self, name: str) -> str:
        return self.hindered.get(name, "")

    def poll_member(self, name: str) -> None:
        self.asked_again.append(name)


def followers(told: Told, layout: Layout) -> LayoutProgress:
    ring, second_ring = Ring(layout.members, 32, 3), Ring(layout.second_members, 32, 3)
    mine = SimpleNamespace(
        acked_version=layout.version, synced=layout.version, ring=ring, second_ring=second_ring
    )
    return LayoutProgress("n1", told, mine)


def test_the_member_that_delays_a_layout_is_checked_first() -> None:
    """While it delays the layout, no other member has to be checked."""
    members = tuple(RingMember(name) for name in sorted(MANY))
    layout = Layout(7, 1, members, (*members, RingMember("n99")), True)
    records = {m.name: record(m.name, layout=7, synced=7) for m in layout.second_members}
    told = Told(records)
    here, asked = followers(told, layout), told.asked
    assert here.is_acked_by_all(layout)
    assert here.can_advance(layout)
    records["n9"] = record("n9", layout=6, synced=6)
    assert not here.is_acked_by_all(layout)
    assert not here.can_advance(layout)
    asked.clear()
    assert not here.is_acked_by_all(layout)
    assert not here.can_advance(layout)
    assert set(asked) == {"n9"}
    assert here.waits_for(layout) == [f"Not yet using layout 7: n9. {LAGGING_ADVICE}"]
    records["n9"] = record("n9", layout=7, synced=6)
    assert here.is_acked_by_all(layout)
    assert not here.can_advance(layout)
    records["n9"] = records["n8"] = record("n8", layout=7, synced=7)
    assert here.can_advance(layout)


def test_a_ring_change_waits_for_a_dead_owner_only_if_it_takes_the_only_replica() -> None:
    """A bucket with `n` = 1 has one future owner for each key. If that owner is down, nobody else
    has taken over the data."""
    members = tuple(RingMember(f"n{number}") for number in range(1, 7))
    layout = Layout(7, 1, members, members[:5], True)
    records = {m.name: record(m.name, layout=7, synced=7) for m in members}
    records["n2"] = record("n2", layout=7, synced=6, liveness=Liveness.DEAD)
    told = Told(records)
    here = followers(told, layout)
    assert here.can_advance(layout), "two of three owners have the data"
    told.copies = frozenset({1, 3})
    assert not here.can_advance(layout)
    assert here.waits_for(layout) == [
        "Only n2 can take over some of the data. n2 is down. Start it again. If it is permanently "
        "lost, remove it, which loses the files that no other node has: `dynamo ring remove n2`."
    ]
    records["n2"] = record("n2", layout=7, synced=7, liveness=Liveness.DEAD)
    assert here.can_advance(layout), "n2 had the data before it died"


@pytest.mark.parametrize("stage", ["coming", "going"])
def test_a_ring_change_waits_for_owners_that_are_partitioned_together(stage: str) -> None:
    """Two of three owners answer strict reads without the others."""
    members = tuple(RingMember(f"n{number}") for number in range(1, 7))
    layout = Layout(7, 1, members[:5], members, True)
    records = {m.name: record(m.name, layout=7, synced=7) for m in members}
    if stage == "going":
        layout = layout.switch_reads()
        records = {m.name: record(m.name, layout=8, synced=7) for m in members}
    here = followers(Told(records), layout)
    for name in ("n2", "n3"):
        assert here.can_advance(layout), "at most one owner is down"
        assert not here.can_drop_old_ring(layout, name)
        records[name] = record(name, layout=7, synced=7, liveness=Liveness.DEAD)
    assert not here.can_advance(layout)
    (why,) = here.waits_for(layout)
    assert why.startswith(
        "Without n2 and n3, some files lack a majority of their replicas. n2 is down."
    )
    assert here.missing_members(layout) == ["n2", "n3"]
    assert here.can_drop_old_ring(layout, "n2") is (stage == "going")
    assert not here.can_drop_old_ring(layout, "n4")
    records["n2"] = record("n2", layout=layout.version, synced=7)
    assert here.can_advance(layout)


def test_a_leaving_member_that_is_down_is_reported_while_others_lack_data() -> None:
    members = tuple(RingMember(name) for name in ("n1", "n2", "n3", "n4"))
    layout = Layout(7, 1, members, members[:3], True)
    records = {m.name: record(m.name, layout=7, synced=7) for m in members}
    records["n3"] = record("n3", layout=7, synced=6)
    records["n4"] = record("n4", layout=7, synced=7, liveness=Liveness.DEAD)
    told = Told(records, copies=frozenset({1}))
    (why,) = followers(told, layout).waits_for(layout)
    assert why.startswith("n4 must hand over data before leaving. n4 is down.")
    removing = Layout(7, 1, members, members[:3], True, removed=("n4",))
    assert len(followers(told, removing).waits_for(removing)) == 1


def test_a_layout_waits_only_a_moment_for_a_member_that_cannot_follow() -> None:
    """If a second owner cannot follow either, both are named with their reasons."""
    members = tuple(RingMember(f"n{number}") for number in range(1, 7))
    layout = Layout(7, 1, members[:5], members, True)
    records = {m.name: record(m.name, layout=7, synced=7) for m in members}
    records["n2"] = record("n2", layout=6, synced=6)
    told = Told(records)
    here = followers(told, layout)
    here.track_layout(layout, 100.0)
    here.track_layout(layout, 100.0 + FOLLOW_S)
    assert (here.can_advance(layout), told.asked_again) == (False, ["n2"])
    told.hindered["n2"] = "its disk is full"
    assert here.can_advance(layout)
    assert not followers(told, layout).can_advance(layout), "the layout is new to this one"
    told.hindered["n3"] = "its port is closed"
    assert not here.can_advance(layout)
    assert "n3 is up, but its port is closed." in here.waits_for(layout)[0]


def test_the_reason_for_a_delayed_ring_change_is_logged_once() -> None:
    members = tuple(RingMember(name) for name in ("n1", "n2", "n3"))
    layout = Layout(7, 1, members[:2], members, True)
    records = {m.name: record(m.name, layout=7, synced=6) for m in members}
    here, heard = followers(Told(records), layout), list[LogEvent]()

    def lines(until_s: int) -> list[str]:
        heard.clear()
        with hearing(heard.append):
            for tick in range(2 * (until_s - 20), 2 * until_s):
                here.log_waiting(layout, tick / 2)
        return [formatEvent(event) for event in heard]

    taking = "Still copying data that they will own, or handing over hints"
    assert lines(20) == [f"The ring change is waiting: {taking}: n2, n3."]
    assert lines(40) == []
    records["n2"] = record("n2", layout=7, synced=7)
    assert lines(60) == [f"The ring change is waiting: {taking}: n3."]
    records["n3"] = record("n3", layout=7, synced=7)
    assert lines(80) == []


def test_actors_learnt_during_a_commit_are_stored_by_the_next_one() -> None:
    waiting: list[Callable[[], None]] = []

    def later(call: Callable[[], Any]) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        waiting.append(lambda: done.callback(call()))
        return done

    engine = MemoryEngine()
    node_state = NodeState(engine, GroupCommitter(engine, later))
    nobody: Any = None
    naming = ActorAllocator(node_state, nobody, nobody, nobody)
    for name in MANY:
        naming.record_actor(name, name)
    commits = 0
    while waiting:
        waiting.pop()()
        commits += 1
    assert commits == 2
    again = NodeState(engine, GroupCommitter(engine, lambda call: succeed(call())))
    again.load()
    assert again.actors == {name: name for name in MANY}


def test_the_latest_actor_of_a_member_is_remembered() -> None:
    """A member returns to an earlier actor if an old copy of its disk was restored. The later actor
    must not be given out a second time."""
    engine = MemoryEngine()
    node_state = NodeState(engine, GroupCommitter(engine, lambda call: succeed(call())))
    nobody: Any = None
    naming = ActorAllocator(node_state, nobody, nobody, nobody)
    for actor in ("n2", "n2~3", "n2", "n2~2", ""):
        naming.record_actor("n2", actor)
    assert node_state.actors == {"n2": "n2~3"}


def test_a_granted_vote_leaves_out_what_the_proposer_already_has() -> None:
    """The proposer has the current layout, and the value that it has just sent. A value that was
    accepted earlier must be in the vote, because the proposer has to continue with it."""
    members = tuple(RingMember(name) for name in MANY)
    layout, value = Layout(3, 5, members), Layout(4, 5, members, members[1:], True)
    mine, theirs = (2, "n1"), (1, "n2")
    promised = control_messages.make_acceptor_reply(
        layout, AcceptorState(4, mine, theirs, value), True, False
    )
    assert promised.layout == Layout(3, 5)
    assert promised.promise.value == value
    accepted = control_messages.make_acceptor_reply(
        layout, AcceptorState(4, mine, mine, value), True, False
    )
    assert accepted.yes
    assert (accepted.layout, accepted.promise.value) == (Layout(3, 5), None)
    refused = control_messages.make_acceptor_reply(layout, AcceptorState(4, mine), False, False)
    assert refused.layout == layout
    overtaken = control_messages.make_acceptor_reply(value, AcceptorState(4, mine), True, False)
    assert overtaken.layout == value
