"""The order in which members are probed, and the choice of random members."""

from random import Random

from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.gossip.swim.member_table import MemberTable
from tests.support.swim_machine import record


def test_each_member_is_probed_within_two_rounds() -> None:
    """Two probes of one of n members are at most 2n - 1 probes apart (SWIM §4.3)."""
    table = MemberTable(Random(1))
    for i in range(10):
        table.put(record(f"m{i}"), 0.0)
    last = dict.fromkeys((f"m{i}" for i in range(10)), 0)
    for round_ in range(1, 500):
        entry = table.next_probe_target()
        assert entry is not None
        assert round_ - last[entry.member.name] <= 19
        last[entry.member.name] = round_


def test_new_member_gets_a_random_position_in_the_probe_order() -> None:
    """If it were always the last, all members would probe it at the same time."""
    rng = Random(1)
    places = set()
    for _ in range(60):
        table = MemberTable(rng)
        for i in range(5):
            table.put(record(f"m{i}"), 0.0)
        places.add([_name(table) for _ in range(5)].index("m4"))
    assert places == {0, 1, 2, 3, 4}


def test_dead_members_are_not_probed_in_turn() -> None:
    """Neither are members that left."""
    table = MemberTable(Random(1))
    assert table.next_probe_target() is None
    table.put(record("d", 1, Liveness.DEAD), 0.0)
    table.put(record("l", 1, Liveness.LEFT), 0.0)
    assert table.next_probe_target() is None
    table.put(record("a"), 0.0)
    targets = [table.next_probe_target() for _ in range(9)]  # A turn at a reshuffle may find none.
    assert {entry.member.name for entry in targets if entry} == {"a"}


def test_a_random_choice_has_different_members_that_match() -> None:
    """If too few match, all of them are returned."""
    table = MemberTable(Random(1))
    for i in range(40):
        table.put(record(f"m{i}", 1, Liveness(i % 2)), 0.0)
    for count in (0, 3, 20, 30):
        chosen = table.sample(count, lambda e: e.member.liveness is Liveness.ALIVE)
        names = {e.member.name for e in chosen}
        assert len(names) == len(chosen) == min(count, 20)
        assert all(e.member.liveness is Liveness.ALIVE for e in chosen)
    table.remove("m0")
    assert table.get("m0") is None
    assert table.running_count == 40


def test_joins_and_leaves_do_not_disturb_the_present_round() -> None:
    """No other member is skipped or probed twice."""
    for seed in range(30):
        table = MemberTable(Random(seed))
        for i in range(20):
            table.put(record(f"m{i}"), 0.0)
        for _ in range(20):
            table.next_probe_target()
        visited = [_name(table) for _ in range(10)]
        for i in range(10):
            table.put(record(f"new{i}"), 0.0)
        for name in visited[:5]:
            table.remove(name)
        while not {f"m{i}" for i in range(20)} <= set(visited):
            name = _name(table)
            assert name not in visited
            visited.append(name)


def test_the_order_is_shuffled_after_each_round() -> None:
    """Otherwise two nodes that probe a member at the same time would continue in step."""
    table = MemberTable(Random(1))
    for i in range(12):
        table.put(record(f"m{i}"), 0.0)
    for _ in range(12):
        table.next_probe_target()
    rounds = [tuple(_name(table) for _ in range(12)) for _ in range(5)]
    assert len(set(rounds)) == 5


def _name(table: MemberTable) -> str:
    entry = table.next_probe_target()
    assert entry is not None
    return entry.member.name
