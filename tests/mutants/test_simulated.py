"""A short version of `make mutants` for each run of the tests, with mutants that are found fast."""

from __future__ import annotations

import pytest

from tests.mutants.hunt import SOUND, Hunt, hunt_all
from tests.mutants.registry import MUTANTS

pytestmark = pytest.mark.long

QUICK = ("dot-counted-from-context", "merge-drops-a-side")


def test_the_first_seed_finds_some_mutants() -> None:
    """`make mutants` tries all mutants, and also the unchanged program."""
    hunts = [Hunt(name, (1,)) for name in QUICK]
    kills = {kill.name: kill for kill in hunt_all(hunts, jobs=2, cpu_per_seed=60)}
    for name in QUICK:
        assert kills[name].word == "caught", (name, kills[name].text)


def test_a_random_operator_finds_a_mutant() -> None:
    """If a change of timing spoils the known seed, another one finds the mutant."""
    name = "unreadable-counts-as-absent"
    seeds = (4, *range(1, 61))
    (kill,) = hunt_all([Hunt(name, seeds, "operator")], jobs=1, cpu_per_seed=60)
    assert kill.word == "caught", kill.text
    assert kill.invariant in MUTANTS[name].invariants, kill.text
    (sound,) = hunt_all([Hunt(SOUND, (kill.seed,), "operator")], jobs=1, cpu_per_seed=120)
    assert sound.word == "survived", sound.text


@pytest.mark.parametrize(
    ("name", "seed"),
    [
        ("bootstrap-hides-bucket", 4),
        ("late-volumes-lose-files", 47),
        ("late-node-hides-new-writes", 23608),
        ("cluster-restore-hides-files", 79),
        ("eviction-hides-offline-writes", 221),
    ],
)
def test_a_combined_run_finds_a_former_fault(name: str, seed: int) -> None:
    """`make mutants ARGS="--only NAME --seeds 300"` finds a new seed after a change of timing."""
    (kill,) = hunt_all([Hunt(name, (seed,), "")], jobs=1, cpu_per_seed=120)
    assert kill.word == "caught", kill.text
