"""A pytest plugin that makes repetitions of the costly tests in `tests/weekly.toml`."""

import tomllib
from collections.abc import Set
from functools import cache

import pytest

from tests.support.sources import ROOT


@cache
def read_substitutes() -> dict[str, str]:
    """Return the id of each moved test, and that of the test that checks its rule in CI."""
    files = tomllib.loads((ROOT / "tests/weekly.toml").read_text())
    return {
        f"{file}::{moved}": substitute if "::" in substitute else f"{file}::{substitute}"
        for file, tests in files.items()
        for moved, substitute in tests.items()
    }


def list_wrong_entries(substitutes: dict[str, str], tests: Set[str], passed: Set[str]) -> list[str]:
    """Return the moved tests that do not exist, or whose substitute has not passed."""
    kept = passed - substitutes.keys()
    names = kept | {test.partition("[")[0] for test in kept}
    return [test for test, other in substitutes.items() if test not in tests or other not in names]


@pytest.hookimpl(tryfirst=True)
def pytest_itemcollected(item: pytest.Item) -> None:
    if substitute := read_substitutes().get(item.nodeid):
        item.add_marker(pytest.mark.repetition(reason=f"{substitute} checks the same rule."))
