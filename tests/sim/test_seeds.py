"""Tests that no seed of a fixed set violates an invariant."""

import os
import re
import subprocess
import sys
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

import pytest

from sim import run as running
from sim.faults.ssds import SSD_KINDS
from sim.report import SeedBatchReport
from tests.support.random_seeds import limit_seeds, repetition

ROOT = Path(__file__).parents[2]
FEW = (9, 22, 56)
"""Seeds with few nodes that differ in what happens to the cluster and in how it repairs itself."""

SAMPLE = (*FEW, 1, 5, 6, 7, 14, 29, 36, 40, 62, 46, 51, 60)
"""Seeds whose plans together have every kind of fault, scenario and operation."""

ALL = 70
"""The number of seeds that fill two simulated hours."""

NEVER = re.compile(r"^(I\d+) exercised=0 |^fault (\w+) injected=0$", re.MULTILINE)

run_seed_once = cache(partial(running.run_drawn_plan, running.plan))


@pytest.mark.parametrize("seed", SAMPLE)
@pytest.mark.long
def test_a_seed_violates_no_invariant(seed: int) -> None:
    outcome = run_seed_once(seed)
    assert [violation.message for violation in outcome.tally.violations] == []
    assert outcome.operations["put 200"] > 0


@pytest.mark.long
def test_a_seed_whose_hosts_change_their_processes_violates_no_invariant() -> None:
    def has_changed_processes(seed: int) -> bool:
        if all(fault.kind != "recount" for fault in running.plan(seed).faults):
            return False
        outcome = run_seed_once(seed)
        assert [violation.message for violation in outcome.tally.violations] == []
        return outcome.faults["recount"] > 0 and outcome.tally.exercised["I20"] > 0

    # Timing decides if a change is safe.
    assert any(map(has_changed_processes, (*SAMPLE, *range(17, 77))))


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
    outcome = running.run(running.plan_with_erasure_coding(seed))
    assert [violation.message for violation in outcome.tally.violations] == []
    assert outcome.tally.exercised["I25"]


@pytest.mark.long
def test_runs_that_lose_unmount_and_restore_ssds_violate_no_invariant() -> None:
    injected = set()
    for seed in limit_seeds(list(range(1, 21)), in_ci=3):
        outcome = running.run(running.plan_with_ssds(seed))
        assert [violation.message for violation in outcome.tally.violations] == []
        injected |= set(outcome.faults)
    assert injected >= set(SSD_KINDS)


@pytest.mark.long
@pytest.mark.parametrize("seed", limit_seeds([700441, 700451, *range(1, 7)], in_ci=4))
def test_a_run_that_is_full_of_retries_violates_no_invariant(seed: int) -> None:
    outcome = running.run(running.plan_with_retries(seed))
    assert [violation.message for violation in outcome.tally.violations] == []
    assert all(outcome.tally.exercised[name] for name in ("I19", "I22", "I23", "I24"))


def report_sample() -> str:
    """Run seeds until each kind of fault has occurred. A run skips those that are unsafe."""
    report = SeedBatchReport("--replication")
    for seed in dict.fromkeys((*SAMPLE, *range(1, ALL + 1))):
        report.add(run_seed_once(seed))
        text = "\n".join(report.format_lines(0))
        if not NEVER.search(text):
            break
    assert not report.has_failures, text
    return text


def report_two_hours() -> str:
    done = subprocess.run(
        [sys.executable, "-m", "sim", "--replication", "--seeds", str(ALL)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    hours = re.search(r"([0-9.]+) simulated hours \(([0-9.]+) of nodes\)", done.stdout)
    assert hours is not None
    assert float(hours[1]) >= 2.0
    assert float(hours[2]) >= 2.0 * 4.5
    return done.stdout


@pytest.mark.long
@pytest.mark.parametrize("report", [report_sample, repetition(report_two_hours)])
def test_many_seeds_have_every_kind_of_fault_and_violate_no_invariant(
    report: Callable[[], str],
) -> None:
    assert NEVER.findall(report()) == []
