"""Gives a machine a clone of the project."""

import shutil
from pathlib import Path

from tests.deploy.machine import Machine
from tests.support.launcher import ROOT

SOURCES = (
    *(".dockerignore", "Dockerfile", "LICENSE", "README.md", "compose.yaml", "constraints.txt"),
    *("pyproject.toml", "setup.py", "conf", "dynamo", "examples", "twisted"),
)


def check_out(machine: Machine, source: Path = ROOT) -> Path:
    """Put a release into the machine's clone. Like git, this keeps the files `.env`.

    The working tree gets the modes of umask 077, and the files that containers mount get an owner
    whom no image knows.
    """
    clone = machine.folder / "clone"
    shutil.rmtree(clone / "dynamo", ignore_errors=True)
    clone.mkdir(exist_ok=True)
    excluded = "--exclude=__pycache__ --exclude=.env"
    machine.run(f"tar -c {excluded} {' '.join(SOURCES)} | tar -x -C {clone}", source)
    if source == ROOT:
        machine.run("chmod -R go= .; chown -R 4321:4321 conf/compose examples", clone)
    return clone
