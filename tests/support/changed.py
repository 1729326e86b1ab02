"""Prints the tests of the packages that differ from a commit, for `make test-changed`."""

import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from tests.support.sources import ROOT, name_of

TESTS = ROOT / "tests"


def list_changed_files(commit: str) -> list[str]:
    """Include uncommitted and untracked files. Exit if git does not know the commit."""
    commands = (
        ["git", "diff", "-z", "--name-only", "--no-renames", commit, "--"],
        ["git", "ls-files", "-z", "--others", "--exclude-standard"],
    )
    try:
        output = "".join(subprocess.check_output(each, text=True) for each in commands)
    except subprocess.CalledProcessError, FileNotFoundError:
        sys.exit(f"git cannot compare with {commit!r}. Name a commit: BASE=COMMIT.")
    return output.split("\0")[:-1]


def find_tests(file: str) -> list[Path]:
    """Return the nearest folder of tests that mirrors a file. For shared code that is all tests."""
    top, *parts = Path(file).parts
    if top == "sim":
        return [TESTS / top]
    if top not in ("dynamo", "tests") or parts[0] == "soak":
        return list(TESTS.glob("test_*.py"))
    mirror = TESTS.joinpath(*parts)
    if top == "tests" and mirror.match("test_*.py"):
        return [mirror] if mirror.exists() else []
    return [
        next(
            folder for folder in mirror.parents if any(folder.glob("test_*.py")) or folder == TESTS
        )
    ]


def select_tests(files: Iterable[str]) -> list[str]:
    paths = {path for file in files for path in find_tests(file)}
    return sorted(
        name_of(path)
        for path in paths
        if paths.isdisjoint(path.parents) and not path.is_relative_to(TESTS / "clients")
    )


if __name__ == "__main__":
    print(*select_tests(list_changed_files(sys.argv[1])))
