"""Updates about members: what each kind changes, and that their order does not matter.

Many cases are those of memberlist's state_test.go. A reference such as piko#314 is an issue of
that project on GitHub.
"""

import itertools
import random

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import BadRequest, TooLarge
from dynamo.kernel.gossip.swim.effects import MemberChanged, PersistIncarnation, SendDatagram
from dynamo.kernel.gossip.swim.liveness_rules import MEMBERS_MAX
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import (
    INCARNATION_MAX,
    META_BYTES_MAX,
    Liveness,
    MemberRecord,
    Role,
    Update,
    validate_member,
    validation_error,
)
from dynamo.kernel.gossip.swim.settings import LAN
from tests.support.examples import examples
from tests.support.swim_machine import CLUSTER, Bed, events, record, told

ALIVE, SUSPECT, DEAD, LEFT = Liveness

FORGETFUL = attrs.evolve(LAN, tombstone_seconds=1800.0)
"""Members that left are forgotten after half an hour instead of a day, because the machine works
through each second."""


def test_an_unknown_member_that_is_alive_is_added() -> None:
    """Its record is also passed on to the others."""
    bed = Bed()
    effects = bed.hear(Update(record("b")))
    assert events(effects) == [("joined", "b")]
    assert record("b") in told(effects + bed.run(0.5))


def test_a_higher_incarnation_clears_a_suspicion() -> None:
    bed = Bed().know(record("b", 1, SUSPECT))
    effects = bed.hear(Update(record("b", 2)))
    assert events(effects) == [("cleared", "b")]
    bed.know(record("c"))
    assert bed.liveness("b") == "alive"


def test_a_repeated_update_is_no_second_event() -> None:
    bed = Bed().know(record("b"))
    assert events(bed.hear(Update(record("b")))) == []


def test_a_member_can_change_its_description() -> None:
    """This needs a new incarnation. Otherwise the old description stays."""
    bed = Bed().know(record("b"))
    changed = record("b", 2, weight=2.0, role=Role.ACTIVE, meta=b"m")
    assert events(bed.hear(Update(changed))) == [("changed", "b")]
    assert bed.swim.member("b") == changed
    bed.hear(Update(record("b", 2, weight=9.0)))
    assert bed.swim.member("b") == changed


def test_node_supersedes_its_own_stale_records() -> None:
    """Such records are around if its disk was restored from a backup."""
    bed = Bed()
    effects = bed.hear(Update(record("me", 7)))
    assert bed.swim.me.incarnation == 8
    assert PersistIncarnation(8) in effects


def test_a_new_address_needs_a_higher_incarnation() -> None:
    bed = Bed().know(record("b"))
    bed.hear(Update(record("b", 1, address="thief:1")))
    assert bed.swim.member("b") == record("b")
    bed.hear(Update(record("b", 2, address="b2:1")))
    assert bed.swim.member("b") == record("b", 2, address="b2:1")


@pytest.mark.parametrize("gone", [DEAD, LEFT])
def test_a_new_process_can_take_the_name_of_a_member_that_is_gone(gone: Liveness) -> None:
    """This needs a higher incarnation as well."""
    bed = Bed().know(record("b", 1, gone))
    effects = bed.hear(Update(record("b", 1025, identity=9, address="new:1")))
    assert events(effects) == [("replaced", "b")]
    assert bed.liveness("b") == "alive"


@pytest.mark.parametrize("liveness", [SUSPECT, DEAD, LEFT])
def test_only_live_members_are_added_by_gossip(liveness: Liveness) -> None:
    """Accusations of unknown members are ignored (piko#314, atomix#962)."""
    bed = Bed()
    assert events(bed.hear(Update(record("ghost", 5, liveness)))) == []
    assert bed.liveness("ghost") == "unknown"


def test_a_second_accusation_by_the_same_member_changes_nothing() -> None:
    bed = Bed().know(record("b"))
    assert events(bed.hear(Update(record("b", 1, SUSPECT), "x"))) == [("suspected", "b")]
    before = bed.swim.pending_updates
    assert events(bed.hear(Update(record("b", 1, SUSPECT), "x"))) == []
    assert bed.swim.pending_updates == before


def test_a_suspicion_of_an_old_incarnation_is_ignored() -> None:
    """The member has refuted it already."""
    bed = Bed().know(record("b", 5))
    assert events(bed.hear(Update(record("b", 4, SUSPECT), "x"))) == []
    assert bed.liveness("b") == "alive"


@pytest.mark.parametrize("liveness", [SUSPECT, DEAD, LEFT])
def test_an_accused_node_refutes_with_a_higher_incarnation(liveness: Liveness) -> None:
    """The new incarnation is on disk before it is sent. The node also trusts its own health
    less."""
    bed = Bed().know(record("b"))
    effects = bed.hear(Update(record("me", 4, liveness), "b")) + bed.run(0)
    assert bed.swim.me == record("me", 5)
    kinds = [type(e) for e in effects]
    assert kinds.index(PersistIncarnation) < kinds.index(SendDatagram)
    assert told(effects)[0] == record("me", 5)
    assert bed.swim.health_score == 1


def test_a_member_is_dead_as_soon_as_another_one_reports_it() -> None:
    bed = Bed().know(record("b"))
    assert events(bed.hear(Update(record("b", 1, DEAD), "x"))) == [("failed", "b")]


def test_the_death_of_an_old_incarnation_is_ignored() -> None:
    """The member has refuted it already."""
    bed = Bed().know(record("b", 5))
    assert events(bed.hear(Update(record("b", 4, DEAD), "x"))) == []


def test_a_repeated_report_of_a_death_is_one_failure() -> None:
    bed = Bed().know(record("b", 1, DEAD))
    assert events(bed.hear(Update(record("b", 1, DEAD), "y"))) == []


def test_a_leave_is_not_a_failure() -> None:
    """Later reports that the member is dead are ignored."""
    bed = Bed().know(record("b", 1, SUSPECT))
    assert events(bed.hear(Update(record("b", 2, LEFT)))) == [("left", "b")]
    assert events(bed.hear(Update(record("b", 1, DEAD), "x"))) == []


def test_an_old_update_does_not_revive_a_dead_member() -> None:
    """The node answers it with the news that the member is dead."""
    bed = Bed().know(record("b", 1, DEAD), record("c"))
    bed.run(30)
    assert bed.swim.pending_updates == 0
    effects = bed.hear(Update(record("b", 1))) + bed.run(0.01)
    assert bed.liveness("b") == "dead"
    assert record("b", 1, DEAD) in told(effects)


def test_conflicting_updates_end_with_the_latest_death_in_any_order() -> None:
    """An old record must not revive a dead member (al8n/memberlist#197)."""
    story = [record("b", 1), record("b", 1, DEAD), record("b", 10, DEAD), record("b", 2)]
    for order in itertools.permutations(story):
        bed = Bed().know(record("b", 0))
        for member in order:
            bed.hear(Update(member, "x"))
        assert bed.swim.member("b") == record("b", 10, DEAD), order


evidence = st.lists(
    st.builds(
        lambda i, who, liveness: record("b", i, liveness, identity=who),
        st.integers(0, 4),
        st.integers(1, 2),
        st.sampled_from(Liveness),
    ),
    min_size=1,
    max_size=8,
)


@pytest.mark.slow
@settings(max_examples=examples(200), deadline=None)
@given(evidence, st.randoms(use_true_random=False))
@pytest.mark.long
def test_the_order_of_updates_does_not_matter(
    story: list[MemberRecord], rnd: random.Random
) -> None:
    """A stored record is only replaced by a higher one."""
    results = set()
    for _ in range(4):
        bed, held = Bed().know(record("b", 0, identity=1)), (-1, -1, -1)
        rnd.shuffle(story)
        for member in story:
            bed.hear(Update(member, "x"))
            now_held = bed.swim.member("b")
            assert now_held is not None
            assert now_held.order >= held
            held = now_held.order
        results.add(held)
    assert len(results) == 1


def test_a_full_exchange_merges_both_lists_of_members() -> None:
    """If the peer holds a known member dead, this node only suspects the member. Unknown members
    that are dead are added as dead."""
    bed = Bed().know(record("a", 1, SUSPECT), record("b"), record("c"))
    remote = [record("a", 2), record("b", 1, SUSPECT), record("c", 1, DEAD), record("d")]
    bed.exchange(*remote, record("e", 3, DEAD), record("f", 1, LEFT))
    believed = {name: bed.liveness(name) for name in "abcdef"}
    assert believed == {
        "a": "alive",
        "b": "suspect",
        "c": "suspect",
        "d": "alive",
        "e": "dead",
        "f": "unknown",
    }


def test_a_restarted_node_refutes_its_death_immediately() -> None:
    """The new incarnation is above the reported one, however high that is (memberlist#311)."""
    bed = Bed(incarnation=1)
    assert bed.swim.me.incarnation == 2
    bed.hear(Update(record("me", 100, DEAD), "b"))
    assert bed.swim.me.incarnation == 101
    assert bed.swim.me.liveness is ALIVE


def test_a_restart_continues_with_the_incarnation_on_disk() -> None:
    """So the node need not refute old reports (habitat#5581)."""
    bed = Bed(incarnation=41)
    assert bed.effects[0] == PersistIncarnation(42)
    bed.hear(Update(record("me", 41, DEAD), "b"))
    assert bed.swim.me.incarnation == 42


def test_an_outdated_peer_cannot_bring_back_a_member_that_left() -> None:
    """The leave counts more than other records of the same incarnation (atomix#962,
    chitchat#23)."""
    bed = Bed().know(record("b", 3, LEFT))
    bed.exchange(record("b", 3), record("b", 3, SUSPECT), record("b", 2, DEAD))
    assert bed.liveness("b") == "left"


@pytest.mark.long
def test_members_that_are_gone_do_not_fill_the_memory() -> None:
    """The test has 5000 members that left or died (memberlist#253, moby#41416)."""
    bed = Bed()
    for i in range(5000):
        name = f"job-{i}"
        liveness = LEFT if i % 2 else DEAD
        bed.hear(Update(record(name)), Update(record(name, 2, liveness), "x"))
        assert bed.swim.pending_updates <= 4096
    assert len(bed.swim.state().members) <= 2 * 1.25 * LAN.tombstone_max + 1


@pytest.mark.slow
def test_a_stopped_member_is_not_forgotten() -> None:
    """Such a member owns data and will come back. New nodes hear of it only by a full exchange.
    Members that left for good, or never served, are forgotten after a while."""
    bed = Bed(FORGETFUL)
    stopped, went, never = (
        record(name, 2, Liveness.LEFT, role=role)
        for name, role in (("s", Role.ACTIVE), ("w", Role.LEAVING), ("n", Role.JOINING))
    )
    assert events(bed.hear(Update(stopped), Update(went), Update(never))) == []
    assert events(bed.exchange(stopped, went, never)) == [("left", "s")]
    bed.run(FORGETFUL.tombstone_seconds * 2)
    assert bed.liveness("s") == "left"
    assert events(bed.hear(Update(record("s", 3)))) == [("returned", "s")]


def test_a_member_that_left_is_forgotten_after_a_while() -> None:
    bed = Bed(FORGETFUL).know(record("b", 2, LEFT))
    bed.run(FORGETFUL.tombstone_seconds * 1.2)
    assert bed.liveness("b") == "unknown"
    assert ("reaped", "b") in events(bed.effects)


def test_records_that_are_too_large_are_rejected() -> None:
    """The caller gets an error, and nothing is cut off or lost (memberlist#191,
    CASSANDRA-20058)."""
    bed = Bed()
    with pytest.raises(TooLarge):
        bed.swim.update_description(bed.now, meta=b"x" * (META_BYTES_MAX + 1))
    with pytest.raises(TooLarge):
        validate_member(record("b", zone="z" * 600))
    with pytest.raises(BadRequest):
        validate_member(record("b", weight=float("nan")))
    bed.swim.update_description(bed.now, meta=b"x" * META_BYTES_MAX)
    assert bed.swim.me.meta == b"x" * META_BYTES_MAX


def test_a_node_that_changes_its_description_raises_its_incarnation() -> None:
    """The new incarnation is on disk before it is sent."""
    bed = Bed()
    effects = bed.swim.update_description(bed.now, role=Role.ACTIVE, weight=2.0)
    assert effects[0] == PersistIncarnation(2)
    assert (bed.swim.me.role, bed.swim.me.weight) == (Role.ACTIVE, 2.0)
    assert bed.swim.update_description(bed.now, role=Role.ACTIVE) == []


@pytest.mark.parametrize(
    "member",
    [
        record("b", -1),
        record("b", INCARNATION_MAX),
        record("b", identity=2**32),
        record("b", weight=-1.0),
        record("b", weight=float("inf")),
        record("x" * 129),
        record("b", address="a" * 261),
        MemberRecord("", 1, "a:1"),
        MemberRecord("b", 1, ""),
    ],
)
def test_invalid_records_are_ignored(member: MemberRecord) -> None:
    bed = Bed()
    assert validation_error(member)
    bed.hear(Update(member))
    bed.exchange(member)
    assert len(bed.swim.members()) == 1
    assert bed.swim.counters["bad_member"] == 2


def test_each_liveness_state_has_a_display_name() -> None:
    """These names appear in `/v1/cluster`."""
    assert [x.label for x in Liveness] == ["alive", "suspect", "dead", "left"]


def test_time_may_start_at_any_number() -> None:
    """The protocol only uses differences of times (CASSANDRA-10969, scylla#5164)."""
    for start in (0.0, 3e8, -3e8):
        swim = SwimMachine(LAN, record("me"), CLUSTER, random.Random(1))
        swim.join(start, [])
        swim.receive_state(start, Bed().know(record("b")).swim.state())
        assert swim.wake_at - start <= LAN.probe_interval
        assert swim.me.incarnation == 2


def test_an_event_has_the_old_and_the_new_record() -> None:
    """So the caller need not remember the old one."""
    bed = Bed().know(record("b"))
    (change,) = [
        e for e in bed.hear(Update(record("b", 1, SUSPECT), "x")) if isinstance(e, MemberChanged)
    ]
    assert (change.before, change.member) == (record("b"), record("b", 1, SUSPECT))
    assert "herald" in change.cause


def test_no_updates_are_queued_without_peers() -> None:
    """Otherwise updates would pile up (serf#78, alertmanager#1409)."""
    bed = Bed().know(record("b"))
    bed.hear(Update(record("b", 1, LEFT)))
    assert bed.swim.pending_updates > 0
    bed.run(5)
    assert bed.swim.pending_updates == 0


@pytest.mark.long
def test_a_flood_of_new_names_does_not_fill_the_memory() -> None:
    """Both the table of members and the queue of updates are limited."""
    bed = Bed()
    for i in range(MEMBERS_MAX + 50):
        bed.hear(Update(record(f"flood-{i}")))
    assert len(bed.swim.members()) == MEMBERS_MAX + 1
    assert bed.swim.counters["members_full"] == 50
    assert bed.swim.pending_updates <= 4096
    assert bed.swim.counters["rumours_dropped"] > 0


def test_an_accusation_with_the_highest_incarnation_is_ignored() -> None:
    """The node would have no higher incarnation to refute it."""
    bed = Bed()
    bed.hear(Update(record("me", INCARNATION_MAX - 1, SUSPECT), "x"))
    assert bed.swim.me.incarnation == 1


def test_the_machine_returns_effects_instead_of_calling_back() -> None:
    """So no callback can block it or call it again in the middle of a step (antrea#4469)."""
    bed = Bed()
    effects = bed.hear(Update(record("b")))
    assert isinstance(effects, list)
    assert not any(callable(effect) for effect in effects)


def test_a_member_can_be_found_by_its_name() -> None:
    """This includes the node itself."""
    bed = Bed().know(record("b"))
    assert bed.swim.member("me") == bed.swim.me
    assert bed.swim.member("b") == record("b")
    assert bed.swim.member("c") is None
