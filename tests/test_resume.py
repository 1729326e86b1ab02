"""`.ci/run` fails early, and `--resume` repeats all that a change can affect.

The script and its planner run in a small repository, whose Makefile knows only the first tier.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.inputs import Inputs
from tests.support.sources import ROOT

pytestmark = [pytest.mark.long, pytest.mark.needs("linux", "git", "make")]

MODULES = ("census", "changed", "cpu_time", "inputs", "plan", "sources", "weekly")
COPIED = (".ci/run", *(f"tests/support/{name}.py" for name in MODULES))
MAKEFILE = f"""
test:
\t{sys.executable} -m pytest -q --census=$(CENSUS) --only=$(ONLY) -m "not repetition" tests
plan:
\t{sys.executable} -m tests.support.plan $(RESULTS) $(BASE)
census:
\t{sys.executable} -m tests.support.census $(RESULTS)
.PHONY: docs
.DEFAULT docs:
\t[ "$@" != "$$FAILING" ]
"""
CONFTEST = """
import atexit, os, pytest, signal
pytest_plugins = ["tests.support.census"]
def pytest_configure(config):
    config.addinivalue_line("markers", "repetition")
@pytest.fixture(autouse=True)
def note(request):
    name = request.node.name.removeprefix("test_")
    if name == os.environ.get("KILLED"):
        os.killpg(0, signal.SIGTERM)
    if name == os.environ.get("LEAKING"):
        atexit.register(os._exit, 1)
    with open("ran.txt", "a") as file:
        print(name, file=file)
    assert name != os.environ.get("FAILING")
"""
WEEKLY = """
import pytest
@pytest.mark.repetition(reason="It is slow.")
def test_weekly(): pass
"""
FILES = {
    ".ci/install": "#!/bin/sh\n",
    ".ci/actionlint": "#!/bin/sh\n",
    ".ci/environment": "",
    ".gitignore": "build/\n__pycache__/\n",
    "Makefile": MAKEFILE,
    "docs/guide.md": "",
    "docs/other.md": "",
    "dynamo/product.py": "",
    "tests/__init__.py": "",
    "tests/conftest.py": CONFTEST,
    "tests/support/helper.py": "",
    "tests/test_repository.py": "def test_repository(): pass\n",
    "tests/unit/__init__.py": "",
    "tests/unit/sample.json": "",
    "tests/unit/test_base.py": "def test_base(): pass\n",
    "tests/unit/test_guide.py": "def test_guide(): open('docs/guide.md').close()\n",
    "tests/unit/test_importer.py": "from tests.unit import test_base\ndef test_importer(): pass\n",
    "tests/unit/test_pair.py": "def test_one(): pass\ndef test_two(): pass\n",
    "tests/unit/test_weekly.py": WEEKLY,
    "tests/weekly.toml": "",
}
ALL = ["base", "guide", "importer", "one", "repository", "two"]


def run_ci(folder, *arguments, **variables):
    """Return the exit status, and the names of the tests that ran, in their order."""
    (folder / "ran.txt").write_text("")
    variables |= {"PATH": f"{folder}/.ci:{os.defpath}", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [folder / ".ci/run", *arguments]
    done = subprocess.run(command, env=variables, start_new_session=True, check=False)
    return done.returncode, (folder / "ran.txt").read_text().split()


def resume(folder):
    status, names = run_ci(folder, "--resume")
    assert status == 0
    return sorted(names)


def change(folder, name):
    with open(folder / name, "a") as file:
        file.write("# changed\n")


@pytest.fixture(scope="module")
def tested(tmp_path_factory):
    folder = tmp_path_factory.mktemp("repository")
    for name, text in (FILES | {name: (ROOT / name).read_text() for name in COPIED}).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
        (folder / name).chmod(0o755 if name.startswith(".ci/") else 0o644)
    for command in ("init -q", "add .", "-c user.name=a -c user.email=a@localhost commit -qm all"):
        subprocess.run(["git", *command.split()], cwd=folder, check=True)
    status, names = run_ci(folder)
    assert (status, sorted(names)) == (0, ALL)
    return folder


@pytest.fixture
def checkout(tested, tmp_path):
    """A repository in which all tests have passed."""
    return Path(shutil.copytree(tested, tmp_path / "checkout"))


@pytest.mark.parametrize(
    ("name", "repeated"),
    [
        ("output.txt", []),
        ("tests/unit/test_pair.py", ["one", "repository", "two"]),
        ("tests/unit/test_base.py", ["base", "importer", "repository"]),
        ("docs/guide.md", ["guide", "repository"]),
        ("tests/conftest.py", ALL),
        ("dynamo/product.py", ALL),
    ],
)
def test_a_resume_repeats_what_a_change_can_affect(checkout, name, repeated):
    change(checkout, name)
    assert resume(checkout) == repeated


@pytest.mark.parametrize(
    "name", ["tests/support/helper.py", "tests/unit/sample.json", "Makefile", "dynamo/new.py"]
)
def test_each_test_depends_on_each_shared_file(checkout, name):
    before = Inputs(checkout)
    change(checkout, name)
    after = Inputs(checkout)
    for file in after.test_files:
        assert before.find_version(file).digest != after.find_version(file).digest


@pytest.mark.parametrize(
    ("source", "pages"),
    [
        ("ROOT / 'docs' / 'other.md'", {"docs/other.md"}),
        ("f'docs/{name}.md'", {"docs/guide.md", "docs/other.md"}),
        ("ROOT.glob('docs/*.md')", {"docs/guide.md", "docs/other.md"}),
        ("'See docs/other.md.'\nput('notes.md')", set()),
    ],
)
def test_a_test_depends_on_the_pages_that_its_helpers_name(checkout, source, pages):
    test_file = "tests/unit/test_new.py"
    (checkout / "tests/support/helper.py").write_text(source)
    (checkout / test_file).write_text("import tests.support.helper")
    assert Inputs(checkout).list_own(test_file) == {test_file, *pages}


@pytest.mark.parametrize(
    ("mishap", "repeated"),
    [
        ("FAILING", ["one", "two"]),
        ("KILLED", ["one", "two"]),
        ("LEAKING", ["base", "guide", "importer", "one", "two"]),
    ],
)
def test_a_plain_run_is_whole_and_a_resume_repeats_what_it_has_not_proved(
    checkout, mishap, repeated
):
    status, names = run_ci(checkout, **{mishap: "two"})
    assert (status != 0, sorted({*names, "two"})) == (True, ALL)
    assert resume(checkout) == repeated


def test_the_census_refuses_an_edit_and_a_resume_notices_its_undoing(checkout):
    change(checkout, "docs/guide.md")
    assert run_ci(checkout, "census") == (1, [])
    (checkout / "docs/guide.md").write_text("")
    assert resume(checkout) == ["guide", "repository"]


def test_a_resume_includes_the_repetitions_once_they_have_run(checkout):
    (checkout / "build/ci/repetitions.jsonl").touch()
    assert run_ci(checkout, "--resume", FAILING="test-repetitions")[0] == 1


@pytest.mark.parametrize("stage", ["check", "docs"])
def test_no_test_runs_after_a_failed_check(checkout, stage):
    assert run_ci(checkout, FAILING=stage) == (1, [])


def test_changed_test_files_come_first_and_their_failure_ends_the_run(checkout):
    change(checkout, "tests/unit/test_pair.py")
    assert run_ci(checkout, FAILING="one") == (1, ["repository", "one", "two"])
    assert resume(checkout) == [name for name in ALL if name != "repository"]
