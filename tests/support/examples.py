"""The number of examples that property tests try.

`make test` tries a quarter of them but at least ten, and the same ones each time.
`make test-long` tries all, and new ones each time.
"""

from __future__ import annotations

from hypothesis import settings

LEAST = 10
FEW, ALL = 25, 100
"""How many examples a test tries that asks for no number, in `make test` and in `make test-long`.
Both are profiles of `tests/conftest.py`."""


def examples(number: int) -> int:
    """Return the number of examples to try now, for a test that tries `number` of them in `make
    test-long`."""
    return max(LEAST, number * settings().max_examples // ALL)
