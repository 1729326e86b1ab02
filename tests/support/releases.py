"""The earlier releases. This one opens the data of each, and shares a cluster with the last.

Their code comes from git's history.
"""

import io
import os
import shutil
import subprocess
import sys
import tarfile
import warnings
from collections.abc import Container
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import attrs
import pytest

from tests.support.processes import ROOT, START_S

GIT = ("git", "-C", str(ROOT))
LEFT_OUT = (":!bench", ":!docs", ":!tests")


@attrs.frozen
class Release:
    """A build whose data people may still have."""

    name: str
    commit: str

    def is_at_least(self, name: str) -> bool:
        """Return True if this is the release `name`, or a later one."""
        return RELEASES.index(self) >= RELEASES.index(BY_NAME[name])

    @property
    def code(self) -> Path:
        """The folder with the code. Tests share it, with its compiled files and its fork server."""
        self._require_commit()
        return Path(_build(self.commit).name).resolve()

    def unpack(self, parent: Path) -> Path:
        """Return a new folder in `parent` with a copy of the code, which a test may change."""
        return Path(shutil.copytree(self.code, parent / self.name))

    def read_text(self, *paths: str) -> str:
        """Return the text of all files below `paths`, also of those that `code` leaves out."""
        self._require_commit()
        command = [*GIT, "grep", "-h", "-I", "-e", "", self.commit, "--", *paths]
        return subprocess.check_output(command, encoding="utf-8", errors="replace")

    def _require_commit(self) -> None:
        """Without the commit, skip the test and warn. In CI, where nobody reads that, fail it."""
        why = "git is not installed"
        if shutil.which("git"):
            command = [*GIT, "cat-file", "commit", self.commit]
            found = subprocess.run(command, capture_output=True, text=True, check=False)
            if found.returncode == 0:
                return
            why = found.stderr.strip()
        message = (
            f"The upgrade from release {self.name} cannot be tested, because its code is not in "
            f"git's history here ({why}). Run the tests in a whole clone. `git fetch --unshallow` "
            "completes a shallow one."
        )
        if os.environ.get("CI"):
            pytest.fail(message, pytrace=False)
        warnings.warn(message, stacklevel=1)
        pytest.skip(message)


@cache
def _build(commit: str) -> TemporaryDirectory[str]:
    """Extract a commit. The folder lasts as long as the process."""
    packed = subprocess.check_output([*GIT, "archive", commit, "--", *LEFT_OUT])
    temporary = TemporaryDirectory(prefix="dynamo-release-")
    folder = Path(temporary.name).resolve()
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        archive.extractall(folder)
    if commit == BY_NAME["0.3.0"].commit:
        # It needs `os.memfd_create`, which conda-forge's Python lacks.
        module = folder / "dynamo/host/heartbeat.py"
        stand_in = f"os.open({str(folder)!r}, os.O_TMPFILE | os.O_RDWR)"
        module.write_text(module.read_text().replace('os.memfd_create("heartbeat")', stand_in))
    found = run_python(folder, "-c", "import dynamo; print(dynamo.__file__)")
    assert Path(found).is_relative_to(folder)
    return temporary


FIRST = Release("first", "839110335754845548dfcc684b11dd8c529b66b0")
"""The package `dynamo`. It forwards writes, and has neither S3 nor the command `dynamo`."""
RELEASES = (
    FIRST,
    Release("0.1.0", "653158f531b010e8cb9e44b300d6642eaf926716"),
    Release("0.2.0", "66756383825c76ad64458a99583ff8d866c8fc8a"),
    Release("0.3.0", "c36820bcce67656b96b04cfa7c93ca7ff1f4e64e"),
    Release("0.4.0", "fc8be0e1d5db838a9e6d0c987904f04a1cc96c59"),
    Release("0.5.0", "5fe0d2e975dd560ce244b05a210c11cac59fec72"),
    Release("0.6.0", "f9d35ef0d30a4d20a9cb2a54a8c71fad9a0cad77"),
    Release("0.7.0", "0b0cd64efabaebcea7a19f181730ba69695eb058"),
    Release("0.8.0", "3c6f023cbbd037459e5c54adf7377f4fb468441c"),
    Release("0.9.0", "75ecb50c48b87bf619a7aa6bd63b4d5f9b5cd18f"),
    Release("0.10.0", "ba2d5b4bb2120817bf48de7b6899ac4b7b00ae18"),
    Release("0.11.0", "17974e9045c416382e9cf61ab1be419b0fc33b6a"),
    Release("0.12.0", "c2af965f82c060120024b7aa95eda79409897019"),
    Release("0.13.0", "de28d214c71e240486c39c1292a5eed6f6e7c7de"),
    Release("1.0.0", "f783285b0952def3a6c01237136469652f29d6ab"),
)
BY_NAME = {release.name: release for release in RELEASES}
LAST = RELEASES[-1]

old_nodes = pytest.mark.repetition(reason="It runs nodes of a release before the last.")


def each_release(
    since: str = FIRST.name, before: str = "", in_ci: Container[Release] = (LAST,)
) -> pytest.MarkDecorator:
    """Run a test of the second tier with each `release` in this range of names.

    CI runs those `in_ci`, and the others are repetitions. Only a test that starts no old node may
    pass that argument, because its cost grows with each release.
    """
    long = pytest.mark.long
    cases = [
        pytest.param(each, id=each.name, marks=[long] if each in in_ci else [long, old_nodes])
        for each in RELEASES
        if each.is_at_least(since) and not (before and each.is_at_least(before))
    ]
    return pytest.mark.parametrize("release", cases)


def run_python(code: Path, *arguments: str, **environment: str) -> str:
    """Run Python with the package in the folder `code`. Return its output, and fail if it fails."""
    done = subprocess.run(
        [sys.executable, *arguments],
        env={**os.environ, "PYTHONPATH": str(code), **environment},
        cwd=code,
        capture_output=True,
        text=True,
        check=False,
        timeout=START_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()
