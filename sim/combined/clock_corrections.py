"""Draws clocks that are wrong by a day, and overwrites before and after their correction."""

from random import Random

import attrs

from dynamo.text.quantities import DAY_S
from sim.combined.episodes import FAULT_MAX_S, START_MAX_S, TAIL_S
from sim.world.plan import Plan, rounded_fault

ODDS = 0.05
"""The probability of the episode. Each of `RELATED_FEATURES` in a plan adds as much again."""

RELATED_FEATURES = frozenset(("locks", "lifecycle", "restores"))

AGREEMENT_S = 8.0
"""The time within which nodes usually follow a jump of their clocks."""


def add_clock_correction(plan: Plan) -> Plan:
    """Add the episode to some plans. It has its own random stream, and moves no other step."""
    rng = Random(f"{plan.seed}:clock correction")
    if rng.random() >= ODDS * (1 + len(RELATED_FEATURES.intersection(plan.features))):
        return plan
    all_hosts = [f"n{number}" for number in range(1, plan.size)]
    hosts = rng.choice((all_hosts, [rng.choice(all_hosts)]))
    start = rng.uniform(0, START_MAX_S)
    seconds = rng.uniform(2 * AGREEMENT_S, FAULT_MAX_S)
    end = start + seconds + AGREEMENT_S
    steps = [
        rounded_fault(start, "clock_jump", hosts, seconds, rng.choice((DAY_S, DAY_S, -DAY_S))),
        rounded_fault(start + AGREEMENT_S, "overwrite", hosts[:1], 0, 0),
        rounded_fault(end, "overwrite", [hosts[0], rng.choice(all_hosts)], 0, 0),
    ]
    if hosts != all_hosts:  # A host follows the majority's time, unless it starts alone.
        steps.append(rounded_fault(start, "partition", hosts, AGREEMENT_S + 2, 0))
        steps.append(rounded_fault(start, "kill", hosts, 0.5, 0))
    return attrs.evolve(
        plan,
        faults=tuple(sorted((*plan.faults, *steps), key=lambda step: step.at)),
        seconds=max(plan.seconds, round(end + TAIL_S, 3)),
    )
