"""No test can be left out of CI unnoticed, or hang it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.census import Result, read_results, summarize
from tests.support.changed import select_tests
from tests.support.sources import ROOT
from tests.support.weekly import list_wrong_entries

pytestmark = pytest.mark.long

DEADLOCKS = """
import pytest, threading
def deadlock(): threading.Event().wait()
@pytest.fixture
def resource(): yield; deadlock()
def test_call(): deadlock()
def test_teardown(resource): assert False
def test_exit(): threading.Thread(target=deadlock).start()
"""
BUSY_CHILD = """
import pytest, subprocess, sys
WORK = "import time\\nwhile time.process_time() < 0.5: pass\\nprint(flush=True); input()"
@pytest.fixture(scope="module")
def child():
    with subprocess.Popen([sys.executable, "-c", WORK], stdin=-1, stdout=-1) as process:
        yield process
def test_first(child): assert child.stdout.readline() == b"wrong"
def test_second(child): print("the second test")
"""
NEEDS_A_TOOL = """
import pytest
def test_plain(): pass
@pytest.mark.needs("no-such-tool")
def test_tool(): pass
"""


def run_pytest(
    folder: Path, source: str, ci: str = "", *more: str
) -> subprocess.CompletedProcess[str]:
    (folder / "test_probe.py").write_text(source)
    subprocess.run(["git", "init", "--quiet"], cwd=folder, check=True)
    options = [
        f"--config-file={ROOT / 'pyproject.toml'}",
        f"--rootdir={folder}",
        "--census=a.jsonl",
    ]
    plugins = ["-p", "tests.support.census", "-p", "tests.support.prerequisites"]
    return subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            *options,
            *plugins,
            *more,
            "--noconftest",
            "test_probe.py",
        ],
        cwd=folder,
        env={
            **os.environ,
            "CI": ci,
            "PYTHONPATH": str(ROOT),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        },
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(("ci", "status"), [("", 0), ("true", 1)])
def test_a_missing_tool_is_reported_and_fails_only_in_ci(
    tmp_path: Path, ci: str, status: int
) -> None:
    done = run_pytest(tmp_path, NEEDS_A_TOOL, ci)
    assert done.returncode == status
    assert "no-such-tool is not installed" in done.stdout


def test_a_class_that_cannot_be_collected_is_an_error(tmp_path: Path) -> None:
    done = run_pytest(tmp_path, "class TestLost:\n    def __init__(self): pass")
    assert done.returncode == pytest.ExitCode.INTERRUPTED
    assert "PytestCollectionWarning" in done.stdout


def test_census_finds_tests_that_no_tier_ran(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run_pytest(tmp_path, NEEDS_A_TOOL)
    results = read_results(tmp_path)
    files, tests = {"test_probe.py"}, {"test_probe.py::test_plain", "test_probe.py::test_tool"}
    assert summarize(files, tests, results) == 0
    assert "2 tests exist, 1 ran, 1 were skipped." in capsys.readouterr().out
    assert summarize(files, tests | {"test_probe.py::test_forgotten"}, results) == 1
    assert summarize(files | {"test_empty.py"}, tests, results) == 1


@pytest.mark.parametrize("test", ["test_call", "test_teardown", "test_exit"])
def test_a_deadlock_ends_with_its_stack(tmp_path, test):
    options = ["-p", "tests.support.timeouts", "--test-timeout=3", "-k", test]
    done = run_pytest(tmp_path, DEADLOCKS, "", *options)
    assert done.returncode == 1
    assert "in deadlock" in done.stderr


def test_a_repetition_may_be_left_out_only_if_its_function_ran_or_it_has_a_reason() -> None:
    results = [Result("a.py::test_a[1]", "offline")]
    for name, reason, status in (("a", "", 0), ("b", "", 1), ("b", "It tests a mutant.", 0)):
        test = f"a.py::test_{name}[2]"
        assert summarize({"a.py"}, {results[0].test, test}, results, {test: reason}) == status


@pytest.mark.parametrize(
    ("moved", "substitute", "is_wrong"),
    [
        ("a[2]", "a[1]", False),
        ("a[2]", "a", False),
        ("a[2]", "a[2]", True),
        ("a[2]", "b", True),
        ("a[3]", "a[1]", True),
    ],
)
def test_a_weekly_test_needs_a_substitute_that_has_passed(moved, substitute, is_wrong) -> None:
    wrong = list_wrong_entries({moved: substitute}, {"a[1]", "a[2]", "b"}, {"a[1]", "a[2]"})
    assert bool(wrong) == is_wrong


def test_a_recipe_may_be_left_out_only_as_a_repetition() -> None:
    file = "tests/recipes/test_a.py"
    tests = {f"{file}::test_a"}
    assert summarize({file}, tests, [], repetitions=dict.fromkeys(tests, "")) == 0
    assert summarize({file}, tests, []) == 1


@pytest.mark.needs("linux")
def test_census_counts_running_children_and_prints_a_failure_at_once(tmp_path: Path) -> None:
    output = run_pytest(tmp_path, BUSY_CHILD, "", "-s").stdout
    assert output.index("FAILED test_probe.py::test_first") < output.index("the second test")
    first, second = read_results(tmp_path)
    assert (first.outcome, second.outcome) == ("failed", "passed")
    assert min(first.cpu_s, first.wall_s) > 0.4


@pytest.mark.parametrize(
    ("files", "tests"),
    [
        (["dynamo/features/rebuild/rules/decision.py"], ["tests/features/rebuild"]),
        (["sim/run.py", "tests/sim/test_seeds.py"], ["tests/sim"]),
        (["tests/live/test_cli.py", "tests/live/test_deleted.py"], ["tests/live/test_cli.py"]),
        (["tests/support/cluster.py", "README.md"], ["tests"]),
    ],
)
def test_changed_files_select_the_tests_of_their_packages(files, tests) -> None:
    assert select_tests(files) == tests


@pytest.mark.needs("linux")
def test_the_weekly_run_goes_on_after_a_failure_and_prints_its_command(tmp_path: Path) -> None:
    tools = tmp_path / ".ci"
    tools.mkdir()
    for name, script in {
        "install": "",
        "environment": "",
        "make": '[ "$2" != ARGS=quorums ]',
    }.items():
        (tools / name).write_text(f"#!/bin/bash\n{script}\n")
        (tools / name).chmod(0o755)
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    done = subprocess.run(
        [shutil.copy(ROOT / ".ci/weekly", tools), "mutations"],
        env={"PATH": f"{tools}:{os.defpath}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert "Running make mutations ARGS=recovery" in done.stdout
    assert done.stdout.count("FAILED") == 1
    assert done.stdout.endswith("run: make mutations ARGS=quorums\n")
