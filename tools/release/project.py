"""Reads the project's files and runs commands."""

import re
import shlex
import subprocess
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).parents[2]
CHART = "conf/helm/dynamo"
COMMAND_TIMEOUT_S = 1800


class ReleaseError(Exception):
    """The release cannot be built. The message says why."""


def run(command: Sequence[str | Path], folder: Path) -> str:
    """Return the standard output of a command. Raise `ReleaseError` if it fails."""
    command_line = shlex.join(map(str, command))
    try:
        outcome = subprocess.run(
            command, cwd=folder, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S
        )
    except FileNotFoundError:
        raise ReleaseError(f"{command[0]} is not on the PATH. Install it.") from None
    except subprocess.TimeoutExpired:
        raise ReleaseError(f"This command did not end: {command_line}") from None
    if outcome.returncode:
        raise ReleaseError(f"$ {command_line}\n{outcome.stdout}{outcome.stderr}".rstrip())
    return outcome.stdout


def read(root: Path, name: str) -> str:
    return (root / name).read_text(encoding="utf-8")


def search(root: Path, name: str, pattern: str) -> str:
    match = re.search(pattern, read(root, name), re.MULTILINE)
    if match is None:
        raise ReleaseError(f"{name} has no line of the form {pattern}")
    return match[1]


def read_version(root: Path) -> str:
    return search(root, "dynamo/__init__.py", r'^__version__ = "(.+)"')


def list_tags(root: Path) -> list[str]:
    """Return the release tags of the current commit."""
    return run(["git", "tag", "--points-at", "HEAD", "v[0-9]*"], root).split()


def find_commit(root: Path, revision: str) -> str:
    """Return the commit of a tag or of HEAD, or "" if there is no such tag."""
    return run(["git", "rev-list", "-1", "--ignore-missing", revision, "--"], root).strip()
