"""A pytest plugin that keeps the garbage of a test from affecting later ones.

Collecting an abandoned cluster closes its coroutines, and logs its unhandled errors. A test that
observes the log would see these or not, depending on the files that its worker ran before.
"""

import gc
from pathlib import Path

import pytest

_LAST_FILE = pytest.StashKey[Path]()


def pytest_configure() -> None:
    gc.set_threshold(50_000, 20, 50)  # By default, collections take an eighth of the time.


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Collect the young generations before a test, and all of them before a file.

    What outlives a file is frozen. It cannot be collected during another one, and costs no time.
    """
    if item.config.stash.get(_LAST_FILE, None) == item.path:
        gc.collect(1)
    else:
        item.config.stash[_LAST_FILE] = item.path
        gc.collect()
        gc.freeze()
