"""Placement, votes and plans in a ring whose hosts have several members."""

from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.hosts import divide_partitions, host_of, member_name, process_index_of
from dynamo.kernel.ring.layout.change_plan import (
    ReceiveRates,
    RingChange,
    estimate_change,
    members_after,
    refusal_reason,
)
from dynamo.kernel.ring.layout.data_requirements import pull_requirements
from dynamo.kernel.ring.layout.layout import Layout, without_members
from dynamo.kernel.ring.layout.paxos import acceptors
from dynamo.kernel.ring.ring import Ring, RingMember

HOSTS = st.lists(
    st.tuples(st.integers(1, 5), st.sampled_from("xyz"), st.sampled_from((0.5, 1.0, 3.0))),
    min_size=1,
    max_size=6,
)


def members(**counts: int) -> tuple[RingMember, ...]:
    return tuple(RingMember(member_name(h, i)) for h, count in counts.items() for i in range(count))


@settings(max_examples=30)
@given(HOSTS)
def test_hosts_are_ranked_as_if_each_had_one_process(hosts: list[tuple[int, str, float]]) -> None:
    every = [
        RingMember(member_name(f"n{number}", index), zone, weight)
        for number, (count, zone, weight) in enumerate(hosts)
        for index in range(count)
    ]
    ring, plain = (
        Ring(every, 16, 3),
        Ring([m for m in every if not process_index_of(m.name)], 16, 3),
    )
    for partition in range(16):
        ranking = ring.ranking(partition)
        assert tuple(map(host_of, ranking)) == plain.ranking(partition)
        assert ring.owners(partition, 99) == ranking
    for host in ring.hosts:
        owned = sum(map(ring.partitions_owned, ring.members_of(host)))
        assert owned == plain.partitions_owned(host)


@given(st.sampled_from((1, 8, 64, 1024)), st.integers(1, 20))
def test_one_more_process_takes_an_equal_part_and_nothing_else_moves(size: int, count: int) -> None:
    before, after = divide_partitions(size, count), divide_partitions(size, count + 1)
    assert all(new in (old, count) for old, new in zip(before, after, strict=True))
    parts = [Counter(after)[index] for index in range(count + 1)]
    assert max(parts) - min(parts) <= 1


def test_the_division_among_processes_never_changes() -> None:
    """Members of different releases have to compute the same ring."""
    assert divide_partitions(16, 3) == [0, 0, 0, 0, 0, 2, 2, 2, 2, 2, 1, 1, 1, 1, 1, 1]


def test_ten_hosts_with_sixteen_processes_are_evenly_full() -> None:
    ring = Ring(members(**{f"n{number}": 16 for number in range(10)}), 1024, 3)
    owners = [ring.owners(partition, 3) for partition in range(1024)]
    assert all(len(set(map(host_of, three))) == 3 for three in owners)
    loads = Counter(host_of(name) for three in owners for name in three)
    assert max(loads.values()) <= 1.1 * 1024 * 3 / 10


def test_a_new_process_copies_from_its_own_host_first() -> None:
    ring, wanted = Ring(members(a=1, b=1, c=1, d=1), 64, 3), members(a=1, b=1, c=3, d=1)
    needs = pull_requirements(
        ring, Ring(wanted, 64, 3), "c/2", [3], removed=(), is_up=bool, is_pulled=lambda pair: False
    )
    firsts = {partition: source for partition, source, _ in reversed(needs.pairs)}
    assert set(firsts.values()) == {"c"}
    made = estimate_change(
        ring, wanted, alive=set("abcd"), usage={}, rates=ReceiveRates(1, 1), limit=99
    )
    assert {(move.source, move.target) for move in made.moves} == {("c", "c/2"), ("c", "c/3")}


def test_a_host_has_one_vote() -> None:
    layout = Layout(1, 1, members(a=16, b=1, c=1))
    assert acceptors(layout, layout.renew(), "a/7") == (frozenset("abc"), 2)


def test_any_process_of_two_hosts_can_remove_the_other_host() -> None:
    layout = Layout(1, 1, members(a=2, b=3))
    alone = layout.change(without_members(layout.members, "b"), removed="b")
    assert alone is not None
    assert (alone.stage, alone.names()) == ("steady", ("a", "a/2"))
    assert acceptors(layout, alone, "a/2") == (frozenset("a"), 1)


def test_a_change_concerns_a_whole_host() -> None:
    layout, new = Layout(1, 1, members(a=2, b=2)), RingMember("c")
    assert members_after(RingChange("leave", "a"), layout, new) == members(b=2)
    assert members_after(RingChange("join", "c", processes=2), layout, new) == members(
        a=2, b=2, c=2
    )
    heavier = members_after(RingChange("weight", "b", weight=2.0), layout, new)
    assert [member.weight for member in heavier] == [1.0, 1.0, 2.0, 2.0]


def test_rejections_count_hosts() -> None:
    layout = Layout(1, 1, members(a=2, b=2, c=2))

    def code(name: str, alive: str = "a") -> str:
        return getattr(
            refusal_reason("remove", name, layout, {alive: "alive"}, 3, "a/2"), "code", ""
        )

    assert code("c") == "too_few_members"
    assert code("c", alive="c/2") == "not_dead"
    assert code("c/2") == "not_a_host"
    assert code("a") == "leave_instead"
