"""The marker file `restart` in a data directory, which makes the running node restart.

`dynamo expand` creates it and the node deletes it. Unlike a signal, a file needs no process id, and
also works for services and containers.
"""

from pathlib import Path

from dynamo.common.paths import exists

POLL_INTERVAL_S = 1.0
"""The interval at which a node polls for the marker file."""


def request_restart(data_dir: Path) -> None:
    """Create the marker file. May raise `OSError`."""
    (data_dir / "restart").touch()


def is_restart_requested(data_dir: Path) -> bool:
    return exists(data_dir / "restart")


def take_restart_request(data_dir: Path) -> bool:
    """Delete the restart marker file, and return True if it existed."""
    try:
        (data_dir / "restart").unlink()
    except OSError:
        return False
    return True
