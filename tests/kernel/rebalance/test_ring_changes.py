"""The ring changes that an operator can ask for, and the report of their progress."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.api.model import Moving, Progress
from dynamo.errors import NoSuchMember, NotReady, OperationRefused
from dynamo.kernel.interfaces import RingChangeStatus
from dynamo.kernel.membership.layout.ring_changes import HostRemovalService
from dynamo.kernel.membership.layout.service import MAY_FOLLOW, LayoutBuilder
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.receipts import TransferReceipt
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.wire.control_messages import LayoutAccept, LayoutPrepare
from dynamo.kernel.wire.message import PeerRequest
from dynamo.ops.change_progress import merge_transfer_reports
from tests.support.cluster import GossipCluster
from tests.support.cluster_node import TestNode
from tests.support.rings import Asked, ask, changes, layouts, settle


def follow(layout: Layout, *members: RingMember) -> Layout:
    """Return the layout that follows `layout` and makes `members` the next ring."""
    changed = layout.change(members)
    assert changed is not None
    return changed


def cluster_of(*names: str) -> tuple[GossipCluster, TestNode]:
    cluster = GossipCluster(1)
    first, *_ = cluster.form(*names)
    settle(cluster, *names)
    return cluster, first


def test_leaving_fewer_members_than_replicas_needs_force() -> None:
    cluster, n1 = cluster_of("n1", "n2", "n3")
    before = n1.view.layout
    for change in (changes(n1, 3).leave(), changes(n1, 7).leave()):
        with pytest.raises(OperationRefused) as raised:
            ask(cluster, change)
        assert raised.value.code == "too_few_members"
    assert layouts(cluster) == {before}
    assert ask(cluster, changes(n1, 3).leave(force=True)).version == before.version + 1


@pytest.mark.parametrize("force", [False, True])
def test_some_changes_are_rejected_even_with_force(force: bool) -> None:
    """These are the removal of a running member, of this node or of an unknown node, a second
    leave, and the leave of the last member."""
    cluster, n1 = cluster_of("n1", "n2", "n3")
    before = n1.view.layout
    for name, code in (("n2", "not_dead"), ("n1", "leave_instead")):
        with pytest.raises(OperationRefused) as raised:
            ask(cluster, changes(n1).remove(name, force=force))
        assert raised.value.code == code
    with pytest.raises(NoSuchMember):
        ask(cluster, changes(n1).remove("n9", force=force))
    assert layouts(cluster) == {before}
    for node in cluster.up:
        node.syncs = False
    ask(cluster, changes(n1).leave(force=force))
    with pytest.raises(OperationRefused) as raised:
        ask(cluster, changes(n1).leave(force=force))
    assert raised.value.code == "change_under_way"

    cluster, n1 = cluster_of("n1")
    with pytest.raises(OperationRefused) as raised:
        ask(cluster, changes(n1).leave(force=force))
    assert raised.value.code == "last_member"


def test_the_last_member_serves_after_a_restart() -> None:
    """All others have left for good, so nobody is there to answer it."""
    cluster, n1 = cluster_of("n1", "n2")
    n2 = cluster.nodes["n2"]
    ask(cluster, changes(n2).leave())
    cluster.until(lambda: n2.layout_store.has_left, "n2 is out of the ring")
    cluster.pass_time(2)
    n2.stop()
    cluster.pass_time(2)
    n1.stop()
    cluster.pass_time(2)
    n1 = cluster.start("n1")
    cluster.until(lambda: n1.view.joined, "n1 serves")


def test_a_change_is_rejected_while_another_is_almost_finished() -> None:
    cluster, n1 = cluster_of("n1", "n2", "n3")
    cluster.start("n4", "n1")
    cluster.until(lambda: n1.view.layout.stage == "going", "it is almost finished")
    with pytest.raises(OperationRefused, match="almost finished") as raised:
        ask(cluster, changes(n1).leave())
    assert raised.value.code == "change_under_way"
    settle(cluster, "n1", "n2", "n3", "n4")
    ask(cluster, changes(n1).leave())
    settle(cluster, "n2", "n3", "n4")


def test_a_change_is_checked_again_if_another_was_decided_first() -> None:
    """Two of four members leave at once, and the cluster keeps three copies. So the second one is
    refused."""
    cluster, n1 = cluster_of("n1", "n2", "n3", "n4")
    for node in cluster.up:
        node.syncs = False
    both = [Asked(changes(node, 3).leave()) for node in (n1, cluster.nodes["n2"])]
    cluster.until(lambda: all(asked.done for asked in both), "both are answered")
    assert sorted(asked.failed for asked in both) == [False, True]
    with pytest.raises(OperationRefused, match="there are 2 members for 3 replicas"):
        next(asked for asked in both if asked.failed).result()
    cluster.pass_time(1)
    (layout,) = layouts(cluster)
    assert len(layout.next_members) == 3


def test_a_dead_member_can_be_removed_while_a_node_joins() -> None:
    cluster, n1 = cluster_of("n1", "n2", "n3", "n4")
    cluster.nodes["n4"].kill()
    cluster.until(lambda: n1.liveness()["n4"] == "dead", "n4 is dead")
    cluster.start("n5", "n1").syncs = False
    cluster.until(lambda: n1.view.layout.stage == "coming", "n5 is joining")
    removed = ask(cluster, changes(n1, 3).remove("n4"))
    assert [m.name for m in removed.next_members] == ["n1", "n2", "n3", "n5"]
    assert removed.stage == "coming"
    cluster.nodes["n5"].syncs = True
    settle(cluster, "n1", "n2", "n3", "n5")


# Changes that were asked for under an earlier layout.

A, B, C, D, E = (RingMember(name) for name in "abcde")
FOUNDED = Layout().bootstrap([A, B, C, D], 1)
LEAVING = follow(FOUNDED, B, C, D)
"""The next layout, in which `a` leaves."""
STAYING = follow(LEAVING, A, B, C, D)
"""The layout after that, in which the leave is cancelled."""
JOINING = follow(FOUNDED, A, B, C, D, E)


class Deciding:
    """A replacement for `LayoutService`. Its layout changes while a change is being proposed."""

    me = A

    def __init__(self, *layouts: Layout) -> None:
        self.layout, *self.later = layouts

    async def propose(self, make: LayoutBuilder, patience: float) -> Layout:
        made = make(self.layout)
        for layout in self.later:
            made = make(layout)
        return made or self.later[-1]


def late(asked: str, *layouts: Layout) -> Layout:
    """Return the result of a change of `a` that was asked for under the first of these layouts."""
    deciding: Any = Deciding(*layouts)
    members = [SimpleNamespace(name=name, liveness="alive") for name in "abcde"]
    changing = HostRemovalService(
        deciding, Mock(members=lambda: members), Mock(max_copies=lambda n: 1)
    )
    work = changing.leave() if asked == "leave" else changing.cancel_leave()
    outcome: list[Any] = []
    Deferred.fromCoroutine(work).addBoth(outcome.append)
    if isinstance(outcome[0], Failure):
        outcome[0].raiseException()
    assert isinstance(outcome[0], Layout)
    return outcome[0]


@pytest.mark.parametrize(
    ("asked", "layouts"),
    [
        ("leave", (FOUNDED, follow(JOINING, B, C, D, E))),
        ("leave", (FOUNDED, STAYING)),
        ("stay", (LEAVING, follow(STAYING, B, C, D))),
    ],
)
def test_a_late_change_is_rejected_if_its_member_was_changed_meanwhile(
    asked: str, layouts: tuple[Layout, ...]
) -> None:
    """A late leave must not undo a cancel, and a late cancel must not undo a newer leave."""
    with pytest.raises(OperationRefused, match="Nothing more was done") as raised:
        late(asked, *layouts)
    assert raised.value.code == "ring_changed"


def test_a_late_change_is_made_if_only_other_members_were_changed() -> None:
    assert late("leave", FOUNDED, JOINING).next_members == (B, C, D, E)


def test_a_change_counts_as_done_if_its_layout_was_already_decided() -> None:
    """The answer of the first attempt was lost."""
    assert late("leave", FOUNDED, LEAVING) == LEAVING


def test_a_node_that_was_paused_during_a_change_does_not_propose_it_afterwards() -> None:
    """The operator has given up by then, and may want something else."""
    cluster, n1 = cluster_of("n1", "n2", "n3", "n4")
    before = n1.view.layout
    for name in ("n3", "n4"):
        cluster.nodes[name].kill()
    cluster.until(lambda: n1.liveness()["n4"] == n1.liveness()["n3"] == "dead", "they are dead")
    asked = Asked(changes(n1).remove("n4"))
    cluster.pass_time(2)
    cluster.start("n3", "n1")
    cluster.schedule.now += 3600
    cluster.until(lambda: asked.done, "it is answered")
    with pytest.raises(NotReady, match="was paused past the deadline"):
        asked.result()
    cluster.pass_time(30)
    assert layouts(cluster) == {before}


def test_a_node_that_is_paused_during_a_vote_does_not_end_it_afterwards() -> None:
    """The others have promised to vote. Their answers wait in its sockets."""
    cluster, n1 = cluster_of("n1", "n2", "n3", "n4")
    before = n1.view.layout
    for other in ("n2", "n3", "n4"):
        cluster.link("n1", other).delay = 0.1
    asked = Asked(changes(n1).leave())
    cluster.pass_time(0.15)
    cluster.schedule.now += 3600
    cluster.until(lambda: asked.done, "it is answered")
    with pytest.raises(NotReady, match="was paused past the deadline"):
        asked.result()
    cluster.pass_time(10)
    assert layouts(cluster) == {before}


def refused_leave(op: type[PeerRequest]) -> tuple[GossipCluster, str]:
    """Return a cluster of three, and the error of n2, which could not leave.

    The other two did not get its requests of type `op`.
    """
    cluster, _ = cluster_of("n1", "n2", "n3")
    links = [cluster.link("n2", other) for other in ("n1", "n3")]
    for link in links:
        link.refuse = lambda sent: NotReady("cut") if isinstance(sent, op) else None
    with pytest.raises(NotReady, match="too few agreed: n1: cut; n3: cut") as raised:
        ask(cluster, changes(cluster.nodes["n2"]).leave(force=True))
    for link in links:
        link.refuse = lambda sent: None
    return cluster, str(raised.value)


def test_a_change_that_failed_does_not_happen_with_the_next_one() -> None:
    """n2 has accepted its leave, but all others say that they have not."""
    cluster, why = refused_leave(LayoutAccept)
    assert why.endswith(MAY_FOLLOW)
    cluster.start("n4", "n1")
    settle(cluster, "n1", "n2", "n3", "n4")


def test_a_change_that_may_have_been_decided_happens_with_the_next_one() -> None:
    """n1 does not answer, and may have accepted the leave of n2 as well."""
    cluster, why = refused_leave(LayoutAccept)
    assert why.endswith(MAY_FOLLOW)
    n1, n2, _ = cluster.up
    n1.drive.hangs = True
    cluster.start("n4", "n3")
    took = cluster.until(lambda: n2.view.layout.role("n2") == "leaving", "n2 leaves")
    assert took < 5


def test_a_change_that_nobody_voted_on_does_not_happen_later() -> None:
    _, why = refused_leave(LayoutPrepare)
    assert MAY_FOLLOW not in why


def test_each_member_reports_the_layout_it_uses_and_the_one_it_has_data_for() -> None:
    cluster, n1 = cluster_of("n1", "n2")
    cluster.start("n3", "n1").syncs = False
    cluster.until(lambda: n1.view.layout.stage == "coming", "n3 is joining")
    cluster.pass_time(3)
    seen, version = n1.view.layouts.progress, n1.view.layout.version
    names = "n1", "n2", "n3", "n9"
    assert [seen.acked_layout(name) for name in names] == [version] * 3 + [0]
    assert [seen.synced_layout(name) == version for name in names] == [True, True, False, False]
    cluster.nodes["n3"].view.layouts.report_synced(TransferReceipt(version - 1))
    assert cluster.nodes["n3"].view.layouts.synced == 0
    cluster.pass_time(3)
    assert n1.view.layout.version == version, "n3 has the data for an earlier layout only"
    cluster.nodes["n3"].view.layouts.report_synced(TransferReceipt(version))
    settle(cluster, "n1", "n2", "n3")


# The progress of a change.


def moving(source: str, target: str) -> Moving:
    return Moving(source, target, 7, 100, 10.0, None)


def test_no_progress_is_reported_without_a_change() -> None:
    assert (
        merge_transfer_reports({"n1": TransferReport(), "n2": TransferReport()})
        == RingChangeStatus()
    )


def test_the_progress_is_the_sum_over_all_members() -> None:
    """The time left is that of the slowest member that can tell it."""
    mine = TransferReport((moving("n2", "n1"),), Progress(1, 4, 1000, 10.0, 30.0), "")
    others = {
        "n2": TransferReport((), None, "n3 is not there."),
        "n3": TransferReport((moving("n1", "n3"),), Progress(2, 6, 500, 10.0, 90.0), ""),
        "n4": TransferReport((), Progress(0, 8, 0, 0.0, None), "It counts its keys first."),
        "n4/2": TransferReport((), None, "Another process of the host waits too."),
    }
    assert merge_transfer_reports({"n1": mine, **others}) == RingChangeStatus(
        waits_for=("n3 is not there.", "Another process of the host waits too."),
        transfers=(moving("n2", "n1"), moving("n1", "n3")),
        bytes=1500,
        seconds_left=90.0,
    )
    assert merge_transfer_reports({"n4": others["n4"]}).seconds_left is None
    assert merge_transfer_reports({"n1": mine}).seconds_left == 30.0


def split(cluster: GossipCluster) -> tuple[TestNode, TestNode]:
    """Return two nodes that are cut off from each other, with a file that both have."""
    n1, n2 = cluster.form("n1", "n2")
    cluster.run(n1.coordinator.create_bucket("b", BucketProperties()))
    cluster.put("n1", "old")
    cluster.apart("n1")
    cluster.until(lambda: n1.liveness()["n2"] == n2.liveness()["n1"] == "dead", "both are dead")
    return n1, n2


@pytest.mark.parametrize("joins", ["", "n1", "n2"])
def test_two_nodes_that_removed_each_other_join_again_with_all_their_files(joins: str) -> None:
    """Each of two nodes may remove the other while the network between them is cut, and then serves
    clients alone. Another node may join either of them."""
    cluster = GossipCluster(serves=True)
    n1, n2 = split(cluster)
    for node, gone in ((n1, "n2"), (n2, "n1")):
        cluster.run(node.changing.remove(gone, force=True))
    cluster.until(lambda: one_ring_at(n1, "n1") and one_ring_at(n2, "n2"), "both are alone")
    for name in ("n1", "n2"):
        cluster.put(name, f"of {name}")
        cluster.put(name, "both", name.encode())
    if joins:
        cluster.start("n3", joins)
        cluster.apart("n2", *(["n3"] if joins == "n2" else []))
        cluster.until(lambda: one_ring_at(cluster.nodes[joins], joins, "n3"), "n3 has joined")
    cluster.heal()
    everybody = tuple(cluster.nodes)
    cluster.until(
        lambda: all(one_ring_at(node, *everybody) for node in cluster.up), "they have one ring", 120
    )
    cluster.pass_time(30)
    for name in everybody:
        assert set(cluster.bodies(name, "both")) == {b"n1", b"n2"}
        assert all(len(cluster.bodies(name, key)) == 1 for key in ("old", "of n1", "of n2"))


def test_two_nodes_that_removed_each_other_may_meet_again_immediately() -> None:
    """Neither is taken out of the ring of the other, where it would lose its own files."""
    cluster = GossipCluster(serves=True)
    for node in (both := split(cluster)):
        cluster.put(node.name, f"of {node.name}", options={"w": 1})
        node.background.runner.pause("transfer")
    for node, gone in zip(both, ("n2", "n1"), strict=True):
        cluster.run(node.changing.remove(gone, force=True))
    cluster.heal()
    cluster.pass_time(20)
    for node in both:
        node.background.runner.resume("transfer")
    cluster.until(lambda: all(one_ring_at(node, "n1", "n2") for node in both), "they have one ring")
    cluster.pass_time(10)
    for node in both:
        assert all(len(cluster.bodies(node.name, key)) == 1 for key in ("old", "of n1", "of n2"))


def one_ring_at(node: TestNode, *names: str) -> bool:
    layout = node.view.layout
    return node.view.joined and layout.stage == "steady" and layout.names() == names


def test_a_node_that_was_removed_by_the_only_other_one_does_not_return() -> None:
    """It has removed nobody, so the others may have forgotten deletes that it missed."""
    cluster = GossipCluster(serves=True)
    n1, n2 = split(cluster)
    cluster.run(n1.changing.remove("n2", force=True))
    cluster.until(lambda: n1.ring() == {"n1"}, "n1 is alone")
    cluster.heal()
    cluster.until(lambda: n2.layout_store.has_left, "n2 hears of it")


def test_node_partitioned_during_decommission_loses_no_file() -> None:
    """Only this node has the file, because it was cut off before, too."""
    cluster = GossipCluster(serves=True)
    n1, _, _, n4 = cluster.form("n1", "n2", "n3", "n4")
    cluster.run(n1.coordinator.create_bucket("b", BucketProperties()))
    for node in cluster.up:
        for name in ("handoff", "antientropy"):
            node.background.runner.pause(name)
    cluster.apart("n4")
    cluster.until(lambda: set(n4.liveness().values()) == {"dead"}, "n4 is alone")
    cluster.put("n4", "k", options={"w": 1})
    cluster.heal()
    cluster.until(lambda: n1.view.is_healthy("n4") and n4.view.is_healthy("n1"), "n4 is back")
    n4.background.runner.pause("transfer")
    cluster.until(cluster.whole, "all are healthy")
    cluster.run(n4.changing.leave())
    cluster.until(lambda: n1.view.layout.stage == "coming", "n1 knows it")
    cluster.apart("n4")
    cluster.pass_time(20)
    assert n1.view.layout.stage == "coming"
    (why,) = n1.changing.layouts.waits_for()
    assert why.startswith("n4 must hand over data before leaving. n4 is down. Start it again.")
    cluster.heal()
    n4.background.runner.resume("transfer")
    cluster.until(lambda: one_ring_at(n1, "n1", "n2", "n3"), "n4 is out")
    assert len(cluster.bodies("n1", "k")) == 1


def test_a_leave_that_waits_for_a_dead_member_can_be_cancelled_to_remove_that_one() -> None:
    """Without the dead one, too few owners of the other files would stay."""
    cluster = GossipCluster(serves=True)
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    cluster.run(n1.coordinator.create_bucket("b", BucketProperties(n=1)))
    cluster.run(n1.coordinator.create_bucket("c", BucketProperties()))
    n2.kill()
    cluster.until(lambda: n1.liveness()["n2"] == n3.liveness()["n2"] == "dead", "n2 is dead")
    cluster.run(n3.changing.leave(force=True))
    cluster.pass_time(10)
    (why,) = n1.changing.layouts.waits_for()
    assert "Only n2 can take over" in why
    with pytest.raises(OperationRefused) as refused:
        cluster.run(n1.changing.remove("n2", force=True))
    assert str(refused.value).endswith("Or cancel their departure first: `dynamo ring cancel n3`.")
    cluster.run(n3.changing.cancel_leave())
    cluster.pass_time(1)
    cluster.run(n1.changing.remove("n2", force=True))
    cluster.until(lambda: one_ring_at(n1, "n1", "n3"), "n2 is out")


def test_empty_node_replaces_the_dead_peer_of_a_leaving_member() -> None:
    """The dead one cannot be removed, because it was to be the last member."""
    cluster = GossipCluster(serves=True)
    n1, n2 = cluster.form("n1", "n2")
    cluster.run(n1.coordinator.create_bucket("b", BucketProperties()))
    cluster.put("n1", "k")
    n2.background.runner.pause("transfer")
    cluster.run(n2.changing.leave(force=True))
    n1.kill()
    cluster.until(lambda: n2.liveness()["n1"] == "dead", "n1 is dead")
    with pytest.raises(
        OperationRefused, match="start an empty node under the name n1, which copies"
    ):
        cluster.run(n2.changing.remove("n1", force=True))
    n1 = cluster.start("n1", "n2", wipe=True)
    cluster.until(lambda: n1.view.joined, "n1 is back")
    n2.background.runner.resume("transfer")
    cluster.until(lambda: one_ring_at(n1, "n1"), "n2 has left")
    assert len(cluster.bodies("n1", "k")) == 1
