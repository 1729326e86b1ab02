"""Runs with an operator: fixed seeds, fixed plans, and the oracle's view of the disks."""

from __future__ import annotations

from random import Random

import attrs
import pytest
from dynamo.sim.operator.files import ClientFile
from dynamo.sim.operator.plan import CHUNK_BYTES, KINDS, draw
from dynamo.sim.operator.truth import DriveContents, can_survive_host_failures, is_recoverable

from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.sim.run import run, run_seed_with_operator
from dynamo.sim.shrink import plan_from_json, plan_to_json
from dynamo.sim.world.plan import PlannedBucket

QUICK = (13, 24)
LONG = (1, 2, 3, 5, 8, 16, 23, 25, 920088, 920227, 940069)


@pytest.mark.parametrize("seed", [*QUICK, *(pytest.param(s, marks=pytest.mark.long) for s in LONG)])
def test_a_seed_violates_no_invariant(seed: int) -> None:
    tally = run_seed_with_operator(seed).tally
    assert [violation.message for violation in tally.violations] == []
    assert all(tally.exercised[name] for name in ("I15", "I26", "I27", "I28"))


@pytest.mark.long
def test_a_saved_plan_gives_the_same_run() -> None:
    plan = draw(QUICK[0])
    assert run(plan, traced=True) == run(plan_from_json(plan_to_json(plan)), traced=True)


def test_the_plans_have_every_step_and_every_size_of_cluster() -> None:
    plans = [draw(seed) for seed in range(100)]
    assert {step.kind for plan in plans for step in plan.faults} == set(KINDS)
    assert {plan.founders for plan in plans} == {1, 2, 3, 4, 5}
    assert {bucket.n for plan in plans for bucket in plan.operator_buckets} == {1, 2, 3}


FILE = ClientFile(PlannedBucket("b", 3, "2+1", False), "k", Random(1).randbytes(4 * CHUNK_BYTES))


def holder(member: str, index: int, *, lacks_stripe: int | None = None) -> DriveContents:
    """Return a drive with the record of `FILE` and one of its 2+1 fragments."""
    fragment = Fragment(b"k", FILE.chunks, 2, index, (b"P0", b"P1") if index == 2 else ())
    chunks = {chunk for stripe, chunk in enumerate(fragment.own_chunks) if stripe != lacks_stripe}
    return DriveContents(member, {b"k"}, {b"k": [fragment]}, chunks)


def test_each_stripe_needs_k_different_chunks() -> None:
    first, parity = holder("n1", 0, lacks_stripe=0), holder("n3", 2)
    assert is_recoverable(FILE, [first, holder("n2", 1, lacks_stripe=1), parity])
    assert not is_recoverable(FILE, [first, holder("n2", 1, lacks_stripe=0), parity])
    assert not is_recoverable(FILE, [holder("n2", 2), parity])


def test_chunks_without_a_record_are_no_file() -> None:
    replica = DriveContents("n1", {b"k"}, {}, set(FILE.chunks))
    assert is_recoverable(FILE, [replica])
    assert not is_recoverable(FILE, [attrs.evolve(replica, records=set())])


def test_the_disks_of_one_host_fail_together() -> None:
    data = [holder("n1", 0), holder("n2", 1)]
    assert can_survive_host_failures(FILE, [*data, holder("n3", 2)], 1)
    assert not can_survive_host_failures(FILE, [*data, holder("n3", 2)], 2)
    assert not can_survive_host_failures(FILE, [*data, holder("n2/2", 2)], 1)
