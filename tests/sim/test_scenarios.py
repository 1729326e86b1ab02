"""Tests of the scenarios, which repeat situations that single random faults rarely cause."""

from collections import Counter
from random import Random

import pytest

from dynamo.kernel.ring.ring import Ring, RingMember
from sim.faults import scenarios
from sim.faults.faults import KINDS
from sim.faults.ring_changes import RING_KINDS
from sim.faults.scenarios import PARTITIONS, PRIORITY_SHARES, SCENARIOS, choose_scenario
from sim.run import has_ring_changes, is_hints_only, plan
from sim.world.plan import PlanBuilder, PlanParameters
from sim.world.world import World
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

NAMES = [f"n{number}" for number in range(1, 8)]


def drawn(what: str, seed: int, *, links: bool = False) -> PlanBuilder:
    founders = 0 if what == "returning" else 5
    params = PlanParameters(seed, NAMES if founders else NAMES[:5], 3, 100.0, founders, links)
    return scenarios.draw_scenario(Random(seed), what, params)


def test_each_scenario_occurs_in_its_share_of_the_seeds() -> None:
    found = Counter(
        (choose_scenario(seed, has_ring_changes(seed)), has_ring_changes(seed))
        for seed in range(1, 400)
    )
    assert {what for what, _ in found} == {"", *SCENARIOS}
    assert found["returning", True] == 0
    for what in ("absent", "follower", "rivals"):
        assert found[what, False] == 0
        assert found[what, True] >= 10
    for what in PRIORITY_SHARES:
        assert found[what, False] == 0
        assert 1 <= found[what, True] <= 15


@pytest.mark.parametrize("what", sorted(SCENARIOS))
def test_a_scenario_consists_of_known_faults_within_the_run(what: str) -> None:
    for seed in range(20):
        scenes = drawn(what, seed)
        again = drawn(what, seed)
        assert (scenes.faults, scenes.operations) == (again.faults, again.operations)
        assert scenes.faults
        assert all(fault.kind in KINDS and fault.targets for fault in scenes.faults)
        assert all(0.0 <= fault.at < 100.0 for fault in scenes.faults)
        assert [o.number for o in scenes.operations] == list(range(len(scenes.operations)))


def test_no_process_ends_in_runs_that_test_hints_alone() -> None:
    ending = {"kill", "power_cut", "stop", "crash_many", "remove", "replace", "reweigh"}
    for what in sorted(SCENARIOS):
        for seed in range(20):
            kinds = {fault.kind for fault in drawn(what, seed, links=True).faults}
            assert not kinds & ending


def test_a_member_is_down_from_before_a_ring_change_until_after_it() -> None:
    for seed in range(20):
        faults = drawn("absent", seed).faults
        for change in [f for f in faults if f.kind in RING_KINDS]:
            away = [f for f in faults if f.kind not in RING_KINDS and f.at < change.at]
            assert any(f.at + f.seconds > change.at + 8.0 for f in away)
            assert not any(set(f.targets) & set(change.targets) for f in away[-1:])


def ring(names: list[str]) -> Ring:
    world = World(1, 7, founders=5)
    config = world.hosts["n1"].config
    return Ring(
        [RingMember(n, config.node.zone) for n in names],
        PARTITIONS["orphans"],
        config.replication.n,
    )


def test_decommission_moves_no_sole_replica_to_or_from_the_hint_holder() -> None:
    """So the ring change does not wait for this node while it is partitioned."""
    for seed in range(20):
        faults = drawn("orphans", seed, links=True).faults
        (join,) = [f for f in faults if f.kind == "join"][:1]
        inside = [*NAMES[:5], *join.targets]
        cut, leave = faults[1], faults[2]
        assert (cut.kind, leave.kind) == ("partition", "leave")
        assert cut.at < leave.at < cut.at + cut.seconds - 10.0
        now, then = ring(inside), ring([n for n in inside if n not in leave.targets])
        for partition in range(16):
            firsts = {r.ranking(partition)[0] for r in (now, then)}
            assert len(firsts) == 1 or cut.targets[0] not in firsts


def test_ring_changes_are_requested_while_a_disk_is_stalled() -> None:
    """Some requests go through the node with the stalled disk, and some through others."""
    for seed in range(20):
        scenes = drawn("stalled", seed)
        stalls = [f for f in scenes.faults if f.kind == "disk_stalled"]
        asked = [(f, s) for f in scenes.faults for s in stalls if f.kind == "leave"]
        near = [(f, s) for f, s in asked if s.at - 0.5 < f.at < s.at + 1.5]
        assert any(f.targets == s.targets for f, s in near)
        for stall in stalls:
            assert any(f.targets != s.targets for f, s in near if s == stall)
            during = [o for o in scenes.operations if stall.at < o.at < stall.at + stall.seconds]
            assert sum(o.entry == stall.targets[0] for o in during) >= 20


def test_a_plan_includes_the_scenario_of_its_seed() -> None:
    seeds = {
        choose_scenario(s, has_ring_changes(s)): s for s in range(60, 0, -1) if not is_hints_only(s)
    }
    for what, seed in seeds.items():
        made = plan(seed)
        numbers = [operation.number for operation in made.operations]
        assert len(set(numbers)) == len(numbers)
        scene = [o for o in made.operations if "scene" in o.key or o.key.startswith("c/away")]
        assert bool(scene) == bool(what)
