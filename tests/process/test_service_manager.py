"""Tests of the reports to systemd, with a real datagram socket."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.process.service_manager import UNREADY_POLL_S, SystemdNotifier

WAITS = Problem("not_joined", "warn", "n1", "It asks the seeds.", "", stops=True)


@pytest.fixture(params=["file", "abstract"])
def listener(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[socket.socket, str]]:
    """Return a socket and its address, as `NOTIFY_SOCKET` has it."""
    path = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as found:
        found.bind(path if request.param == "file" else f"\0{path}")
        found.setblocking(False)
        yield found, path if request.param == "file" else f"@{path}"


def test_it_reports_the_start_immediately_and_then_what_the_node_waits_for(
    listener: tuple[socket.socket, str],
) -> None:
    found, address = listener
    clock, why = Clock(), [None, WAITS, WAITS]
    manager = SystemdNotifier(address, why.pop, clock)
    manager.start()
    assert found.recv(999) == b"READY=1\nSTATUS=It asks the seeds."
    clock.advance(UNREADY_POLL_S)
    with pytest.raises(BlockingIOError):
        found.recv(999)
    clock.advance(UNREADY_POLL_S)
    assert found.recv(999) == b"STATUS=Serving clients."
    manager.stop()
    assert clock.getDelayedCalls() == []
    assert found.recv(999) == b"STOPPING=1\nSTATUS=Draining requests."


@pytest.mark.parametrize("address", ["", "/nowhere/notify", "@nobody", "vsock:2:1"])
def test_a_node_works_without_a_service_manager(address: str) -> None:
    clock = Clock()
    manager = SystemdNotifier(address, lambda: WAITS, clock)
    manager.start()
    clock.advance(UNREADY_POLL_S)
    manager.stop()
    assert clock.getDelayedCalls() == []
