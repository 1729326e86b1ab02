"""The file `restart` in a data directory, which asks the running node to start again.

`dynamo expand` makes it after it has changed the configuration. A file needs no process id, and
works wherever the node runs: in a terminal, as a service, in a container. The node deletes it.
"""

from __future__ import annotations

from pathlib import Path

LOOK_S = 1.0
"""Seconds between two looks of a node for the file."""


def request_restart(data_dir: Path) -> None:
    """Ask the node of a data directory to start again. Raise `OSError` if that is not possible."""
    (data_dir / "restart").touch()


def is_restart_requested(data_dir: Path) -> bool:
    """Return True if no node has taken the request yet."""
    return (data_dir / "restart").exists()


def take_restart_request(data_dir: Path) -> bool:
    """Delete the request, and return True if there was one."""
    try:
        (data_dir / "restart").unlink()
    except OSError:
        return False
    return True
