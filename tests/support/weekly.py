"""A pytest plugin that makes repetitions of the costly tests in `tests/weekly.toml`."""

import tomllib
from collections.abc import Set
from pathlib import Path

import pytest


def read_substitutes(root: Path) -> dict[str, str]:
    """Return the id of each moved test, and that of the test that checks its rule in CI."""
    files = tomllib.loads((root / "tests/weekly.toml").read_text())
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


_SUBSTITUTES = pytest.StashKey[dict[str, str]]()


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_SUBSTITUTES] = read_substitutes(config.rootpath)


@pytest.hookimpl(tryfirst=True)
def pytest_itemcollected(item: pytest.Item) -> None:
    if substitute := item.config.stash[_SUBSTITUTES].get(item.nodeid):
        item.add_marker(pytest.mark.repetition(reason=f"{substitute} checks the same rule."))
