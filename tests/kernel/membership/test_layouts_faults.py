"""The ring stays one ring if members are down, cut off, slow, faulty or have lost their disks."""

from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import NotReady
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.ring.layout.layout import LAGGING_ADVICE, Layout
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.wire import control_messages
from tests.support.cluster import GossipCluster
from tests.support.cluster_node import TestNode
from tests.support.rings import Asked, ask, changes, layouts, one_ring, settle, watched


def dead(cluster: GossipCluster, *names: str, for_: TestNode) -> None:
    cluster.until(lambda: all(for_.liveness()[n] == "dead" for n in names), f"{names} are dead")


def bucket(node: TestNode) -> None:
    node.buckets.merge([Bucket("b").create(1, 1, BucketProperties())])


def test_a_lone_member_that_dies_after_its_vote_uses_the_new_ring_before_it_serves() -> None:
    """Its vote has decided that the reads switch to the new ring, so others may use it already."""
    cluster = GossipCluster(11)
    (n1,) = cluster.form("n1")
    settle(cluster)
    adopt = LayoutStore.adopt

    def crash(self: LayoutStore, layout: Layout, **more: bool) -> Deferred[bool]:
        if self is n1.layout_store and layout.stage == "going":
            n1.kill()
            return Deferred()
        return adopt(self, layout, **more)

    with patch.object(LayoutStore, "adopt", crash):
        cluster.start("n2", "n1")
        cluster.until(lambda: not n1.alive, "n1 has died")
    assert n1.view.layout.stage == "coming"
    cluster.apart("n1")
    n1 = cluster.start("n1")
    served: list[str] = []
    while len(served) < 10:
        cluster.pass_time(0.01)
        if n1.view.joined:
            served.append(n1.view.layout.stage)
    assert set(served) == {"going"}
    cluster.heal()
    settle(cluster, "n1", "n2")


# Members that are down or cut off.


@pytest.mark.parametrize("first", ["minority", "majority"])
def test_only_the_majority_side_of_a_split_changes_the_ring(first: str) -> None:
    """Each side wants another change. In the end all members have the ring of the larger side."""
    cluster = GossipCluster(1)
    with watched():
        n1, _, n3, _, _ = cluster.form("n1", "n2", "n3", "n4", "n5")
        settle(cluster)
        before = n1.view.layout
        cluster.apart("n1", "n2")
        dead(cluster, "n5", for_=n1)
        dead(cluster, "n1", for_=n3)
        asked = [Asked(changes(n1).remove("n5")), Asked(changes(n3).remove("n1"))]
        cluster.until(lambda: all(a.done for a in asked), "both are answered")
        with pytest.raises(
            NotReady, match=r"A ring change needs a majority .* too few agreed: (n\d: .*)+"
        ):
            asked[0].result()
        assert n1.view.layout == before
        assert n1.view.joined, "n1 still serves data"
        cluster.until(lambda: n3.view.layout.stage == "steady", "n1 is out")
        assert n3.ring() == {"n2", "n3", "n4", "n5"}
        cluster.heal()
        if first == "minority":
            again = Asked(changes(n1).remove("n5"))
            cluster.until(lambda: again.done, "it is answered")
            assert again.failed
        settle(cluster, "n2", "n3", "n4", "n5")
        assert n1.layout_store.has_left
        assert not n1.view.joined


@pytest.mark.parametrize("has_bucket", [True, False])
def test_a_member_that_missed_a_ring_change_adopts_it_before_it_serves(has_bucket: bool) -> None:
    """It then knows that it may lack records. It may not have heard of any bucket yet."""
    cluster = GossipCluster(2)
    n1, _, n3 = cluster.form("n1", "n2", "n3")
    settle(cluster)
    if has_bucket:
        for node in cluster.up:
            bucket(node)
    cluster.pass_time(0.1)
    old = n3.view.layout.version
    n3.kill()
    dead(cluster, "n3", for_=n1)
    cluster.start("n4", "n1")
    settle(cluster, "n1", "n2", "n3", "n4")
    n3 = cluster.start("n3", "n2")
    n3.refills = False
    assert n3.view.layout.version == old
    cluster.until(lambda: n3.view.joined, "n3 serves")
    assert n3.view.layout == n1.view.layout
    assert n3.node_state.is_refilling
    cluster.pass_time(3)
    now = n1.view.layout.version
    assert n3.view.layouts.acked_layout("n3") == n1.view.layouts.acked_layout("n3") == now
    n3.refills = True
    settle(cluster, "n1", "n2", "n3", "n4")
    assert not n3.node_state.is_refilling


def test_a_member_that_was_down_during_a_pending_change_needs_no_recovery() -> None:
    """The ring has not changed yet, so the member owns what it owned before."""
    cluster = GossipCluster(3)
    n1, _, n3 = cluster.form("n1", "n2", "n3")
    settle(cluster)
    n3.kill()
    dead(cluster, "n3", for_=n1)
    cluster.start("n4", "n1").syncs = False
    cluster.until(lambda: n1.view.layout.stage == "coming", "n4 is coming")
    n3 = cluster.start("n3", "n1")
    cluster.until(lambda: n3.view.joined, "n3 serves")
    assert n3.view.layout == n1.view.layout
    assert not n3.node_state.is_refilling
    cluster.nodes["n4"].syncs = True
    settle(cluster, "n1", "n2", "n3", "n4")


def test_a_member_recovers_its_data_if_the_ring_has_changed_and_is_the_same_again() -> None:
    """Another node took its place for a while. The files of that time have no hints for it."""
    cluster = GossipCluster(4)
    n1, _, n3 = cluster.form("n1", "n2", "n3")
    settle(cluster)
    n3.kill()
    dead(cluster, "n3", for_=n1)
    members = n1.view.layout.members
    n4 = cluster.start("n4", "n1")
    settle(cluster, "n1", "n2", "n3", "n4")
    ask(cluster, changes(n4).leave())
    settle(cluster, "n1", "n2", "n3")
    assert n1.view.layout.members == members
    n3 = cluster.start("n3", "n1")
    n3.refills = False
    cluster.until(lambda: n3.view.joined, "n3 serves")
    assert n3.node_state.is_refilling


def test_a_member_recovers_its_data_if_a_change_was_cancelled_and_begun_again_without_it() -> None:
    """It had its data for the first change. Files that were stored before the second one went only
    to the owners in the old ring."""
    cluster = GossipCluster(4)
    n1, n2, _, _, n5 = cluster.form("n1", "n2", "n3", "n4", "n5")
    settle(cluster)
    for node in cluster.up:
        node.syncs = node is n1
    ask(cluster, changes(n5).leave())
    layouts_of_n1 = n1.view.layouts
    cluster.until(lambda: layouts_of_n1.synced == n2.view.layout.version, "n1 has its data")
    n1.syncs = n1.refills = False
    cluster.apart("n1")
    dead(cluster, "n1", for_=n5)
    ask(cluster, changes(n5).cancel_leave())
    again = ask(cluster, changes(n5).leave())
    cluster.pass_time(1)
    cluster.heal()
    cluster.until(lambda: layouts_of_n1.layout == again, "n1 knows the second change")
    cluster.apart("n1")
    for node in cluster.up:
        node.syncs = node is not n1
    cluster.until(lambda: n2.view.layout.stage == "steady", "n5 is out")
    cluster.heal()
    cluster.until(lambda: layouts_of_n1.layout == n2.view.layout, "n1 knows that, too")
    assert n1.node_state.is_refilling


@pytest.mark.parametrize("is_empty", [True, False])
def test_an_empty_node_stays_although_the_dead_one_of_its_name_is_being_removed(
    is_empty: bool,
) -> None:
    """To start it means to replace the dead one. That one would go, as its operator wants."""
    cluster = GossipCluster(4)
    n1, *_, n4 = cluster.form("n1", "n2", "n3", "n4")
    settle(cluster)
    n4.kill()
    dead(cluster, "n4", for_=n1)
    for node in cluster.up:
        node.syncs = False
    ask(cluster, changes(n1).remove("n4"))
    n4 = cluster.start("n4", "n1", wipe=is_empty)
    cluster.until(lambda: n4.view.joined, "n4 serves")
    cluster.pass_time(5)
    for node in cluster.up:
        node.syncs = True
    settle(cluster, "n1", "n2", "n3", *(["n4"] if is_empty else []))
    assert n4.layout_store.has_left is not is_empty


def test_a_member_that_was_removed_while_it_was_down_never_serves_again() -> None:
    cluster = GossipCluster(4)
    with watched():
        n1, *_ = cluster.form("n1", "n2", "n3", "n4")
        settle(cluster)
        cluster.nodes["n4"].kill()
        dead(cluster, "n4", for_=n1)
        ask(cluster, changes(n1).remove("n4"))
        settle(cluster, "n1", "n2", "n3")
        n4 = cluster.start("n4", "n2")
        served = []
        for _ in range(100):
            cluster.pass_time(0.1)
            served.append(n4.view.joined)
        assert not any(served)
        assert n4.layout_store.has_left
        assert "may have the last copy of some files. Keep its" in n4.view.not_joined_reason()
        assert one_ring(cluster, "n1", "n2", "n3")


def test_a_member_that_has_left_does_not_warn_of_lost_files() -> None:
    """It has handed over all its data before. This is the last that it says."""
    cluster = GossipCluster(4)
    n1, *_, n4, n5 = cluster.form("n1", "n2", "n3", "n4", "n5")
    settle(cluster)
    ask(cluster, changes(n4).leave())
    settle(cluster, "n1", "n2", "n3", "n5")
    cluster.until(lambda: n4.layout_store.has_left, "n4 knows")
    version = n1.view.layout.version
    ask(cluster, changes(n5).leave())
    cluster.until(lambda: n4.view.layout.version > version, "n4 hears of the next change")
    assert "The other members have all its data" in n4.view.not_joined_reason()
    assert "lack" not in n4.view.not_joined_reason()


@pytest.mark.long
def test_the_ring_cannot_change_while_half_of_the_members_are_down() -> None:
    """The present ring still serves data. The change succeeds as soon as one of them is back."""
    cluster = GossipCluster(5)
    n1, n2, _, _ = cluster.form("n1", "n2", "n3", "n4")
    settle(cluster)
    before = n1.view.layout
    for name in ("n3", "n4"):
        cluster.nodes[name].kill()
    dead(cluster, "n3", "n4", for_=n1)
    began = cluster.clock.seconds()
    with pytest.raises(NotReady, match=r"A ring change needs a majority .*n3: .*n4: "):
        ask(cluster, changes(n1).remove("n4"))
    assert cluster.clock.seconds() - began < 10
    assert cluster.start("n5", "n1").view.layout.version == 0
    cluster.pass_time(30)
    assert {n1.view.layout, n2.view.layout} == {before}
    assert n1.view.joined
    assert n2.view.joined
    assert cluster.nodes["n5"].ring() == {"n1", "n2", "n3", "n4"}, "it is no member yet"
    cluster.start("n3", "n1")
    settle(cluster, "n1", "n2", "n3", "n4", "n5")
    ask(cluster, changes(n1).remove("n4"))
    settle(cluster, "n1", "n2", "n3", "n5")


# Members that are slow or faulty.


def test_the_error_names_a_member_that_does_not_respond() -> None:
    cluster = GossipCluster(5)
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    settle(cluster)
    n3.kill()
    dead(cluster, "n3", for_=n1)
    n2.drive.hangs = True
    with pytest.raises(NotReady, match="too few agreed: n2: no answer; n3: "):
        ask(cluster, changes(n1).remove("n3"))


def test_the_second_member_continues_a_change_if_the_first_hangs() -> None:
    """The disk of the first member never answers. The others wait some seconds before
    they go on."""
    cluster = GossipCluster(6)
    with watched():
        n1, n2, _ = cluster.form("n1", "n2", "n3")
        settle(cluster)
        n4 = cluster.start("n4", "n1")
        n4.syncs = False
        cluster.until(lambda: n1.view.layout.stage == "coming", "n4 is coming")
        version = n1.view.layout.version
        cluster.until(
            lambda: all(
                s.view.layouts.acked_layout(name) == version
                for s in cluster.up
                for name in ("n1", "n2", "n3", "n4")
            ),
            "all use it",
        )
        n1.drive.hangs, n4.syncs = True, True
        took = cluster.until(lambda: n2.view.layout.stage == "going", "n2 has taken the step")
        assert 2 < took < 6
        cluster.pass_time(1)
        behind = f"Not yet using layout {version + 1}: n1. {LAGGING_ADVICE}"
        assert n2.view.layouts.waits_for() == [behind]
        cluster.until(lambda: n2.view.layout.stage == "steady", "the others go on without n1", 15)
        assert n1.view.layout.stage == "coming"
        n1.drive.hangs = False
        while n1.drive.waiting:
            n1.drive.waiting.popleft()()
        settle(cluster, "n1", "n2", "n3", "n4", seconds=20)


def test_a_member_keeps_its_layout_while_its_disk_fails() -> None:
    """The node that sends it the new layout gets `NotReady`, and the change goes on without it.
    Once the disk works again, the member learns the new layout by itself."""
    cluster = GossipCluster(7)
    n1, n2, _ = cluster.form("n1", "n2", "n3")
    settle(cluster)
    old = n2.view.layout
    n2.drive.fault = OSError("no space left")
    cluster.start("n4", "n1")
    cluster.until(lambda: n1.view.layout.stage == "coming", "n4 is coming")
    coming = n1.view.layout
    told = n2.local.call(control_messages.LayoutLearn(coming))
    raised: list[object] = []
    told.addErrback(lambda f: raised.append(f.trap(NotReady) and f.value))
    cluster.pass_time(1)
    assert "n2 cannot store a layout of the ring" in str(raised[0])
    cluster.pass_time(20)
    assert (n2.view.layout, n2.view.layouts.acked_layout("n2")) == (old, old.version)
    assert (n1.view.layout.stage, len(n1.view.layout.members)) == ("steady", 4)
    n2.drive.fault = None
    settle(cluster, "n1", "n2", "n3", "n4")


def test_a_member_that_cannot_store_layouts_does_not_propose_without_a_pause() -> None:
    cluster = GossipCluster(7)
    cluster.form("n1", "n2", "n3")
    with patch.object(LayoutStore, "adopt", side_effect=OSError("no space left")) as adopt:
        cluster.start("n2", "n1", node={"weight": 2.0})
        cluster.pass_time(5)
    assert 0 < adopt.call_count < 50


@pytest.mark.long
def test_a_change_that_was_decided_but_not_adopted_is_completed() -> None:
    """n4 dies after most members have accepted it. The next proposal first completes that change,
    and n4 is a member when it is back."""
    cluster = GossipCluster(8)
    with watched() as ledger:
        n1, *_ = cluster.form("n1", "n2", "n3")
        settle(cluster)
        base = n1.view.layout
        n4 = cluster.start("n4", "n1")

        adopt = LayoutStore.adopt

        def crash(self: LayoutStore, layout: Layout, **more: bool) -> Deferred[bool]:
            if self is n4.layout_store and layout.has_member("n4"):
                n4.kill()
                return Deferred()
            return adopt(self, layout, **more)

        with patch.object(LayoutStore, "adopt", crash):
            cluster.until(lambda: not n4.alive, "n4 has died")
        assert layouts(cluster) == {base}
        cluster.start("n5", "n1")
        cluster.until(lambda: n1.view.layout.version == base.version + 2, "n5 is coming")
        (decided,) = ledger.adopted[base.birth, base.version + 1]
        assert [m.name for m in decided.next_members] == ["n1", "n2", "n3", "n4"]
        assert [m.name for m in n1.view.layout.next_members] == ["n1", "n2", "n3", "n4", "n5"]
        cluster.start("n4", "n1")
        settle(cluster, "n1", "n2", "n3", "n4", "n5")


def test_an_abandoned_ballot_does_not_block_the_next_change() -> None:
    """A proposer got the promises of most members and died. The next one uses a higher ballot."""
    cluster = GossipCluster(9)
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    settle(cluster)
    version = n1.view.layout.version + 1
    for node in (n1, n2, n3):
        node.local.call(control_messages.LayoutPrepare(version, (10**6, "n9")))
    cluster.start("n4", "n1")
    settle(cluster, "n1", "n2", "n3", "n4", seconds=20)


@pytest.mark.long
def test_a_second_change_waits_until_all_members_use_the_first() -> None:
    """A member that still serves clients by the older layout would be refused after the
    second change."""
    cluster = GossipCluster(14)
    n1, n2, _ = cluster.form("n1", "n2", "n3")
    settle(cluster)
    used = n2.view.layouts.acked_version
    upload = n2.records.in_flight.enter()
    cluster.start("n4", "n1")
    cluster.until(lambda: n2.view.layout.stage == "coming", "n4 is coming")
    version = n1.view.layout.version
    cluster.start("n5", "n1")
    cluster.pass_time(20)
    with pytest.raises(NotReady, match=f"^n2 must first use layout {version} of the ring"):
        ask(cluster, changes(n1).leave())
    assert (n1.view.layout.version, n2.view.layouts.acked_version) == (version, used)
    n2.records.in_flight.leave(upload)
    settle(cluster, "n1", "n2", "n3", "n4", "n5")


# Members that have lost their disks.


def emptied(cluster: GossipCluster) -> tuple[TestNode, TestNode, TestNode]:
    """Return three members: the third has lost its disk, and the second died before the
    third was back."""
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    settle(cluster)
    for node in cluster.up:
        bucket(node)
    cluster.pass_time(0.1)
    for node in (n2, n3):
        node.kill()
        dead(cluster, node.name, for_=n1)
    n3 = cluster.start("n3", "n1", wipe=True)
    n3.refills = False
    cluster.until(lambda: n3.view.joined, "n3 serves")
    assert n3.node_state.is_refilling
    return n1, n2, n3


def test_a_vote_after_a_lost_disk_counts_only_if_all_members_vote() -> None:
    """The member's earlier promises were lost with its disk."""
    cluster = GossipCluster(10)
    n1, n2, n3 = emptied(cluster)
    before = n1.view.layout
    with pytest.raises(
        NotReady, match="n3: may have lost an earlier vote, so all members must vote"
    ):
        ask(cluster, changes(n1).leave())
    said: list[Any] = []
    for op in (
        control_messages.LayoutPrepare(before.version + 1, (99, "n1")),
        control_messages.LayoutAccept((99, "n1"), before.renew()),
    ):
        n3.local.call(op).addCallback(said.append)
    cluster.pass_time(0.1)
    assert [(reply.yes, reply.forgot) for reply in said] == [(True, True), (True, True)]
    n2 = cluster.start("n2", "n1")
    cluster.until(lambda: n1.view.layout.version > before.version, "the others have voted")
    assert n1.view.layout.members == before.members
    assert n3.node_state.is_refilling, "for its vote it need not have its data back"
    settle(cluster)
    n2.kill()
    dead(cluster, "n2", for_=n1)
    ask(cluster, changes(n1).remove("n2"))
    settle(cluster, "n1", "n3")


def test_a_dead_member_can_be_removed_if_only_one_member_remembers_its_votes() -> None:
    """The operator says that the dead member is gone for good. If its vote were needed, it could
    never be removed, and the recovery of the other member would wait for it for ever."""
    cluster = GossipCluster(10)
    n1, _, n3 = emptied(cluster)
    ask(cluster, changes(n1).remove("n2"))
    settle(cluster, "n1", "n3")
    n3.refills = True
    cluster.pass_time(1)
    assert not n3.node_state.is_refilling


def test_dead_members_are_removed_together_if_too_few_remember_their_votes() -> None:
    """Each alone would need the vote of the other. Five replicas then become three."""
    cluster = GossipCluster(10)
    with watched():
        n1, _, n3, n4, n5 = cluster.form("n1", "n2", "n3", "n4", "n5")
        settle(cluster)
        for node in (n3, n4, n5):
            node.kill()
        dead(cluster, "n3", "n4", "n5", for_=n1)
        n3 = cluster.start("n3", "n1", wipe=True)
        cluster.until(lambda: n3.view.joined, "n3 serves")
        with pytest.raises(NotReady, match="so all members must vote") as raised:
            ask(cluster, changes(n1).remove("n4"))
        assert raised.value.code == "no_consensus"
        assert ask(cluster, changes(n1, 5).remove("n4", "n5", force=True)).removed == ("n4", "n5")
        settle(cluster, "n1", "n2", "n3")


@pytest.mark.parametrize("together", [True, False])
def test_if_a_majority_of_members_have_forgotten_their_votes_all_must_be_up(together: bool) -> None:
    """This happens if the disks of a cluster are restored from backups one by one."""
    cluster = GossipCluster(13)
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    settle(cluster)
    before = n1.view.layout
    for node in (n1, n2):
        node.layout_store.mark_vote_lost()
    if not together:
        n3.kill()
        dead(cluster, "n3", for_=n1)
        cluster.pass_time(10)
        assert n1.view.layout == before
        with pytest.raises(NotReady, match="so all members must vote"):
            ask(cluster, changes(n1).leave())
        n3 = cluster.start("n3", "n1")
    cluster.until(lambda: n1.view.layout.version > before.version, "they have voted")
    settle(cluster)
    n3.kill()
    dead(cluster, "n3", for_=n1)
    ask(cluster, changes(n1).remove("n3"))
    settle(cluster, "n1", "n2")


def test_a_ring_change_does_not_wait_for_a_disk_recovery() -> None:
    """Only nodes that copy records from the recovering node wait for it."""
    cluster = GossipCluster(11)
    cluster.form("n1", "n2", "n3")
    settle(cluster)
    for node in cluster.up:
        bucket(node)
    cluster.pass_time(0.1)
    n3 = cluster.start("n3", "n1", wipe=True)
    n3.refills = False
    cluster.until(lambda: n3.view.joined, "n3 serves")
    cluster.start("n4", "n1")
    settle(cluster, "n1", "n2", "n3", "n4")
    assert n3.node_state.is_refilling


def test_a_node_without_an_actor_name_has_no_vote() -> None:
    """It already knows the layout, but not yet if it has lost its disk."""
    cluster = GossipCluster(12)
    n1, n2, _ = cluster.form("n1", "n2", "n3")
    settle(cluster)
    for node in cluster.up:
        bucket(node)
    cluster.pass_time(0.1)
    n2.mute = True
    n3 = cluster.start("n3", "n1", wipe=True)
    cluster.until(lambda: n3.view.layout.version > 0, "n3 knows the layout")
    cluster.pass_time(2)
    assert n3.node_state.actor == ""
    said: list[Any] = []
    version = n1.view.layout.version + 1
    n3.local.call(control_messages.LayoutPrepare(version, (9, "n1"))).addCallback(said.append)
    cluster.pass_time(0.1)
    assert [reply.yes for reply in said] == [False]


def test_an_emptied_node_recovers_if_its_cluster_finds_it_before_it_bootstraps(monkeypatch) -> None:
    """Without seeds, it has allocated its actor id before it could learn of its lost disk."""
    cluster = GossipCluster()
    n1, n2 = cluster.form("n1", "n2")
    settle(cluster)
    n1.kill()
    monkeypatch.setattr(type(n2.view.processes), "founders", lambda self: ())
    n1 = cluster.start("n1", wipe=True)
    n1.syncs, recoveries = False, []
    n1.layout_store.node_state.refill_watchers.append(lambda: recoveries.append(True))
    cluster.until(lambda: n1.view.layout.version > 0, "n1 has the layout", 60)
    assert recoveries
    assert n1.layout_store.votes_lost_until > 1
