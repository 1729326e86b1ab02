"""Checks that the tiers together have run every test.

As a pytest plugin, `--census=FILE` appends the outcome of each test to FILE. As a program,
`python -m tests.support.census FILE` collects the whole suite and compares it with FILE. It also
lists the test files that took the most time.
"""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Generator, Iterable
from pathlib import Path

import pytest

SLOWEST_FILES = 20


class Stopwatch:
    """Adds to each report the time since the previous one.

    That is CPU time, including finished subprocesses, because tests at a low priority mostly wait
    for the processor. For live tests it is elapsed time, because their nodes are not subprocesses.
    """

    def __init__(self) -> None:
        self._previous = os.times()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        now = os.times()
        *cpu_s, elapsed_s = (new - old for new, old in zip(now, self._previous, strict=True))
        self._previous = now
        report.cost_s = elapsed_s if item.get_closest_marker("live") else sum(cpu_s)
        return report


class Recorder:
    """Appends a line of JSON for each result: test id, outcome, reason for a skip, and seconds."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._costs_s = Counter[str]()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._costs_s[report.nodeid] += getattr(report, "cost_s", 0)
        if report.when == "call" or not report.passed:
            reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else ""
            cost_s = round(self._costs_s.pop(report.nodeid), 2)
            with self._path.open("a") as file:
                file.write(json.dumps([report.nodeid, report.outcome, reason, cost_s]) + "\n")


class Inventory:
    """Keeps the ids of the collected tests."""

    def __init__(self) -> None:
        self.tests: set[str] = set()

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        self.tests.add(item.nodeid)

    def pytest_runtestloop(self) -> bool:
        return True  # Run nothing.


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--census", type=Path, help="append the outcome of each test to this file")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("census"):
        config.pluginmanager.register(Stopwatch())
        if not hasattr(config, "workerinput"):  # Workers of xdist report to the main process.
            config.pluginmanager.register(Recorder(path.absolute()))


def summarize(files: set[str], tests: set[str], lines: Iterable[str]) -> int:
    """Print the counts. Return 1 if a test failed or never ran, or if a test file has no test."""
    results = [json.loads(line) for line in lines]
    skipped = {test: reason for test, outcome, reason, _ in results if outcome == "skipped"}
    ran = {test for test, outcome, *_ in results if outcome != "skipped"}
    faults = {
        "Failed": {test for test, outcome, *_ in results if outcome == "failed"},
        "Never ran": tests - ran - skipped.keys(),
        "No test collected": files - {test.partition("::")[0] for test in tests},
    }
    costs_s = Counter[str]()
    for test, *_, cost_s in results:
        costs_s[test.partition("::")[0]] += cost_s
    for file, cost_s in costs_s.most_common(SLOWEST_FILES):
        print(f"{cost_s:5.0f} s {file}")
    for fault, names in faults.items():
        for name in sorted(names):
            print(f"{fault}: {name}")
    for reason, count in Counter(skipped.values()).most_common():
        print(f"{count} x {reason}")
    print(f"{len(tests)} tests exist, {len(ran)} ran, {len(skipped)} were skipped.")
    return int(any(faults.values()))


def main(path: Path) -> int:
    inventory = Inventory()
    status = pytest.main(["-q", "tests"], plugins=[inventory])
    files = {str(file) for file in Path("tests").rglob("test_*.py")}
    return status or summarize(files, inventory.tests, path.read_text().splitlines())


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
