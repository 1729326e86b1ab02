"""The view that a node has of the other members: their health, the ring, and the events that it
reports."""

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from dynamo.errors import NotReady
from dynamo.kernel.gossip.swim import reminders
from dynamo.kernel.gossip.swim.effects import MemberChanged, OperatorNotice
from dynamo.kernel.membership.gossip_host import EVENTS_MAX
from dynamo.kernel.membership.handshake import SUSPECT_S
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.ring.layout.layout import Layout, without_members
from dynamo.runtime.pause_detector import LONG_PAUSE_S
from tests.support.cluster import GossipCluster
from tests.support.cluster_node import Drive, TestNode
from tests.support.swim_machine import record


def made(name: str) -> Bucket:
    return Bucket(name).create(1, 1, BucketProperties())


# The health of members.


def test_a_suspected_member_is_suspect_until_it_is_dead() -> None:
    """Requests still go to a suspect member, but nothing depends on its answer alone."""
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    view = n1.view
    assert (view.is_healthy("n2"), view.is_suspected("n2")) == (True, False)
    cluster.nodes["n2"].kill()
    cluster.until(lambda: view.suspected_members() == ["n2"], "n2 is suspected")
    assert (view.is_healthy("n2"), view.is_suspected("n2")) == (False, True)
    cluster.until(lambda: n1.liveness()["n2"] == "dead", "n2 is dead")
    assert (view.is_healthy("n2"), view.is_suspected("n2")) == (False, False)
    assert view.is_healthy("n1")
    assert not view.is_healthy("nobody")
    assert not view.is_suspected("nobody")


def test_a_member_is_suspect_for_a_second_after_a_failed_request() -> None:
    """Further failures prolong this. It ends by itself if gossip finds the member alive."""
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    cluster.pass_time(20)
    revision = n1.view.revision
    n1.view.report_request("n2", False)
    assert n1.view.is_suspected("n2")
    assert n1.view.revision == revision + 1
    cluster.pass_time(SUSPECT_S / 2)
    n1.view.report_request("n2", False)
    cluster.pass_time(SUSPECT_S * 0.9)
    assert n1.view.is_suspected("n2")
    assert n1.view.revision == revision + 1
    cluster.pass_time(SUSPECT_S * 0.2)
    assert n1.view.is_healthy("n2")
    assert n1.view.revision == revision + 2
    assert n1.liveness()["n2"] == "alive"
    n1.view.report_request("nobody", False)
    assert n1.view.revision == revision + 2


def test_a_returning_member_is_healthy_once_bucket_states_were_exchanged() -> None:
    """Before that, either side may not know a bucket of the other. Only then are watchers told of
    the return."""
    cluster = GossipCluster()
    n1, n2, _ = cluster.form("n1", "n2", "n3")
    n2.kill()
    cluster.until(lambda: n1.liveness()["n2"] == "dead", "n2 is dead")
    n1.buckets.merge([made("b")])
    cluster.pass_time(1)
    n2 = cluster.start("n2", "n1")
    n2.mute = True
    cluster.until(lambda: n1.liveness()["n2"] == "alive", "n2 is back")
    cluster.pass_time(2)
    assert not n1.view.is_healthy("n2")
    assert "n2" in n1.view.hint_holders()
    cluster.pass_time(3)
    assert not n1.view.is_suspected("n2"), "nothing waits for it any more"
    assert "n2" not in n1.view.hint_holders()
    told: list[tuple[str, str]] = []
    n1.view.watch_members(lambda name, liveness: told.append((name, liveness)))
    n2.mute = False
    cluster.until(lambda: n1.view.is_healthy("n2"), "n2 is healthy")
    assert told == [("n2", "alive")]
    assert n2.buckets.digest() == n1.buckets.digest()
    assert "b" in n2.buckets.states


def test_a_returning_node_knows_who_holds_hints_for_it_until_they_are_delivered() -> None:
    cluster = GossipCluster()
    n1, n2, _ = cluster.form("n1", "n2", "n3")
    n1.kill()
    n2.records.hints.counts["n1"] = 2
    cluster.pass_time(1)
    n1 = cluster.start("n1", "n2")
    cluster.until(cluster.whole, "n1 is back")
    cluster.pass_time(5)
    assert n1.view.hint_holders() == ("n2",)
    n2.records.hints.counts["n1"] = 0
    assert cluster.until(lambda: n1.view.hint_holders() == (), "all hints are delivered") < 0.5


def test_a_node_that_was_declared_dead_asks_for_hints() -> None:
    """After a network fault the others may have kept hints for it, even if it always saw them as
    alive."""
    cluster = GossipCluster()
    n1, n2, _ = cluster.form("n1", "n2", "n3")
    cluster.pass_time(5)
    n2.records.hints.counts["n1"] = 2
    n1.view.gossip_host.log_notice(OperatorNotice("refuted", "dead", "rumour from n2"))
    assert n1.view.hint_holders() == ("n2", "n3")
    cluster.pass_time(1)
    assert n1.view.hint_holders() == ("n2",)


@pytest.mark.parametrize("profile", ["lan", "wan"])
def test_a_node_knows_that_its_process_stalled(profile: str) -> None:
    """Requests that waited may be read before any timer is called, or after it."""
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3", gossip={"profile": profile})
    n1.pauses.start()
    cluster.pass_time(10)
    assert not n1.view.check_stale()
    cluster.schedule.now += 2.0
    assert n1.view.check_stale()
    cluster.pass_time(10)
    assert not n1.view.check_stale()
    cluster.schedule.now += 2.0
    cluster.pass_time(0.1)
    assert n1.view.check_stale()


def test_a_pause_that_is_shorter_than_a_reminder_needs_no_catch_up() -> None:
    assert round((reminders.TRANSMISSIONS_MAX - 1) * reminders.RETRANSMIT_MIN_S, 3) >= LONG_PAUSE_S
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    cluster.pass_time(10)
    n1.pauses.start()
    cluster.schedule.now += LONG_PAUSE_S - 0.05
    assert n1.view.check_missed_writes()
    assert not n1.view.check_stale()
    cluster.schedule.now += 0.1  # The same reactor iteration continues.
    assert n1.view.check_stale()


def test_node_that_stalled_twice_knows_the_latest_buckets_when_it_has_caught_up() -> None:
    """The answers to its first questions waited in its sockets during the second pause."""
    cluster = GossipCluster()
    n1, n2, _ = cluster.form("n1", "n2", "n3")
    n1.pauses.start()
    cluster.pass_time(10)
    for name in ("n2", "n3"):
        link = cluster.link("n1", name)
        link.delay, link.jitter = 0.01, 0.0
    cluster.schedule.now += 2.0
    assert n1.view.check_stale()
    known = list[bool]()
    Deferred.fromCoroutine(n1.view.catch_up()).addCallback(
        lambda _: known.append("b" in n1.buckets.states)
    )
    cluster.pass_time(0.015)
    n2.buckets.merge([made("b")])
    cluster.pass_time(0.004)
    assert "b" in n2.buckets.states
    cluster.schedule.now += 2.0
    assert n1.view.check_stale()
    cluster.pass_time(0.2)
    assert known == [True]
    assert Deferred.fromCoroutine(n1.view.catch_up()).called, "each member is asked once"


def test_a_request_whose_client_has_left_does_not_go_on_after_the_catch_up() -> None:
    cluster = GossipCluster()
    n1, _ = cluster.form("n1", "n2")
    n1.pauses.start()
    cluster.pass_time(10)
    cluster.link("n1", "n2").delay = 0.01
    cluster.schedule.now += 2.0
    assert n1.view.check_stale()
    outcomes = []
    Deferred.fromCoroutine(n1.view.require_metadata()).addBoth(outcomes.append).cancel()
    assert [outcome.type for outcome in outcomes] == [CancelledError]
    cluster.pass_time(0.2)
    assert not n1.view.peers.awaiting_handshake


def test_a_node_does_not_wait_for_an_unresponsive_member_when_it_catches_up() -> None:
    cluster = GossipCluster()
    n1, _, n3 = cluster.form("n1", "n2", "n3")
    n1.pauses.start()
    cluster.pass_time(10)
    n3.mute = True
    cluster.schedule.now += 2.0
    assert n1.view.check_stale()
    caught_up = Deferred.fromCoroutine(n1.view.catch_up())
    cluster.pass_time(0.9)
    assert not caught_up.called
    cluster.pass_time(0.2)
    assert caught_up.called


def test_catch_up_ends_despite_a_rounding_remainder(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The moment is too short to be added to the time."""
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    waits = list[float]()

    async def ask(names: object, seconds: float) -> None:
        waits.append(seconds)
        assert len(waits) < 5
        cluster.schedule.now += seconds

    cluster.schedule.now = 1023.9283554482596
    n1.view.peers.awaiting_handshake.add("n2")
    monkeypatch.setattr(n1.view, "_handshake_with", ask)
    cluster.run(n1.view.catch_up())
    assert waits == [1.0]


def test_a_new_node_expects_no_hints_from_a_dead_member() -> None:
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    cluster.nodes["n3"].kill()
    cluster.until(lambda: n1.liveness()["n3"] == "dead", "n3 is dead")
    n4 = cluster.start("n4", "n1")
    cluster.until(lambda: n4.liveness().get("n3") == "dead", "n4 has heard")
    cluster.pass_time(2)
    assert n4.view.hint_holders() == ()
    assert n4.view.joined


# The ring.


def test_a_stopped_node_stays_in_the_ring() -> None:
    """The others report that it left, not a failure. A node that restarts meanwhile sees the
    same."""
    cluster = GossipCluster()
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    version = n1.view.ring.version
    n3.stop()
    cluster.pass_time(5)
    for node in (n1, n2):
        assert node.liveness()["n3"] == "left"
        assert node.happened("failed") == node.happened("suspected") == []
        assert node.view.ring.version == version
    n2 = cluster.start("n2", "n1")
    cluster.until(lambda: n2.view.joined, "n2 serves")
    cluster.pass_time(5)
    assert n2.liveness()["n3"] == "left"
    assert n2.view.hint_holders() == ()
    assert n2.view.ring.version == version
    cluster.start("n3", "n1")
    cluster.until(cluster.whole, "n3 is back")
    assert n1.view.ring.version == version


def test_an_empty_node_can_replace_a_dead_one_without_a_ring_change() -> None:
    """It starts with the dead node's name, at another address."""
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    version = n1.view.ring.version
    cluster.nodes["n3"].kill()
    cluster.until(lambda: n1.liveness()["n3"] == "dead", "n3 is dead")
    assert n1.view.ring.version == version
    new = cluster.start("n3", "n1", address="10.0.9.9:7000", drive=Drive())
    while not (n1.view.is_healthy("n3") and new.view.joined):
        cluster.pass_time(0.01)
        assert n1.view.ring.version == version
    cluster.until(cluster.whole, "all know")
    assert new.node_state.actor == "n3~2"
    assert new.view.ring.version == version


def test_a_removed_node_serves_until_the_others_have_its_data() -> None:
    """Then it is out of the ring, and its status says so."""
    cluster = GossipCluster()
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    n2.syncs = False
    take_out(n3, "n3")
    cluster.pass_time(3)
    assert n1.ring() == {"n1", "n2", "n3"}
    assert n3.view.joined
    n2.syncs = True
    cluster.until(lambda: n1.ring() == n2.ring() == {"n1", "n2"}, "n3 is out")
    cluster.until(lambda: n1.view.layout.stage == "steady", "it is done")
    cluster.until(lambda: not n3.view.joined, "n3 knows")
    assert "not in the ring any more" in n3.view.not_joined_reason()
    assert n3.layout_store.has_left


def test_a_new_node_has_the_same_ring_as_the_others_though_a_member_is_stopped() -> None:
    """Then a dead member is removed. This fails until a majority of the members is up."""
    cluster = GossipCluster()
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    n3.stop()
    cluster.pass_time(3)
    n4 = cluster.start("n4", "n2")
    cluster.until(cluster.whole, "n4 has joined")
    assert n4.ring() == n1.ring() == {"n1", "n2", "n3", "n4"}
    assert n4.liveness()["n3"] == "left"
    assert n4.view.hint_holders() == ()
    cluster.until(lambda: n1.view.layout.stage == "steady", "n4 is in the ring")
    n2.kill()
    cluster.until(lambda: n4.liveness()["n2"] == "dead", "n2 is dead")
    cluster.pass_time(2)
    asked = take_out(n1, "n2")
    cluster.pass_time(20)
    failure = asked.result
    assert isinstance(failure, Failure)
    assert failure.check(NotReady), "half of the members are no majority"
    asked.addErrback(lambda _: None)
    cluster.start("n3", "n1")
    cluster.until(cluster.whole, "n3 is back")
    take_out(n1, "n2")
    cluster.until(lambda: n4.ring() == n1.ring() == {"n1", "n3", "n4"}, "n2 is out")
    assert "n2" in {m.name for m in n1.view.members()}
    cluster.until(lambda: n1.view.layout.stage == "steady", "n2 gets no more writes")
    assert "n2" not in {m.name for m in n1.view.members()}


def take_out(by: TestNode, name: str) -> Deferred[Layout]:
    """Ask for the removal of a member, as an operator does."""

    def make(base: Layout) -> Layout | None:
        return base.change(without_members(base.next_members, name), removed=name)

    return Deferred.fromCoroutine(by.view.layouts.propose(make, 5.0))


# Epochs and events.


def watched(node: TestNode) -> tuple[object, ...]:
    """Return the state whose changes must change `epoch`."""
    view, names = node.view, sorted(node.liveness())
    health = [(n, view.is_healthy(n), view.is_suspected(n)) for n in names]
    return view.layout.version, health, sorted(view.peers.returning)


@pytest.mark.long
def test_the_revision_changes_exactly_when_the_layout_or_a_members_health_changes() -> None:
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")

    def step(seconds: float) -> None:
        before, revision = watched(n1), n1.view.revision

        def is_consistent() -> bool:
            nonlocal before, revision
            last, before = before, watched(n1)
            last_revision, revision = revision, n1.view.revision
            return (last == before) == (last_revision == revision)

        inconsistent = cluster.schedule.run_while(is_consistent, cluster.schedule.now + seconds)
        assert not inconsistent

    step(40)
    Deferred.fromCoroutine(n1.view.refresh())
    step(1)
    n1.view.report_request("n2", False)
    step(2)
    cluster.nodes["n3"].kill()
    step(10)
    cluster.start("n3", "n1")
    step(5)
    cluster.start("n4", "n2")
    step(5)


def test_a_refresh_ends_within_a_second_if_a_member_is_unresponsive() -> None:
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    cluster.nodes["n2"].mute = True
    done = Deferred.fromCoroutine(n1.view.refresh())
    cluster.pass_time(1.01)
    assert done.called
    cluster.pass_time(5)


def test_only_the_last_hundred_events_are_kept() -> None:
    cluster = GossipCluster()
    n1, _ = cluster.form("n1", "n2")
    for incarnation in range(200):
        n1.view.gossip_host.member_changed(
            MemberChanged("suspected", record("x", incarnation), None, "told by n2")
        )
    assert len(n1.view.gossip_host.events) == EVENTS_MAX
    assert n1.view.gossip_host.events[-1].member == "x"


@pytest.mark.long
def test_a_jump_of_the_wall_clock_changes_nothing() -> None:
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    cluster.pass_time(30)
    before = [(len(s.view.gossip_host.events), s.view.revision, s.liveness()) for s in cluster.up]
    for jump in (3600, -7200, 3600):
        cluster.wall.jump(jump)
        cluster.pass_time(60)
    assert [
        (len(s.view.gossip_host.events), s.view.revision, s.liveness()) for s in cluster.up
    ] == before
