"""Seeds of tests that do random things."""

import os
import random
import sys
from collections.abc import Callable, Sequence
from typing import Any

import pytest

NEW_SEED = "NEW_SEED"
"""The variable with one more seed for each test. The name of a failed test shows its seed."""

self_test = pytest.mark.repetition(reason="It tests the simulator or a mutant, not the product.")


def draw_new_seed() -> None:
    """Draw the seed for this run, unless one is given. The workers of pytest inherit it."""
    os.environ.setdefault(NEW_SEED, str(random.randrange(10**6, 10**9)))


def find_seed(has_symptom: Callable[[int], object], count: int = 60, *, likely: int = 1) -> int:
    """Return a seed that shows a planted fault. Any change of timing may alter which.

    The search begins with `likely`, which only saves time.
    """
    seeds = dict.fromkeys([likely, *range(1, count + 1)])
    seed = next(filter(has_symptom, seeds), None)
    assert seed is not None, f"None of {count} seeds shows the fault."
    print(f"Seed {seed} shows the fault.")
    return seed


def repetition(*values: Any, id: str | None = None) -> Any:
    """Return a case for `pytest.mark.parametrize` that only `make test-release` runs."""
    return pytest.param(*values, id=id, marks=[pytest.mark.long, pytest.mark.repetition])


def limit_seeds(seeds: Sequence[Any], in_ci: int) -> list[Any]:
    """Return seeds for `pytest.mark.parametrize`. Those after the first `in_ci` are repetitions."""
    return [*seeds[:in_ci], *map(repetition, seeds[in_ci:])]


def make_seeds(seeds: Sequence[Any], few: int, in_ci: int = sys.maxsize) -> list[Any]:
    """Return seeds as `limit_seeds` does, of which only the first few run in `make test`.

    `make explore` adds a new one.
    """
    new = [type(seeds[0])(os.environ[NEW_SEED])] if NEW_SEED in os.environ else []
    late = [pytest.param(seed, marks=pytest.mark.long) for seed in seeds[few:in_ci]]
    late += map(repetition, seeds[in_ci:])
    late += [pytest.param(seed, marks=pytest.mark.new_seed) for seed in new]
    return [*seeds[:few], *late]
