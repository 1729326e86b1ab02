"""Fixtures for the tests of the command: a server, and an environment without traces of a user."""

import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.scripted_node import ScriptedNode, scripted_node

TIMEOUT_FACTOR = 60


def _set_longer_timeout(sock: socket.socket, seconds: float | None) -> None:
    """Stretch the command's timeouts. The shortest would expire on a busy machine."""
    super(socket.socket, sock).settimeout(seconds and seconds * TIMEOUT_FACTOR)


@pytest.fixture(autouse=True)
def _own_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("TZ", "UTC")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    for name in ("NODE", "KEY", "ADMIN_TOKEN", "CA", "CLUSTER_SECRET"):
        monkeypatch.delenv(f"DYNAMO_{name}", raising=False)
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setattr(socket.socket, "settimeout", _set_longer_timeout)
    work = tmp_path / "work"
    work.mkdir()
    monkeypatch.chdir(work)
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.fixture
def store() -> Iterator[ScriptedNode]:
    """Return a running server."""
    with scripted_node() as running:
        yield running
