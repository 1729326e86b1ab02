"""Tests that no seed of a fixed set violates an invariant."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo.sim import run as running

ROOT = Path(__file__).parents[2]
FEW = (9, 22, 56)
"""Seeds with few nodes that differ in what happens to the cluster and in how it repairs itself."""

ALL = 70
"""The number of seeds that have every kind of fault, in two simulated hours."""


@pytest.mark.parametrize(
    "seed", [FEW[0], *(pytest.param(s, marks=pytest.mark.long) for s in FEW[1:])]
)
@pytest.mark.long
def test_a_seed_violates_no_invariant(seed: int) -> None:
    outcome = running.run_seed(seed)
    assert [violation.message for violation in outcome.tally.violations] == []
    assert outcome.operations["put 200"] > 0


def test_the_few_seeds_are_of_different_kinds() -> None:
    """The ring changes in one of them. Hints, reads or anti-entropy repair the copies."""
    kinds = [
        (
            running.has_ring_changes(seed),
            running.is_hints_only(seed),
            running.checks_read_repair(seed),
        )
        for seed in FEW
    ]
    assert len(set(kinds)) == len(FEW)


@pytest.mark.long
@pytest.mark.parametrize("seed", [2, 3, 7])
def test_a_run_with_codes_violates_no_invariant(seed: int) -> None:
    outcome = running.run_erasure_coding_seed(seed)
    assert [violation.message for violation in outcome.tally.violations] == []
    assert outcome.tally.exercised["I25"]


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(1, 7), 700441, 700451])
def test_a_run_that_is_full_of_retries_violates_no_invariant(seed: int) -> None:
    outcome = running.run_seed_with_retries(seed)
    assert [violation.message for violation in outcome.tally.violations] == []
    assert all(outcome.tally.exercised[name] for name in ("I19", "I22", "I23", "I24"))


# This comes last, because it uses all cores, also those of workers that have finished.
@pytest.mark.long
def test_many_seeds_have_every_kind_of_fault_and_violate_no_invariant() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "dynamo.sim", "--seeds", str(ALL)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    never = r"^(I\d+) exercised=0 |^fault (\w+) injected=0$"
    assert re.findall(never, done.stdout, re.MULTILINE) == []
    hours = re.search(r"([0-9.]+) simulated hours \(([0-9.]+) of nodes\)", done.stdout)
    assert hours is not None
    assert float(hours[1]) >= 2.0
    assert float(hours[2]) >= 2.0 * 4.5
