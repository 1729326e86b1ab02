"""The simulator's oracle notices mutants. No test here needs a particular seed."""

import re

import attrs
import pytest

from sim.run import run
from tests.mutants.hunt import SOUND, Hunt, Kill, hunt_all
from tests.mutants.patch import applied
from tests.mutants.recovery_scripts import SCRIPTS, SYMPTOMS
from tests.mutants.registry import MUTANTS, PRESETS
from tests.sim.test_seeds import SAMPLE
from tests.support.random_seeds import find_seed, self_test

pytestmark = pytest.mark.long

LIKELY_SEEDS = {"unreadable-counts-as-absent": 4}


def run_seed(mutant: str, seed: int, preset: str | None) -> Kill:
    (kill,) = hunt_all([Hunt(mutant, (seed,), preset)], jobs=1, cpu_per_seed=120)
    assert kill.word != "failed", kill.text
    return kill


@self_test
@pytest.mark.parametrize(
    "name", ["dot-counted-from-context", "merge-drops-a-side", "unreadable-counts-as-absent"]
)
def test_a_random_run_finds_a_mutant(name: str) -> None:
    """`make mutants` tries all mutants."""
    preset = PRESETS.get(name)
    seed = find_seed(
        lambda seed: run_seed(name, seed, preset).invariant in MUTANTS[name].invariants,
        likely=LIKELY_SEEDS.get(name, 1),
    )
    if preset is not None or seed not in SAMPLE:  # `test_seeds` runs those without a mutant.
        sound = run_seed(SOUND, seed, preset)
        assert sound.word == "survived", sound.text


@self_test
@pytest.mark.parametrize("name", SCRIPTS)
def test_a_combined_run_finds_a_former_fault(name: str) -> None:
    def describe_violations(seed: int) -> str:
        violations = run(attrs.evolve(SCRIPTS[name], seed=seed)).tally.violations
        return "\n".join(f"{each.invariant}: {each.message}" for each in violations)

    with applied(MUTANTS[name]):
        seed = find_seed(lambda seed: re.search(SYMPTOMS[name], describe_violations(seed)), 10)
    assert describe_violations(seed) == ""


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_passes_without_its_mutant(name: str) -> None:
    assert run(attrs.evolve(SCRIPTS[name], seed=1)).tally.violations == []
