"""Reminders for members that have missed a change, and the health of a member."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.gossip.swim.effects import ReminderEnded, ReminderReceived
from dynamo.kernel.gossip.swim.member import Update
from dynamo.kernel.gossip.swim.messages import Ack, Reminder
from dynamo.kernel.membership.peer_health import HealthObservation, PeerHealth
from tests.support.swim_machine import Bed, origin, record, sent

B = record("b")


def test_a_reminder_is_repeated_until_the_member_answers() -> None:
    bed = Bed().know(B)
    effects = bed.swim.remind(bed.now, "b", 7) + bed.run(0.15)
    assert [address for address, _ in sent(effects, Reminder)] == [B.address] * 2
    assert ReminderEnded(7) not in bed.receive(Ack(origin(record("c")), 7), "c:7000")
    assert ReminderEnded(7) in bed.receive(Ack(origin(B), 7), B.address)
    assert sent(bed.run(1.0), Reminder) == []
    assert bed.liveness("b") == "alive"


def test_a_member_that_ignores_a_reminder_is_suspected_and_waited_for_only_once() -> None:
    bed = Bed().know(B)
    bed.swim.remind(bed.now, "b", 7)
    assert ReminderEnded(7) not in bed.run(0.65)
    assert bed.liveness("b") == "suspect"
    assert ReminderEnded(7) in bed.run(0.1)
    assert ReminderEnded(8) in bed.swim.remind(bed.now, "b", 8)
    bed.hear(Update(record("b", 2)), by=record("b", 2))
    assert ReminderEnded(9) not in bed.swim.remind(bed.now, "b", 9)


def test_a_refutation_ends_the_reminder() -> None:
    bed = Bed().know(B)
    bed.swim.remind(bed.now, "b", 7)
    assert ReminderEnded(7) not in bed.run(0.35)
    assert bed.liveness("b") == "suspect"
    bed.hear(Update(record("b", 2)), by=record("b", 2))
    assert ReminderEnded(7) in bed.run(0.11)


def test_a_node_begins_to_catch_up_before_it_answers_a_reminder() -> None:
    effects = Bed().know(B).receive(Reminder(origin(B), 7), B.address)
    assert effects[0] == ReminderReceived("b", is_unreachable=False)
    assert [(address, ack.number) for address, ack in sent(effects, Ack)] == [(B.address, 7)]


@given(st.lists(st.sampled_from(HealthObservation)))
def test_abandoned_member_is_trusted_again_only_after_a_handshake(
    signs: list[HealthObservation],
) -> None:
    health, has_handshake = PeerHealth.DOWN, False
    for sign in signs:
        health = health.next_state(sign)
        is_lost = sign in (
            HealthObservation.APPEARED,
            HealthObservation.WENT_DOWN,
            HealthObservation.TIMED_OUT,
        )
        has_handshake = sign is HealthObservation.HANDSHAKE_DONE or (has_handshake and not is_lost)
        assert has_handshake or health is not PeerHealth.READY
