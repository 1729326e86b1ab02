"""The plugins, Hypothesis profiles and fixtures of all tests.

The default profile tries the same examples on every machine. `--hypothesis-profile=all` draws more
and new ones, for `make explore`.
"""

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

from tests.support.browser import Browser, find_chromium
from tests.support.examples import ALL, FEW, ignore_source_constants
from tests.support.random_seeds import draw_new_seed

pytest_plugins = [
    "tests.support.weekly",  # The census imports it, so pytest has to load it first.
    "tests.support.census",
    "tests.support.isolation",
    "tests.support.prerequisites",
    "tests.support.timeouts",
]

LONGEST_FILES = (
    "tests/live/test_upgrade",
    "tests/mutants/",
    "tests/rest/test_openapi.py",
    "tests/sim/test_combined.py",
    "tests/sim/test_seeds.py",
)

# No result depends on the speed of the machine, or on the profile that hypothesis picks in CI.
_PATIENT = settings(
    settings.get_profile("default"), deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("few", _PATIENT, max_examples=FEW, derandomize=True, database=None)
settings.register_profile("all", _PATIENT, max_examples=ALL, print_blob=True)
settings.load_profile("few")


@pytest.hookimpl(trylast=True)
def pytest_configure() -> None:
    """Let the examples depend only on the seed. Draw one unless the profile fixes it."""
    ignore_source_constants()
    if not settings().derandomize:
        draw_new_seed()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begin with the longest files, because nothing else would run beside their end."""
    items.sort(key=lambda item: not item.nodeid.startswith(LONGEST_FILES))


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    if find_chromium() is None:
        pytest.skip("chromium is not installed")
    with Browser() as running:
        yield running
