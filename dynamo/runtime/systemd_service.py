"""The files of this machine's systemd service: its unit and its environment variables."""

import os
import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

UNIT_FILE = "/etc/systemd/system/dynamo.service"
ENVIRONMENT_FILE = "/etc/dynamo/environment"

MEMORY_VARIABLE = "_DYNAMO_MEMORY_DIR"
"""Names the directory for `dynamo.config.store_memory`. A DYNAMO_ variable would be a setting."""

MEMORY_DIR = "/var/lib/dynamo-memory"


def is_run_by(unit_file: str, conf: str) -> bool:
    """Return True if a unit runs the node of a configuration file."""
    with suppress(OSError):
        return os.path.abspath(conf) in Path(unit_file).read_text(errors="replace").split()
    return False


def read_service_variables() -> dict[str, str]:
    """Return the variables that the unit gives the node, if this user can read them."""
    variables = {}
    with suppress(OSError):
        text = Path(ENVIRONMENT_FILE).read_text(errors="replace")
        for name, value in re.findall(r"^[ \t]*(\w+)[ \t]*=[ \t]*(.*?)[ \t\r]*$", text, re.M):
            with suppress(ValueError):  # A quote is not closed on this line.
                is_quoted = value.startswith(("'", '"'))
                unescaped = re.sub(r"\\(.)", r"\1", value)
                variables[name] = " ".join(shlex.split(value)) if is_quoted else unescaped
    return variables


def add_service_variables(conf: str, environ: Mapping[str, str]) -> Mapping[str, str]:
    """Return the environment in which a command reads `conf` as its node does."""
    if not is_run_by(UNIT_FILE, conf):
        return environ
    return {MEMORY_VARIABLE: MEMORY_DIR, **read_service_variables(), **environ}
