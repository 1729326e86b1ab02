"""Whose lack of a record an outdated node may take for a sign of a delete."""

import pytest

from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.rebalance.witnesses import WitnessPanel
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.standing import Standing
from tests.support.stub_members import DIRECTORY, PREPARED, REFILL, StubView

OWNERS = ("n1", "n2", "n3")
LOST = ("boot", 9)
"""A later state of a directory, which shows that it was rolled back."""

RECOVERED = Standing(intact_since=PREPARED + 1)


@pytest.fixture
def view():
    return StubView("n1", "n1/2", "n2", "n3", "n4")


@pytest.fixture
def panel(view):
    return WitnessPanel(view, {}, view.ring)


@pytest.mark.parametrize(
    ("is_reset", "lost", "was_evicted", "was_absent"),
    [
        (False, None, False, False),
        (True, None, False, True),
        (True, LOST, False, False),
        (False, LOST, True, True),
    ],
)
def test_a_replaced_or_evicted_directory_was_absent(
    view, panel, is_reset, lost, was_evicted, was_absent
):
    view.readiness.rollback.is_reset = is_reset
    view.identity.lost = lost
    view.layouts.was_evicted = was_evicted
    assert panel.history.was_absent == was_absent


@pytest.mark.parametrize(
    ("hello", "is_witness"),
    [
        ({}, True),
        ({"standing": None}, False),
        ({"refill": REFILL}, False),
        ({"actor": ""}, False),
        ({"lost": LOST}, False),
        ({"standing": RECOVERED}, False),
        ({"standing": Standing(intact_since=PREPARED), "lost": LOST}, True),
    ],
)
def test_a_witness_has_lost_nothing_since_the_last_common_purge(view, panel, hello, is_witness):
    view.add_peer("n2", **hello)
    assert panel.is_witness("n2") == is_witness


def test_a_member_without_a_handshake_is_neither_a_witness_nor_recovering(view, panel):
    view.peers.by_name["n2"].info = None
    for name in ("n2", "unknown"):
        assert not panel.is_witness(name)
        assert not panel.is_recovering(name)


def test_a_member_with_another_directory_is_no_witness(view):
    panel = WitnessPanel(view, {"n2": DIRECTORY, "n3": DIRECTORY + 1}, view.ring)
    assert list(filter(panel.is_witness, ("n2", "n3", "n4"))) == ["n2", "n4"]


@pytest.mark.parametrize(
    ("former_names", "lost", "has_lost_owners"),
    [
        (("n1", "gone"), None, True),
        (("n1", "gone"), LOST, False),
        (("n1", "gone", "n2"), None, False),
        ((), None, False),
    ],
)
def test_a_missing_directory_notices_that_all_other_owners_have_left(
    view, former_names, lost, has_lost_owners
):
    view.identity.lost = lost
    panel = WitnessPanel(view, {}, Ring(map(RingMember, former_names), 8, 3))
    assert panel.has_lost_owners(0, 3) == has_lost_owners


def test_two_owners_that_recover_together_may_have_had_the_only_copies(view, panel):
    view.identity.lost = LOST
    assert not panel.is_joint_recovery(OWNERS)
    view.add_peer("n2", refill=REFILL)
    assert panel.is_joint_recovery(OWNERS)
    assert not panel.is_joint_recovery(("n1", "n3", "n4"))
    assert not panel.is_joint_recovery(("n2", "n3", "n4"))


@pytest.mark.parametrize(
    ("name", "owners", "is_joint"),
    [
        ("n2", OWNERS, True),
        ("n4", OWNERS, True),
        ("n1/2", OWNERS, False),
        ("n1/2", ("n1/2", "n2", "n3"), True),
        ("stranger", OWNERS, False),
    ],
)
def test_an_outdated_owner_or_fallback_may_have_had_the_second_copy(
    view, panel, name, owners, is_joint
):
    view.add_peer(name).health = PeerHealth.OUTDATED
    assert panel.is_joint_recovery(owners) == is_joint


@pytest.mark.parametrize(
    ("lost", "was_evicted", "is_joint"),
    [(None, False, True), (LOST, False, False), (None, True, False)],
)
def test_a_finished_recovery_counts_only_after_a_missing_volume(
    view, panel, lost, was_evicted, is_joint
):
    view.identity.lost = lost
    view.layouts.was_evicted = was_evicted
    view.peers.by_name["n3"].info = None
    assert not panel.is_joint_recovery(OWNERS)
    view.add_peer("n4", standing=RECOVERED)
    assert panel.is_joint_recovery(OWNERS) == is_joint


@pytest.mark.parametrize("health", [PeerHealth.READY, PeerHealth.SUSPECTED, PeerHealth.OUTDATED])
def test_only_a_member_that_is_down_is_worth_waiting_for(view, panel, health):
    view.set_health("n2", health)
    assert not panel.is_member_down()
    view.mark_down("n4")
    assert panel.is_member_down()
