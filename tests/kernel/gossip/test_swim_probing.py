"""Probes of other members, and their effect on suspicions and on the node's health score.

Many cases are those of memberlist's state_test.go and net_test.go. A reference such as serf#115 is
an issue of that project on GitHub.
"""

from typing import Any

import attrs
import pytest

from dynamo.kernel.gossip.swim import suspicion
from dynamo.kernel.gossip.swim.effects import OperatorNotice, ProbeByStream, StartPushPull
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, Update
from dynamo.kernel.gossip.swim.messages import Ack, GossipMessage, Nack, Ping, PingRequest
from dynamo.kernel.gossip.swim.settings import LAN
from tests.support.swim_machine import Bed, events, origin, record, sent, told

SUSPECT = Liveness.SUSPECT
HELPERS = [record(name) for name in ("h1", "h2", "h3")]
PLAIN = attrs.evolve(LAN, lifeguard=False)


def bed_with(*members: MemberRecord, **more: Any) -> Bed:
    """Return a machine that knows these members and has no updates to send."""
    bed = Bed(attrs.evolve(LAN, **more)).know(*members)
    bed.swim.disseminator.rumours.clear()
    return bed


def ack(bed: Bed, member: MemberRecord, number: int) -> None:
    """Let the member answer a ping."""
    bed.receive(Ack(origin(member), number), member.address)


def test_an_answered_ping_ends_the_probe() -> None:
    """No helper is asked, and nobody is suspected."""
    bed = bed_with(record("b"))
    ping = bed.until_ping("b")
    ack(bed, record("b"), ping.number)
    effects = bed.run(0.75)
    assert sent(effects, PingRequest) == []
    assert bed.liveness("b") == "alive"


def test_a_ping_is_answered_to_the_address_that_it_came_from() -> None:
    """The answer has the number of the ping."""
    bed = bed_with(record("b"))
    me = bed.swim.me
    effects = bed.receive(Ping(origin(record("b")), 77, me.name, me.identity), "10.0.0.9:4444")
    assert sent(effects) == [("10.0.0.9:4444", Ack(origin(me), 77))]


def test_a_ping_for_another_name_is_answered_too() -> None:
    """So the sender learns at once that another member has this address now."""
    bed = bed_with(record("b"))
    ((_, answer),) = sent(bed.receive(Ping(origin(record("b")), 5, "somebody", 1)))
    assert answer.origin.name == "me"


def test_a_busy_cluster_waits_longer_but_still_detects_a_failure() -> None:
    bed = bed_with(record("b"), record("c"))
    bed.until_ping("b")
    bed.patience_s = 3.0
    assert sent(bed.run(1.2), PingRequest) == []
    assert sent(bed.run(1.7), PingRequest)
    assert bed.liveness("b") == "alive"
    bed.run(6.0)
    assert bed.liveness("b") == "suspect"
    bed.run(0.2)
    assert bed.liveness("b") == "dead"


def test_a_member_that_does_not_respond_is_suspected() -> None:
    """Helpers and TCP are tried before that."""
    bed = bed_with(record("b"), *HELPERS)
    bed.until_ping("b")
    effects = bed.run(LAN.probe_timeout + 0.01)
    asked = [m for _, m in sent(effects, PingRequest) if isinstance(m, PingRequest)]
    assert {m.target for m in asked} == {"b"}
    assert len(asked) == LAN.indirect_probes
    assert [e.member.name for e in effects if isinstance(e, ProbeByStream)] == ["b"]
    effects = bed.run(LAN.probe_deadline - LAN.probe_timeout)
    assert ("suspected", "b") in events(effects)


def test_a_failed_probe_of_a_suspect_confirms_the_suspicion() -> None:
    """The other members are told of this confirmation."""
    members = [record("b"), *HELPERS, record("x")]
    bed = bed_with(*members, confirmations=3)
    ping = bed.until_ping("b")
    bed.hear(Update(record("b", 1, SUSPECT), "x"))
    before = bed.swim.liveness.suspicions["b"].ends_at
    effects = bed.run(LAN.probe_deadline)
    assert ping.target == "b"
    assert bed.swim.liveness.suspicions["b"].ends_at < before
    accusers = {u.source for _, m in sent(effects) for u in m.updates if u.member.name == "b"}
    assert "me" in accusers


def test_a_suspect_is_declared_dead_when_the_suspicion_ends() -> None:
    bed = bed_with(record("b"), record("c"))
    bed.hear(Update(record("b", 1, SUSPECT), "c"))
    low, _ = suspicion.timeout_bounds(LAN, 3)
    bed.run(low - 0.01)
    assert bed.liveness("b") == "suspect"
    bed.run(0.02)
    assert bed.liveness("b") == "dead"


def test_confirmations_shorten_a_suspicion() -> None:
    """Without them it lasts the longest time, and with all of them the shortest."""
    for sources, share in ((["x"], 6.0), (["x", "h1", "h2", "h3"], 1.0)):
        bed = bed_with(record("b"), *HELPERS, record("x"))
        low, _ = suspicion.timeout_bounds(LAN, bed.swim.table.running_count)
        for source in sources:
            bed.hear(Update(record("b", 1, SUSPECT), source))
        running = bed.swim.liveness.suspicions["b"]
        assert running.ends_at - running.started_at == pytest.approx(share * low)


def test_a_member_that_answers_only_over_tcp_stays_alive() -> None:
    """The node reports the blocked UDP port once, and sends its updates over TCP."""
    bed = bed_with(record("b"), *HELPERS)
    notices = []
    for _ in range(3):
        ping = bed.until_ping("b")
        bed.run(LAN.probe_timeout + 0.01)
        effects = bed.swim.stream_probe_ended(bed.now, ping.number, "answered")
        notices += [e for e in effects if isinstance(e, OperatorNotice)]
        assert StartPushPull("b:7000", "b") in effects
    assert notices == [OperatorNotice("udp_blocked", "b")]
    assert bed.liveness("b") == "alive"
    ping = bed.until_ping("b")
    ack(bed, record("b"), ping.number)
    assert bed.swim.table.get("b").is_udp_blocked is False  # type: ignore[union-attr]


def test_probes_over_tcp_can_be_switched_off() -> None:
    bed = bed_with(record("b"), *HELPERS, stream_probe=False)
    bed.until_ping("b")
    assert not [e for e in bed.run(0.5) if isinstance(e, ProbeByStream)]


def test_a_refused_connection_ends_the_probe_early() -> None:
    """Helpers still get the time of a round trip, because they may reach the member."""
    bed = bed_with(record("b"), *HELPERS)
    ping = bed.until_ping("b")
    bed.run(LAN.probe_timeout)
    bed.swim.stream_probe_ended(bed.now, ping.number, "refused")
    bed.run(0.05)
    assert bed.liveness("b") == "alive"
    bed.run(0.06)
    assert bed.liveness("b") == "suspect"
    assert bed.swim.health_score == 0


def test_a_failed_connection_changes_nothing() -> None:
    """Unlike a refused one, it does not show that the process is gone."""
    bed = bed_with(record("b"))
    ping = bed.until_ping("b")
    assert bed.swim.stream_probe_ended(bed.now, ping.number, "failed") == []
    assert bed.swim.stream_probe_ended(bed.now, 1, "answered") == []


def test_a_member_is_dead_if_another_one_answers_at_its_address() -> None:
    """No suspicion comes before that (serf#115, memberlist#241)."""
    bed = bed_with(record("b"), *HELPERS)
    ping = bed.until_ping("b")
    effects = bed.receive(Ack(origin(record("new", 3)), ping.number), "b:7000")
    assert ("failed", "b") in events(effects)
    bed = bed_with(record("b"))
    ping = bed.until_ping("b")
    effects = bed.swim.stream_probe_ended(bed.now, ping.number, "other")
    assert ("failed", "b") in events(effects)


def test_a_member_that_moved_is_not_declared_dead() -> None:
    """Another member answers at its old address, but it has announced a new one in the meantime."""
    bed = bed_with(record("b"))
    ping = bed.until_ping("b")
    bed.hear(Update(record("b", 2, address="b2:1")))
    bed.receive(Ack(origin(record("new", 3)), ping.number), "b:7000")
    assert bed.liveness("b") == "alive"


def test_probes_change_the_health_score() -> None:
    """A failed probe costs one point for each helper that did not answer. A successful probe gives
    one point back."""
    bed = bed_with(record("b"), *HELPERS)
    bed.until_ping("b")
    bed.run(LAN.probe_deadline)
    assert bed.swim.health_score == 3
    start = bed.now
    while not sent(bed.run(0.05), Ping):
        assert bed.now - start < 5
    target = bed.until_ping("h1", 200)
    before = bed.swim.health_score
    ack(bed, HELPERS[0], target.number)
    assert bed.swim.health_score == before - 1


def test_each_helper_that_does_not_respond_costs_one_point_of_health() -> None:
    bed = bed_with(record("b"), *HELPERS)
    ping = bed.until_ping("b")
    bed.run(LAN.probe_timeout)
    for helper in HELPERS[:2]:
        bed.receive(Nack(origin(helper), ping.number), helper.address)
    bed.run(LAN.probe_deadline - LAN.probe_timeout)
    assert bed.swim.health_score == 1
    assert bed.liveness("b") == "suspect"


def test_a_node_stays_healthy_if_all_helpers_send_a_nack() -> None:
    """The probed member is the problem then. In memberlist, nacks arrive too late for this
    (swift-cluster-membership#6, #14)."""
    bed = bed_with(record("b"), *HELPERS)
    ping = bed.until_ping("b")
    bed.run(LAN.probe_timeout)
    for helper in HELPERS:
        bed.receive(Nack(origin(helper), ping.number), helper.address)
    bed.run(LAN.probe_deadline - LAN.probe_timeout)
    assert (bed.liveness("b"), bed.swim.health_score) == ("suspect", 0)


def test_a_failed_probe_without_helpers_costs_one_point_of_health() -> None:
    bed = bed_with(record("b"))
    bed.until_ping("b")
    bed.run(LAN.probe_deadline)
    assert bed.swim.health_score == 1


def test_a_suspect_is_told_of_the_suspicion() -> None:
    """Both pings and acks to it contain the accusation, so that it can refute at once."""
    bed = bed_with(record("b"), record("c"))
    effects = bed.hear(Update(record("b", 1, SUSPECT), "c"))
    ((address, ping),) = sent(effects, Ping)
    assert address == "b:7000"
    assert ping.updates == (Update(record("b", 1, SUSPECT), "c"),)
    bed.swim.disseminator.rumours.clear()
    me = bed.swim.me
    effects = bed.receive(Ping(origin(record("b")), 3, me.name, me.identity))
    assert told(effects) == [record("b", 1, SUSPECT)]


@pytest.mark.long
def test_a_few_members_probe_an_accused_member_immediately() -> None:
    """In a large cluster, these are about twice as many as are needed to confirm the suspicion."""
    looked, beds = 0, 200
    for seed in range(5000, 5000 + beds):
        bed = Bed(seed=seed).know(*[record(f"m{i}") for i in range(59)])
        looked += len(sent(bed.hear(Update(record("m3", 1, SUSPECT), "m4")), Ping))
    assert beds * 3 / 60 < looked < beds * 9 / 60


def test_lifeguard_can_be_switched_off() -> None:
    """This is for comparisons. Plain SWIM has no nacks, no health score and no probes over TCP."""
    bed = Bed(PLAIN).know(record("b"), *HELPERS)
    bed.swim.disseminator.rumours.clear()
    ping = bed.until_ping("b")
    effects = bed.run(LAN.probe_deadline)
    assert sent(effects, PingRequest)
    assert not [e for e in effects if isinstance(e, ProbeByStream)]
    assert bed.swim.health_score == 0
    assert ping.updates == ()
    relay = PingRequest(origin(HELPERS[0]), 9, "b", 98, "b:7000", 400)
    assert not sent(bed.receive(relay) + bed.run(1.0), Nack)


def test_late_and_unknown_responses_are_ignored() -> None:
    bed = bed_with(record("b"), *HELPERS)
    ping = bed.until_ping("b")
    bed.run(LAN.probe_deadline)
    ack(bed, record("b"), ping.number)
    bed.receive(Nack(origin(record("h1")), ping.number))
    assert bed.liveness("b") == "suspect"


def test_a_new_incarnation_during_a_probe_prevents_the_suspicion() -> None:
    """The member must have been up to announce it."""
    bed = bed_with(record("b"), *HELPERS)
    bed.until_ping("b")
    bed.hear(Update(record("b", 2)))
    bed.run(LAN.probe_deadline)
    assert bed.liveness("b") == "alive"


def test_a_node_that_was_paused_accuses_nobody() -> None:
    """Deadlines from before the pause do not count (CASSANDRA-9183)."""
    for pause in (1.0, 7.0, 60.0):
        bed = bed_with(record("b"), *HELPERS)
        ping = bed.until_ping("b")
        bed.hear(Update(record("h1", 1, SUSPECT), "h2"))
        bed.now += pause
        effects = bed.swim.tick(bed.now)
        assert events(effects) == []
        assert [e.code for e in effects if isinstance(e, OperatorNotice)] == ["stalled"]
        ack(bed, record("b"), ping.number)
        bed.run(0.2)
        assert (bed.liveness("b"), bed.liveness("h1")) == ("alive", "suspect")
        assert bed.swim.counters["stalls"] == 1


def test_a_pause_does_not_shorten_a_suspicion() -> None:
    """This holds even if confirmations arrive after the pause."""
    bed = bed_with(record("b"), *HELPERS, record("x"))
    bed.hear(Update(record("b", 1, SUSPECT), "x"))
    bed.now += 60
    bed.swim.tick(bed.now)
    bed.hear(Update(record("b", 1, SUSPECT), "h1"), Update(record("b", 1, SUSPECT), "h2"))
    bed.run(1.0)
    assert bed.liveness("b") == "suspect"


def test_an_answered_request_counts_as_an_answered_ping() -> None:
    """The store tells the machine about its own requests to peers."""
    bed = bed_with(record("b"))
    bed.until_ping("b")
    bed.swim.report_request(bed.now, "b", True)
    bed.run(LAN.probe_deadline)
    assert bed.liveness("b") == "alive"


def test_answered_requests_delay_the_end_of_a_suspicion() -> None:
    """Each answer delays it by the shortest suspicion, but the longest suspicion remains the
    limit."""
    bed = bed_with(record("b"), record("c"))
    bed.hear(Update(record("b", 1, SUSPECT), "c"))
    low, high = suspicion.timeout_bounds(LAN, 3)
    bed.run(low / 2)
    bed.swim.report_request(bed.now, "b", True)
    bed.run(low * 0.9)
    assert bed.liveness("b") == "suspect"
    bed.run(low * 0.2)
    assert bed.liveness("b") == "dead"
    bed = bed_with(record("b"), record("c"))
    bed.hear(Update(record("b", 1, SUSPECT), "c"))
    for _ in range(int(high / 0.5) + 1):
        bed.swim.report_request(bed.now, "b", True)
        bed.run(0.5)
    assert bed.liveness("b") == "dead"


def test_a_failed_request_starts_a_probe_immediately() -> None:
    """There is at most one such probe in each interval. The failed request alone does not make the
    member suspect."""
    bed = bed_with(*[record(f"m{i}") for i in range(30)])
    effects = bed.swim.report_request(bed.now, "m7", False)
    assert [m.target for _, m in sent(effects, Ping) if isinstance(m, Ping)] == ["m7"]
    assert events(effects) == []
    bed.run(0.8)
    assert sent(bed.swim.report_request(bed.now, "m7", False), Ping) == []
    assert bed.swim.report_request(bed.now, "nobody", False) == []


def test_a_dead_member_that_answers_a_request_is_told_so() -> None:
    """The node sends a ping that says the member is dead, so that it can refute."""
    bed = bed_with(record("b", 1, Liveness.DEAD), record("c"))
    bed.swim.disseminator.rumours.clear()
    effects = bed.swim.report_request(bed.now, "b", True)
    assert told(effects) == [record("b", 1, Liveness.DEAD)]
    assert bed.swim.report_request(bed.now, "b", True) == []
    assert sent(bed.swim.report_request(bed.now, "b", False)) == []


def test_a_dead_member_that_sends_a_message_is_told_so() -> None:
    """The answer says that the member is dead, so that it can refute."""
    bed = bed_with(record("b", 1, Liveness.DEAD), record("c"))
    bed.run(40)
    effects = bed.receive(GossipMessage(origin(record("b"))), "b:7000")
    assert told(effects) == [record("b", 1, Liveness.DEAD)]
