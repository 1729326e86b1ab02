"""Launches the processes of live tests, soak tests and benchmarks, and reserves their ports.

It needs no reactor. `tests.support.processes` adds an asynchronous client, and
`bench.harness.nodes` a blocking one.
"""

import fcntl
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import cache
from itertools import product
from pathlib import Path
from typing import BinaryIO

from dynamo.config.member_settings import PORT_STEP
from tests.support import fork_server
from tests.support.cpu_time import count_orphans
from tests.support.fork_server import ForkedNode, ForkOptions, die_with_parent

ROOT = Path(__file__).parents[2]
TWISTD = [sys.executable, "-c", "from twisted.scripts.twistd import run; run()"]
PORTS = range(20000, 32000)
"""These are below the kernel's ephemeral ports, so a node finds its port free after a restart."""
EXIT_S = 120.0
"""This deadline only detects a hang."""

_given: set[int] = set()
"""Ports that `free_ports` has returned. Their node may not have opened them yet."""


@cache
def _claims() -> BinaryIO:
    """Open the file in which each test process locks one byte for each of its ports.

    The kernel removes the locks when the process ends.
    """
    return open(Path(tempfile.gettempdir()) / f"dynamo-test-ports-{os.getuid()}", "wb")


def free_ports(count: int, processes: int = 1) -> list[int]:
    """Return ports that are free for TCP and UDP.

    No port is returned twice, not even by two test processes that run at the same time. The
    ports that further `processes` of a node derive from each one are reserved too.
    """
    found: list[int] = []
    claims, candidates = _claims(), random.sample(PORTS, len(PORTS))
    while len(found) < count:
        port = candidates.pop()
        group = [port + index * PORT_STEP for index in range(processes)]
        if _given.intersection(group):
            continue
        with ExitStack() as stack:
            try:
                for each, kind in product(group, (socket.SOCK_STREAM, socket.SOCK_DGRAM)):
                    fcntl.lockf(claims, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, each)
                    probe = stack.enter_context(socket.socket(socket.AF_INET, kind))
                    probe.bind(("127.0.0.1", each))
            except OSError:
                continue
        found.append(port)
        _given.update(group)
    return found


def node_arguments(conf: Path) -> list[str]:
    """Return the arguments with which `twistd` runs a node in the foreground."""
    return ["-n", "--pidfile=", "dynamo", "--conf", str(conf)]


class LaunchedProcess:
    """A restartable process that runs in `folder`, and appends its output to a log there."""

    def __init__(self, name: str, folder: Path, code: Path = ROOT) -> None:
        self.name = name
        self.log = folder / f"{name}.log"
        self.code = code
        """The folder with the code that the process runs."""
        self.fork_options = ForkOptions()
        self._folder = folder
        self._popen: subprocess.Popen[bytes] | ForkedNode | None = None

    def execute(
        self,
        command: Sequence[str],
        variables: Mapping[str, str] = {},
        enter: Callable[[], object] | None = die_with_parent,
    ) -> None:
        """Start a command with further environment variables. The child first calls `enter`."""
        with open(self.log, "ab") as output:
            self._popen = subprocess.Popen(
                command,
                cwd=self._folder,
                env={**self._environment(), **variables},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                preexec_fn=enter,
                start_new_session=True,
            )

    def fork_twistd(self, arguments: Sequence[str]) -> None:
        """Start `twistd` without the cost of its imports."""
        server = fork_server.prepare(self.code)
        self._popen = server.start(
            arguments, self._folder, self.log, self._environment(), self.fork_options
        )

    def _environment(self) -> dict[str, str]:
        return {**os.environ, "PYTHONPATH": str(self.code)}

    @property
    def _child(self) -> subprocess.Popen[bytes] | ForkedNode:
        assert self._popen is not None, f"{self.name} was never started"
        return self._popen

    @property
    def pid(self) -> int:
        return self._child.pid

    @property
    def running(self) -> bool:
        return self._popen is not None and self.poll() is None

    def poll(self) -> int | None:
        """Return the exit status, or None while the process runs."""
        return self._child.poll()

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the process."""
        self._child.send_signal(number)

    def wait_for_exit(self, timeout_s: float = EXIT_S) -> None:
        self._child.wait(timeout_s)

    def kill(self) -> None:
        """Kill the process and wait for its end. Do nothing if it does not run."""
        if self.running:
            count_orphans(self.pid)
            self._child.kill()
            self.wait_for_exit()

    def log_text(self) -> str:
        """Return all that the process has printed since its first start."""
        return self.log.read_text("utf-8", "replace") if self.log.exists() else ""
