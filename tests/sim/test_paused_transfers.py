"""A host pauses during copies, completions and versioned reads, while their sources are deleted."""

from random import Random

import attrs
import pytest

from dynamo.kernel.quorum.hedging import WRITE_HEDGE_DELAY_S
from dynamo.kernel.replica.chunk_leases import CHECK_INTERVAL_S
from sim.combined import sizes
from sim.combined.client import FileClient
from sim.combined.pauses import LENGTHS_S, SHORT_LEASES, with_pauses
from sim.combined.plan import draw
from sim.run import run
from tests.mutants.of_moves import LATEST, VERSIONED
from tests.mutants.operator_scripts import make_script
from tests.support.random_seeds import limit_seeds, self_test


def make_plan(seed, hosts, lengths_s=LENGTHS_S):
    plan = make_script(hosts, LATEST, (0, "pause", "n1"))
    plan = attrs.evolve(plan, seed=seed, seconds=0, faults=(), operator_buckets=(LATEST, VERSIONED))
    return with_pauses(plan, Random(seed), lengths_s)


@pytest.mark.long
@pytest.mark.parametrize("hosts", [3, 5])
@pytest.mark.parametrize("seed", limit_seeds(range(1, 11), in_ci=1))
def test_no_file_is_lost_stale_or_leaked(seed, hosts):
    plan = make_plan(seed, hosts)
    # A paused host can miss the release of a lease, which must then expire.
    expiry_s = max(SHORT_LEASES.values()) + CHECK_INTERVAL_S
    outcome = run(attrs.evolve(plan, seconds=plan.seconds + expiry_s))
    assert outcome.tally.violations == []
    assert outcome.faults == dict.fromkeys(("begin_transfers", "pause"), len(LENGTHS_S))
    assert all(outcome.operations[label] for label in ("move 200", "copy 200", "post 200"))
    assert not any(outcome.covered.values())


def test_the_common_plan_has_pauses_of_every_length():
    plans = [plan for plan in map(draw, range(40)) if SHORT_LEASES.items() <= plan.sizes.items()]
    steps = [step for plan in plans for step in plan.faults if step.kind == "begin_transfers"]
    assert all(any(low <= step.seconds <= high for step in steps) for low, high in LENGTHS_S)
    assert LENGTHS_S[0][1] < WRITE_HEDGE_DELAY_S
    assert LENGTHS_S[-1][0] > max(SHORT_LEASES.values()) + CHECK_INTERVAL_S
    assert all(map(sizes.list_modules, SHORT_LEASES))


@pytest.mark.long
@self_test
def test_a_stale_read_is_detected(monkeypatch):
    read_current = FileClient.read_current
    responses = {}

    async def read_once(client, host, file):
        return responses.setdefault(file, await read_current(client, host, file))

    monkeypatch.setattr(FileClient, "read_current", read_once)
    violations = run(make_plan(1, 3, LENGTHS_S[1:2])).tally.violations
    assert {violation.invariant for violation in violations} == {"I1", "I3"}
