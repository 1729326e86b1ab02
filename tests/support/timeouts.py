"""A pytest plugin that ends a hanging test, and prints the stacks of all threads.

The watchdog of `faulthandler` needs neither the GIL nor a signal handler, so no deadlock stops it.
pytest's own use of it has one limit for all tests, and omits the teardown of a failed test.
"""

import faulthandler
import os
import threading
from collections.abc import Generator

import pytest

LONG_FACTOR = 4
"""Tests of the second tier and of real clients get this many times the timeout."""

NICE_FACTOR = 20
"""The same at a low priority, where a test may be starved for as long as the live tests run."""

_STDERR = pytest.StashKey[int]()


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "seconds for the setup, the call and the teardown of a test, each; 0 for no limit"
    parser.addoption("--test-timeout", type=float, default=180, help=text)


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_STDERR] = os.dup(2)  # Captured output would be lost with the process.


def _start_watchdog(config: pytest.Config, factor: int = 1) -> None:
    if seconds := config.getoption("test_timeout") * factor:
        faulthandler.dump_traceback_later(seconds, exit=True, file=config.stash[_STDERR])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    is_long = item.get_closest_marker("long") or item.path.parent.name == "clients"
    long_factor = NICE_FACTOR if os.nice(0) > 0 else LONG_FACTOR
    _start_watchdog(item.config, long_factor if is_long else 1)
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()


pytest_runtest_setup = pytest_runtest_call
pytest_runtest_teardown = pytest_runtest_call


def pytest_unconfigure(config: pytest.Config) -> None:
    """Limit the interpreter's wait for threads that a test has left behind."""
    if hasattr(config, "workerinput"):
        return  # A worker waits for the others, and the controller then ends it.
    if sum(not thread.daemon for thread in threading.enumerate()) > 1:
        _start_watchdog(config)
