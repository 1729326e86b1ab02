"""Tests of `make run` as processes: its output, its keys, and that it leaves no process behind."""

import fcntl
import os
import pty
import re
import select
import signal
import socket
import subprocess
import sys
import termios
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from tests.support.fork_server import install_signal_handlers
from tests.support.interrupts import interrupted_at
from tests.support.processes import ROOT, free_ports

pytestmark = [pytest.mark.live, pytest.mark.long]

Start = Callable[..., "subprocess.Popen[str]"]

FAKE = [sys.executable, "-m", "tests.support.run_demo"]
REAL = [sys.executable, "-m", "dynamo.demo"]
PIPED: dict[str, Any] = {
    "stdout": subprocess.PIPE,
    "stderr": subprocess.STDOUT,
    "preexec_fn": install_signal_handlers,
}
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT), "TERM": "xterm"}
WAIT_S = 60.0


def confs(folder: Path, *names: str) -> list[str]:
    """Write a configuration file for each node, with two free ports each. Return their paths."""
    api, peer = free_ports(len(names)), free_ports(len(names))
    seeds = ", ".join(f'"127.0.0.1:{port}"' for port in peer)
    paths = []
    for name in names:
        path = folder / f"{name}.yaml"
        path.write_text(
            f"node: {{name: {name}, data_dir: data/{name}}}\n"
            f"listen: {{api: 127.0.0.1:{api.pop()}, cluster: 127.0.0.1:{peer.pop()}}}\n"
            f"cluster: {{seeds: [{seeds}]}}\n"
            "gossip: {profile: local}\n"
            "limits: {shutdown_grace: 0}\n"
            "access: local\n"
        )
        paths.append(str(path))
    return paths


@pytest.fixture
def start() -> Iterator[Start]:
    """Return a function that starts the demo. The demo is stopped even if the test fails."""
    started: list[subprocess.Popen[str]] = []

    def run(
        paths: Sequence[str], command: Sequence[str] = FAKE, **options: Any
    ) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [*command, *paths],
            env=ENVIRONMENT,
            text=True,
            **(PIPED | options),
        )
        started.append(process)
        return process

    yield run
    for process in started:
        if process.poll() is None:
            process.terminate()
        process.communicate(timeout=60)


def read_until(process: subprocess.Popen[str], text: str) -> str:
    """Return the demo's output up to the line that contains `text`."""
    assert process.stdout is not None
    read = ""
    for line in process.stdout:
        read += line
        if text in line:
            return read
    raise AssertionError(f"{text!r} is not in {read!r}")


def pids(printed: str) -> list[int]:
    """Return the process ids of the nodes, in order."""
    return [int(pid) for pid in re.findall(r" pid (\d+), log", printed)]


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_the_demo_prints_its_address_and_stops_all_nodes_on_a_signal(
    tmp_path: Path, start: Start, number: signal.Signals
) -> None:
    process = start(confs(tmp_path, "n1", "n2", "n3"))
    printed = read_until(process, "/objects/readme")
    assert "3 nodes are up. To see and break them, open http://127.0.0.1:" in printed
    assert "\x1b" not in printed
    process.send_signal(number)
    rest, _ = process.communicate(timeout=60)
    assert process.returncode == 0
    assert "all nodes have stopped" in rest.splitlines()[-1]
    assert len(pids(printed)) == 3
    assert not any(is_running(pid) for pid in pids(printed))


def test_the_demo_waits_for_a_node_that_has_missed_the_bootstrap(
    tmp_path: Path, start: Start
) -> None:
    process = start(confs(tmp_path, "late", "n2"))
    assert "2 nodes are up." in read_until(process, "/objects/readme")


def test_several_signals_at_once_stop_the_demo_in_order(tmp_path: Path, start: Start) -> None:
    """When a terminal is closed, the kernel and the shell both send HUP."""
    process = start(confs(tmp_path, "n1"))
    printed = read_until(process, "/objects/readme")
    for number in (signal.SIGSTOP, signal.SIGHUP, signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
        process.send_signal(number)
    rest, _ = process.communicate(timeout=60)
    assert process.returncode == 0
    assert "Traceback" not in rest
    assert "all nodes have stopped" in rest.splitlines()[-1]
    assert not any(is_running(pid) for pid in pids(printed))


def test_a_port_that_is_in_use_is_reported_before_any_node_starts(
    tmp_path: Path, start: Start
) -> None:
    paths = confs(tmp_path, "n1", "n2")
    text = Path(paths[1]).read_text()
    port = int(text.split("api: 127.0.0.1:")[1].split(",")[0])
    with socket.create_server(("127.0.0.1", port)):
        process = start(paths)
        printed, _ = process.communicate(timeout=60)
    assert process.returncode == 1
    assert (
        f"TCP port 127.0.0.1:{port} of n2 is in use by another program. Perhaps the demo runs "
        f"already. Stop that program, or change listen.api in {paths[1]}." in printed
    )
    assert not (tmp_path / "data").exists()


def test_if_a_node_dies_at_the_start_the_demo_shows_its_log_and_ends(
    tmp_path: Path, start: Start
) -> None:
    """The other nodes are stopped, and the exit status is 1."""
    process = start(confs(tmp_path, "n1", "dies"))
    printed, _ = process.communicate(timeout=60)
    assert process.returncode == 1
    assert "dies exited during startup (exit status 3)." in printed
    assert f"The last lines of {tmp_path}/data/dies.log:\n  dies begins\n" in printed
    assert "all nodes have stopped" in printed.splitlines()[-1]


def test_a_second_interrupt_kills_nodes_that_ignore_sigterm(tmp_path: Path, start: Start) -> None:
    process = start(confs(tmp_path, "n1", "deaf"))
    printed = read_until(process, "/objects/readme")
    process.send_signal(signal.SIGINT)
    read_until(process, "Ctrl-C again kills them")
    process.send_signal(signal.SIGINT)
    process.communicate(timeout=60)
    assert process.returncode == 0
    assert not any(is_running(pid) for pid in pids(printed))


STOPPED_EARLY = """
import signal
from dynamo.demo.launcher import fork_launcher

def set_wakeup_fd(fd, change=signal.set_wakeup_fd, **more):
    if fd == -1:  # Only a new node does this.
        signal.raise_signal(signal.SIGTERM)
    return change(fd, **more)

signal.set_wakeup_fd = set_wakeup_fd
demo = fork_launcher(["sh", "-c", "exec sleep 60"])
demo.sendall(b'["start", "n1", "n1.yaml", "n1.log"]\\n')
while b"signal 15" not in (told := demo.recv(1000)):
    assert told and b"exit" not in told
"""


def test_a_node_that_is_stopped_as_soon_as_it_was_started_does_stop(tmp_path: Path) -> None:
    """Its process does not know yet which signals it will handle."""
    command = [sys.executable, "-c", STOPPED_EARLY]
    subprocess.run(command, cwd=tmp_path, env=ENVIRONMENT, timeout=50, check=True)


def test_ctrl_c_ends_the_demo_quietly_while_it_still_starts(start: Start) -> None:
    demo = "import runpy; runpy.run_module('dynamo.demo', run_name='__main__')"
    process = start([], [sys.executable, "-c", interrupted_at("dynamo.demo.run", demo)])
    printed, _ = process.communicate(timeout=60)
    assert (process.returncode, printed) == (0, "Starting the nodes...\n")


def test_if_the_demo_is_killed_its_nodes_stop(tmp_path: Path, start: Start) -> None:
    process = start(confs(tmp_path, "n1", "n2"))
    printed = read_until(process, "/objects/readme")
    process.kill()
    process.communicate(timeout=60)  # The nodes have the other end of the pipe until they end.
    assert not any(is_running(pid) for pid in pids(printed))


def test_an_invalid_configuration_is_reported_in_the_nodes_own_words(
    tmp_path: Path, start: Start
) -> None:
    (tmp_path / "bad.yaml").write_text("listen: {api: a:1, cluster: a:2}\nlog: {level: x}\n")
    process = start([str(tmp_path / "bad.yaml")])
    printed, _ = process.communicate(timeout=60)
    assert "bad.yaml, line 2: log.level: 'x' is not a level" in printed
    assert process.returncode == 1


def test_a_node_that_would_require_keys_is_refused(tmp_path: Path, start: Start) -> None:
    (tmp_path / "n1.yaml").write_text("listen: {api: 127.0.0.1:1, cluster: 127.0.0.1:2}\n")
    process = start([str(tmp_path / "n1.yaml")])
    printed, _ = process.communicate(timeout=60)
    assert (process.returncode, "Add `access: local` to" in printed) == (1, True)


def take_terminal() -> None:
    """Make the standard input the terminal that controls this process, as a shell does."""
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)


class Terminal:
    """A terminal with the demo on it."""

    def __init__(self) -> None:
        self.main, self.other = pty.openpty()
        termios.tcsetwinsize(self.other, (40, 100))
        self.before = termios.tcgetattr(self.other)
        self.shown = ""

    def wait_for(self, pattern: str) -> str:
        """Return the match of a pattern in what is shown from now on."""
        begin, deadline = len(self.shown), time.monotonic() + WAIT_S
        while not (found := re.search(pattern, self.shown[begin:])):
            ready, _, _ = select.select([self.main], [], [], max(deadline - time.monotonic(), 0))
            assert ready, f"{pattern!r} is not in {self.shown[begin:]!r}"
            self.shown += os.read(self.main, 4096).decode("utf-8", "replace")
        return found[0]


def test_demo_survives_a_node_failure_without_errors(tmp_path: Path, start: Start) -> None:
    """The demo has real nodes here. At its end the terminal is as it was before."""
    terminal = Terminal()
    ends = dict.fromkeys(("stdin", "stdout", "stderr"), terminal.other)
    options = [*confs(tmp_path, "n1", "n2", "n3"), "--port", str(free_ports(1)[0])]
    process = start(options, REAL, start_new_session=True, preexec_fn=take_terminal, **ends)
    terminal.wait_for("Press k to kill one of them")
    terminal.wait_for(r"[1-9]\d* files? written and read each second, \S*0 failed")
    url = f"http://127.0.0.1:{options[-1]}/v1/buckets"
    through_forwarded_port = Request(url, headers={"X-Forwarded-For": "192.0.2.7"})
    opener = build_opener(ProxyHandler({}))
    with opener.open(url, timeout=WAIT_S) as response:
        assert response.status == 200
    with pytest.raises(HTTPError, match="403") as refusal:
        opener.open(through_forwarded_port, timeout=WAIT_S)
    refusal.value.close()
    os.write(terminal.main, b"k")
    terminal.wait_for("n3 was killed")
    terminal.wait_for(r"[1-9]\d* hints are stored for it on")
    terminal.wait_for(r"[1-9]\d* files? written and read each second, \S*0 failed")
    os.write(terminal.main, b"s")
    terminal.wait_for("n3 is back after")
    terminal.wait_for(r"n3 has received \d+ hints from n[12]")
    os.write(terminal.main, b"q")
    terminal.wait_for("all nodes have stopped")
    assert process.wait(timeout=60) == 0
    assert termios.tcgetattr(terminal.other) == terminal.before
