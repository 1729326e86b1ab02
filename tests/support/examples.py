"""The number of examples that property tests try.

Both tiers try a quarter of them but at least ten, and the same ones each time.
`make explore` tries all, and new ones each time.
"""

from hypothesis import settings
from hypothesis.internal.conjecture import providers

LEAST = 10
FEW, ALL = 25, 100
"""How many examples a test tries that asks for no number, in `make test` and in `make explore`.
Both are profiles of `tests/conftest.py`."""


def examples(number: int) -> int:
    """Return the number of examples to try now, for a test that tries `number` of them in `make
    explore`."""
    return max(LEAST, number * settings().max_examples // ALL)


def ignore_source_constants() -> None:
    """Keep Hypothesis from drawing the constants of imported modules.

    Otherwise the examples would depend on the tests that ran before, and on every source change.
    """
    vars(providers)["is_local_module_file"] = lambda path: False
