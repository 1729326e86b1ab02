"""Seeds of tests that do random things."""

from __future__ import annotations

import os
import random
from collections.abc import Sequence
from typing import Any

import pytest

NEW_SEED = "NEW_SEED"
"""The variable with one more seed for each test. The name of a failed test shows its seed."""


def draw_new_seed() -> None:
    """Draw the seed for this run, unless one is given. The workers of pytest inherit it."""
    os.environ.setdefault(NEW_SEED, str(random.randrange(10**6, 10**9)))


def make_seeds(seeds: Sequence[Any], few: int) -> list[Any]:
    """Return seeds for `pytest.mark.parametrize`.

    Only the first few run in `make test`. `make test-long` runs the others, and `make explore`
    adds a new one.
    """
    new = [type(seeds[0])(os.environ[NEW_SEED])] if NEW_SEED in os.environ else []
    late = [pytest.param(seed, marks=pytest.mark.long) for seed in seeds[few:]]
    late += [pytest.param(seed, marks=pytest.mark.new_seed) for seed in new]
    return [*seeds[:few], *late]
