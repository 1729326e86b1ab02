"""Draws pauses of a host during copies, completions and versioned reads."""

from collections.abc import Iterable
from random import Random

import attrs

from sim.combined.episodes import FAULT_MAX_S, START_MAX_S, TAIL_S
from sim.world.plan import Plan, rounded_fault

ODDS = 0.3
"""The probability of the episode, if the cluster has at least three hosts."""

SHORT_LEASES = {"kernel.coordinator.bodies:LEASE_S": 6, "kernel.coordinator.bodies:RENEW_S": 2}
"""With these, a replica notices the expiry of a lease within the longest pause."""

LENGTHS_S = ((0.005, 0.1), (0.2, 0.9), (2.0, 6.0), (22.0, FAULT_MAX_S))
"""The pauses: shorter than the hedging delay, than a second, than a lease, and longer than one."""

LEAD_MAX_S = 0.05
"""The longest time by which the transfers precede their pause."""


def add_pauses(plan: Plan) -> Plan:
    """Add the episode to some plans. It has its own random stream, and moves no other step."""
    rng = Random(f"{plan.seed}:interrupted-hosts")
    if rng.random() >= ODDS or plan.size <= 3:
        return plan
    return with_pauses(plan, rng, rng.sample(LENGTHS_S, rng.randint(2, len(LENGTHS_S))))


def with_pauses(plan: Plan, rng: Random, lengths_s: Iterable[tuple[float, float]]) -> Plan:
    """Pause random hosts in turn, each for a time in one of these ranges."""
    hosts = [f"n{number}" for number in range(1, plan.size)]
    now = rng.uniform(0, START_MAX_S / 3)
    steps = []
    for length_s in lengths_s:
        paused_hosts = [rng.choice(hosts)]
        seconds = rng.uniform(*length_s)
        steps.append(rounded_fault(now, "begin_transfers", paused_hosts, seconds, 0))
        now += rng.uniform(0.001, LEAD_MAX_S)
        steps.append(rounded_fault(now, "pause", paused_hosts, seconds, 0))
        now += seconds + rng.choice((0.01, 0.5, 3.0))  # The last host may still lag.
    return attrs.evolve(
        plan,
        faults=tuple(sorted((*plan.faults, *steps), key=lambda step: step.at)),
        seconds=max(plan.seconds, round(now + TAIL_S, 3)),
        sizes=plan.sizes | SHORT_LEASES,
    )
