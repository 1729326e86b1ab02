"""Draws databases with unused space, and faults that interrupt their compaction."""

from random import Random

import attrs

from dynamo.features.compaction.rules import SETTLE_S
from sim.combined.episodes import START_MAX_S
from sim.world.plan import Plan, rounded_fault

ODDS = 0.25
"""The probability of the episode."""

BATCH_SIZE = "features.compaction:BATCH_BYTES"
"""With batches of one row, and on a slow disk, a compaction overlaps many commits."""


def add_compactions(plan: Plan) -> Plan:
    """Add the episode to some plans. It has its own random stream, and moves no other step."""
    rng = Random(f"{plan.seed}:free pages")
    if rng.random() >= ODDS:
        return plan
    hosts = [f"n{number}" for number in range(1, plan.size)]
    start = rng.uniform(0, START_MAX_S / 3)
    steps = [rounded_fault(start, "leave_free_pages", hosts, 0, 0)]
    start += SETTLE_S
    if rng.random() < 0.7:
        steps.append(rounded_fault(start, "disk_slow", hosts, SETTLE_S, rng.uniform(10, 30)))
    if rng.random() < 0.5:
        kind = rng.choice(("kill", "host_down", "stop"))
        steps.append(rounded_fault(start + rng.uniform(2, 8), kind, [rng.choice(hosts)], 1, 0))
    return attrs.evolve(
        plan,
        faults=tuple(sorted((*plan.faults, *steps), key=lambda step: step.at)),
        seconds=max(plan.seconds, round(start + SETTLE_S + 1, 3)),
        sizes={**plan.sizes, BATCH_SIZE: 1},
    )
