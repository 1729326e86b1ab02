"""The programs `dynamo` and `twistd` of this installation, which need not be on the PATH."""

import os
import shutil
import sys
from shlex import join
from typing import NoReturn

from dynamo.common.paths import is_file


def find_program(name: str) -> str | None:
    """Return the path of an executable of this installation, or None.

    It is next to Python in a virtual environment, or next to `dynamo` after `pip install --user`.
    """
    for executable in (sys.executable, os.path.realpath(sys.argv[0])):
        if os.access(path := os.path.join(os.path.dirname(executable), name), os.X_OK):
            return path if is_file(path, if_unknown=False) else None
    return None


def start_command(conf: str) -> str:
    """Return a shell command that starts the node from any directory."""
    installed_path = find_program("dynamo")
    which_path = shutil.which("dynamo")
    if installed_path is None:
        program = [sys.executable, "-m", "dynamo.cli"]
    elif which_path and os.path.samefile(installed_path, which_path):
        program = ["dynamo"]
    else:
        program = [installed_path]
    return join([*program, "start", "--conf", os.path.abspath(conf)])


def list_twistd_arguments(conf: str | None) -> list[str]:
    """Return the arguments with which twistd runs a node in the foreground."""
    return ["-n", "--pidfile=", "dynamo", *(["--conf", os.path.abspath(conf)] if conf else [])]


def run_node(conf: str | None) -> NoReturn:
    """Exec a node. Without `conf`, the settings come from the environment."""
    twistd = find_program("twistd")
    code = "from twisted.scripts.twistd import run; run()"
    argv = [twistd] if twistd else [sys.executable, "-P", "-c", code]
    os.execv(argv[0], [*argv, *list_twistd_arguments(conf)])
