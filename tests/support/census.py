"""Records the outcome and cost of each test, and checks that no test was left out.

As a pytest plugin, `--census=FOLDER/STAGE.jsonl` appends a line for each test, and prints failures
at once. `--only=FILE` limits the run to the test files that FILE lists.

`python -m tests.support.census FOLDER` prints the costs by stage and file, and compares the
records with the whole suite.
"""

import argparse
import json
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence, Set
from pathlib import Path

import attrs
import pytest

from tests.support.cpu_time import measure_cpu_s
from tests.support.inputs import Inputs
from tests.support.weekly import list_wrong_entries, read_substitutes

COSTLIEST_FILES = 25
COSTLIEST_TESTS = 100
FAILURE_LINES = 40
FIRST_TIER_CPU_S = 0.5
RELEASE_FOLDERS = ("tests/deploy/", "tests/recipes/")
"""Their repetitions need programs that only `make test-release` installs."""


@attrs.define
class Result:
    """The costs include setup, teardown and child processes."""

    test: str
    stage: str
    outcome: str = "passed"
    skip_reason: str = ""
    wall_s: float = 0.0
    cpu_s: float = 0.0
    digest: str = ""
    written_ns: int = 0
    """With `digest`, the `Version` of its file's inputs when pytest started."""

    @property
    def file(self) -> str:
        return self.test.partition("::")[0]

    def append_to(self, folder: Path) -> None:
        with (folder / f"{self.stage}.jsonl").open("a") as file:
            file.write(json.dumps(attrs.asdict(self)) + "\n")


class Stopwatch:
    """Adds to each report the wall and CPU time since its test began."""

    def pytest_runtest_logstart(self) -> None:
        self._start_wall_s = time.perf_counter()
        self._start_cpu_s = measure_cpu_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            report.wall_s = round(time.perf_counter() - self._start_wall_s, 3)
            report.cpu_s = round(max(0.0, measure_cpu_s() - self._start_cpu_s), 3)
        return report


class Recorder:
    """Appends each `Result` to a file, as a line of JSON."""

    def __init__(self, path: Path, config: pytest.Config) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._path = path
        self._config = config
        self._inputs = Inputs(config.rootpath)
        self._pending: dict[str, Result] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        result = self._pending.setdefault(report.nodeid, Result(report.nodeid, self._path.stem))
        if report.failed:
            result.outcome = "failed"
            self._print_failure(report)
        elif report.skipped and result.outcome == "passed":
            result.outcome = "skipped"
            result.skip_reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else ""
        # The last report is that of the teardown, or of a worker's crash.
        if report.when not in ("setup", "call"):
            result.wall_s = getattr(report, "wall_s", 0.0)
            result.cpu_s = getattr(report, "cpu_s", 0.0)
            result.digest, result.written_ns = self._inputs.find_version(result.file)
            self._pending.pop(report.nodeid).append_to(self._path.parent)

    def _print_failure(self, report: pytest.TestReport) -> None:
        lines = report.longreprtext.splitlines()[-FAILURE_LINES:]
        text = "\n    ".join([f"\nFAILED {report.nodeid}", *lines])
        self._config.get_terminal_writer().write(f"{text}\n", flush=True)


class Selection:
    """Skips the import of all test files but some."""

    def __init__(self, root: Path, files: Iterable[str]) -> None:
        self._paths = {root / file for file in files}

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        is_skipped = collection_path.match("test_*.py") and collection_path not in self._paths
        return is_skipped or None

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """pytest collects the files on its command line in any case."""
        items[:] = [item for item in items if item.path in self._paths]

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """A stage may have none of the files. The census finds tests that no stage has run."""
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK


class Inventory:
    """Keeps the ids of the collected tests, and of those that `make test-release` selects."""

    def __init__(self) -> None:
        self.status = 0
        self.tests: set[str] = set()
        self.repetitions: dict[str, str] = {}
        """The `reason` of each one's marker, or an empty string."""

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        self.tests.add(item.nodeid)
        if marker := item.get_closest_marker("repetition"):
            self.repetitions[item.nodeid] = marker.kwargs.get("reason", "")

    def pytest_runtestloop(self) -> bool:
        return True  # Run nothing.

    def list_optional(self, folder: Path) -> Mapping[str, str]:
        """Return the repetitions, unless the run in this folder includes their stage."""
        return {} if any(folder.glob("*repetitions.jsonl")) else self.repetitions


def collect(files: Iterable[str]) -> Inventory:
    inventory = Inventory()
    selection = Selection(Path.cwd(), files)
    inventory.status = pytest.main(["-q", "tests"], plugins=[inventory, selection])
    return inventory


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--census", type=Path, help="append each test's outcome and cost to this file")
    parser.addoption("--only", type=Path, help="run only the test files that this file lists")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("only"):
        config.pluginmanager.register(Selection(config.rootpath, path.read_text().splitlines()))
    if path := config.getoption("census"):
        config.pluginmanager.register(Stopwatch())
        if not hasattr(config, "workerinput"):  # Workers of xdist report to the main process.
            config.pluginmanager.register(Recorder(path.absolute(), config))


def read_results(folder: Path) -> list[Result]:
    lines = (line for path in folder.glob("*.jsonl") for line in path.read_text().splitlines())
    return [Result(**json.loads(line)) for line in lines]


def print_costs(
    results: Sequence[Result],
    heading: str,
    key: Callable[[Result], str],
    limit: int = COSTLIEST_FILES,
) -> None:
    groups = defaultdict(list)
    for result in results:
        groups[key(result)].append(result)
    rows = [
        (sum(each.cpu_s for each in group), sum(each.wall_s for each in group), len(group), name)
        for name, group in groups.items()
    ]
    print(f"\n  CPU s  wall s   tests  {heading}")
    for cpu_s, wall_s, count, name in sorted(rows, reverse=True)[:limit]:
        print(f"{cpu_s:7.0f} {wall_s:7.0f} {count:7}  {name}")


def print_slow_tests(results: Sequence[Result]) -> None:
    """List the tests of the first tier that belong in the second, unless they guard data."""
    print(f"\n  CPU s  test of the first tier above {FIRST_TIER_CPU_S} s")
    for result in sorted(results, key=lambda each: each.cpu_s, reverse=True):
        if result.stage == "test" and result.cpu_s > FIRST_TIER_CPU_S:
            print(f"{result.cpu_s:7.1f}  {result.test}")


def find_faults(
    files: Set[str], tests: Set[str], results: Sequence[Result], repetitions: Mapping[str, str]
) -> dict[str, Set[str]]:
    """Return the tests that have failed or never run, and the files without a test.

    One of the `repetitions` may be missing if it has a reason, if its function ran with other
    parameters, or if it is in one of the `RELEASE_FOLDERS`.
    """
    functions = {each.test.partition("[")[0] for each in results if each.outcome != "skipped"}
    postponed = {
        test
        for test, reason in repetitions.items()
        if reason or test.partition("[")[0] in functions or test.startswith(RELEASE_FOLDERS)
    }
    return {
        "Failed": {each.test for each in results if each.outcome == "failed"},
        "Never ran": tests - {each.test for each in results} - postponed,
        "No test collected": files - {test.partition("::")[0] for test in tests},
    }


def summarize(
    files: Set[str], tests: Set[str], results: Sequence[Result], repetitions: Mapping[str, str] = {}
) -> int:
    """Print the faults and the counts. Return 1 if there is a fault."""
    skipped = {each.test: each.skip_reason for each in results if each.outcome == "skipped"}
    ran = {each.test for each in results if each.outcome != "skipped"}
    faults = find_faults(files, tests, results, repetitions)
    for fault, names in faults.items():
        for name in sorted(names):
            print(f"{fault}: {name}")
    for reason, count in Counter(skipped.values()).most_common():
        print(f"{count} x {reason}")
    print(f"{len(tests)} tests exist, {len(ran)} ran, {len(skipped)} were skipped.")
    if postponed := repetitions.keys() - ran - faults["Never ran"]:
        print(f"{len(postponed)} repetitions are left to `make test-release`.")
    return int(any(faults.values()))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path)
    parser.add_argument("--costs", action="store_true", help="only print the costs")
    options = parser.parse_args()
    results = read_results(options.folder)
    if not results:
        parser.error(f"{options.folder} has no records. Run .ci/run first.")
    print_costs(results, "stage", lambda result: result.stage)
    print_costs(results, "file", lambda result: result.file)
    if options.costs:
        print_costs(results, "test", lambda result: result.test, COSTLIEST_TESTS)
        print_slow_tests(results)
        return 0
    inputs = Inputs(Path.cwd())
    files = {str(file) for file in Path("tests").rglob("test_*.py")}
    inventory = collect(files)
    status = summarize(files, inventory.tests, results, inventory.list_optional(options.folder))
    passed = {each.test for each in results if each.outcome == "passed"}
    for test in list_wrong_entries(read_substitutes(), inventory.tests, passed):
        print(f"In tests/weekly.toml, {test} does not exist, or its substitute has not passed.")
        status = 1
    if outdated := {r.file for r in results if r.digest != inputs.find_version(r.file).digest}:
        print(f"The inputs of {len(outdated)} test files have changed. Run .ci/run --resume.")
        return 1
    return inventory.status or status


if __name__ == "__main__":
    sys.exit(main())
