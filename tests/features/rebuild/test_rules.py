"""The rule that decides on evictions, the countdown, and evictions in layouts."""

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.rebuild.rules.decision import EvictionPollResult, Outage, wait_reason
from dynamo.features.rebuild.rules.downtime import HISTORY_MS, STEP_MAX_S, DowntimeTracker
from dynamo.kernel.ring.layout.layout import NONE, count_hosts, replace_host_members
from dynamo.kernel.ring.layout.paxos import exempt_acceptors
from dynamo.kernel.ring.ring import Ring, RingMember


def layout_in(zones):
    """Return a layout with one host for each letter, which is its zone."""
    members = [RingMember(f"n{number}", zone) for number, zone in enumerate(zones, 1)]
    return NONE.bootstrap(members, birth=1)


def layout_with_disks(hosts):
    members = [
        RingMember(name, "a", size=size, place=place)
        for number in range(1, hosts + 1)
        for place, (name, size) in enumerate(
            [(f"n{number}", 0), (f"n{number}/2", 100), (f"n{number}/3", 100)]
        )
    ]
    return NONE.bootstrap(members, birth=1)


def outage_of(layout, *down, copies=3, **facts):
    ring = Ring(layout.members, 64, copies)
    counts = frozenset([copies])
    return Outage(layout=layout, ring=ring, copy_counts=counts, down=frozenset(down), **facts)


def after_eviction(layout, *units):
    return layout.evict(units).switch_reads().finish()


def reason_for(layout, *down, **facts):
    outage = outage_of(layout, *down, **facts)
    return wait_reason(outage, outage.list_down_units())


@pytest.mark.parametrize(
    ("zones", "down", "words"),
    [
        ("aaaa", "n4", ""),
        ("abcd", "n4", ""),
        ("aabbcc", "n6", ""),
        ("aaa", "n3", "Only 2 nodes would remain"),
        ("aabbc", "n5", "More replicas would share a zone"),
        ("aabbccdd", "n7 n8", "The whole zone d"),
        ("aaaa", "n3 n4", "Fewer than a majority"),
        ("aaaaaaa", "n6 n7", "n6 and n7 are down or recovering"),
        ("aaabbbccc", "n8 n9", ""),
    ],
)
def test_the_shape_of_the_cluster_decides(zones, down, words):
    reason = reason_for(layout_in(zones), *down.split())
    assert words in reason
    assert bool(reason) == bool(words)


def test_five_replicas_allow_two_evictions_at_once():
    assert reason_for(layout_in("a" * 7), "n6", "n7", copies=5) == ""


def test_a_recovering_member_counts_as_absent():
    assert "recovering" in reason_for(layout_in("a" * 6), "n6", recovering=frozenset(["n5"]))


def test_an_older_release_prevents_evictions():
    assert "on n1 is too old" in reason_for(layout_in("aaaa"), "n4", older=frozenset(["n1"]))


def test_the_rest_of_a_zone_is_not_evicted_later():
    layout = after_eviction(layout_in("aabbccdd"), "n8")
    assert "The whole zone d" in reason_for(layout, "n7")


def test_no_downtime_counts_during_the_outage_of_a_zone_or_the_majority():
    layout = layout_in("aabbccdd")
    assert outage_of(layout, "n1", "n7", "n8").list_timed_units() == ("n1",)
    assert outage_of(layout, "n8").list_timed_units() == ("n8",)
    assert outage_of(layout, "n2", "n4", "n6", "n8").list_timed_units() == ()


@given(st.integers(4, 15))
def test_serial_failures_evict_at_most_a_third(size):
    layout = layout_in("a" * size)
    while not reason_for(layout, last := layout.members[-1].name):
        layout = after_eviction(layout, last)
    assert len(layout.evicted) == size // 3
    assert count_hosts(layout.members) == size - size // 3


def test_a_disk_is_evicted_alone_and_the_last_one_with_its_host():
    layout = layout_with_disks(4)
    assert outage_of(layout, "n4/2").list_down_units() == ("n4/2",)
    assert outage_of(layout, "n4/2", "n4/3").list_down_units() == ("n4",)
    assert outage_of(layout, "n4").list_down_units() == ()
    assert reason_for(layout_with_disks(3), "n3/2") == ""
    layout = after_eviction(after_eviction(layout, "n4/2"), "n3/2")
    assert "a third" in reason_for(layout, "n2/2")


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({}, ""),
        ({"votes": 2}, "Only 2 of 5 nodes agree"),
        ({"silent": frozenset(["n4", "n5"])}, "network partition"),
        ({"loss": "It has the only copy."}, "only copy"),
        ({"usage": 0.91}, "too little free space"),
        ({"usage": None}, "not known"),
    ],
)
def test_the_findings_decide(change, words):
    findings = EvictionPollResult(votes=3, silent=frozenset(["n5"]), usage=0.9)
    outage = outage_of(layout_in("aaaaa"), "n5")
    reason = wait_reason(outage, ("n5",), attrs.evolve(findings, **change))
    assert words in reason
    assert bool(reason) == bool(words)


# Layouts.


def test_a_member_stays_evicted_until_it_rejoins_or_is_removed():
    start = layout_in("aaaa")
    pending = start.evict(["n4"])
    done = pending.switch_reads().finish()
    assert pending.removed == ("n4",)
    assert done.is_evicted("n4")
    assert not done.has_member("n4")
    for layout in (pending, done):
        assert not layout.change(
            replace_host_members(layout.next_members, start.members[-1])
        ).evicted
        final = layout.remove_hosts(["n4"])
        assert (final.version, final.stage) == (layout.version + 1, layout.stage)
        assert not final.evicted
    assert done.remove_hosts(["n3"]).is_evicted("n4")


def test_the_evicted_disks_of_a_host_end_with_its_removal():
    layout = after_eviction(layout_with_disks(4), "n4/2")
    assert [member.name for member in layout.evict(["n4"]).evicted] == ["n4", "n4/2", "n4/3"]
    assert not layout.remove_hosts(["n4"]).evicted


def test_only_an_operator_exempts_an_acceptor():
    layout = layout_in("aaaa")
    assert exempt_acceptors(layout.remove_hosts(["n4"]), layout.hosts, lambda name: False) == {"n4"}
    assert not exempt_acceptors(layout.evict(["n4"]), layout.hosts, lambda name: False)


# The countdown.


def test_only_continuous_downtime_counts():
    downtimes = DowntimeTracker(10.0)
    for second in range(100):
        downtimes.observe(["n1"] if second % 10 else [], second)
        assert downtimes.list_due() == ()
    downtimes.observe(["n1"], 101)
    assert downtimes.list_due() == ("n1",)


def test_a_suspended_machine_counts_little():
    downtimes = DowntimeTracker(3600.0)
    downtimes.observe(["n1"], 0)
    downtimes.observe(["n1"], 86400)
    assert downtimes.seconds_left("n1") == 3600 - STEP_MAX_S


def test_a_flapping_member_is_evicted_only_a_few_times():
    downtimes = DowntimeTracker(10.0)
    for second in range(10_000):
        downtimes.observe(["n1"] if second % 100 < 50 else [], second)
        if downtimes.list_due():
            downtimes.history = downtimes.history.add(["n1"], 1000 * second)
            downtimes.reset("n1")
    assert downtimes.history.without_expired(HISTORY_MS).count("n1") == 3
    assert downtimes.history.without_expired(2 * HISTORY_MS).count("n1") == 0


@pytest.mark.parametrize("down", [("n4/2",), ("n4/2", "n4/3")])
def test_the_silent_disks_of_an_overloaded_host_are_not_evicted(down):
    layout = layout_with_disks(4)
    assert reason_for(layout, *down) == ""
    assert "overload of n4" in reason_for(layout, *down, overloaded=frozenset(down))
