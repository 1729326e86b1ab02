"""A pytest plugin for tests that need more than Python.

`@pytest.mark.needs("linux", "curl")` skips a test on a machine that lacks one of these. CI installs
every tool, so a skip for a missing tool or module is a failure there.
"""

import os
import shutil
import sys
from collections.abc import Generator

import pytest

from tests.support.browser import find_chromium

MISSING = ("is not installed", "could not import")
"""Skip reasons that CI does not accept. The second is that of `pytest.importorskip`."""


def require(*names: str) -> None:
    """Skip the current test unless these programs exist. "linux" stands for the system."""
    for name in names:
        if name == "linux":
            if sys.platform != "linux":
                pytest.skip("this test requires Linux")
        elif not (find_chromium() if name == "chromium" else shutil.which(name)):
            pytest.skip(f"{name} is not installed")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for mark in item.iter_markers("needs"):
        require(*mark.args)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.skipped and os.environ.get("CI") and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if any(text in reason for text in MISSING):
            report.outcome = "failed"
            report.longrepr = f"{reason}. CI must run this test: install the tool in .ci/run."
    return report
