"""Nodes that start without importing their modules again.

Most of the CPU time of a node's start goes into imports. A fork server imports the modules of one
release once, and each node is a fork of it. From there on a node runs what `twistd` runs, but
without huge pages. Tests of the command line itself start `twistd` instead.
"""

import atexit
import ctypes
import json
import os
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import cache
from pathlib import Path
from typing import Any

PR_SET_PDEATHSIG = 1
RESPONSE_S = 120.0
"""This deadline only detects a hang."""

_libc = ctypes.CDLL(None)


@dataclass
class ForkOptions:
    """How a forked node differs from one that `twistd` starts."""

    forks_workers: bool = False
    """Whether its workers are forks too. They then have no command line of their own."""
    clock_offset_s: float = 0.0
    """How far its wall clock, and that of its forked workers, is ahead."""
    setup: Sequence[Any] = ()
    """A function, as in "module:name", that it calls before `twistd` runs, and its arguments."""


class ForkServer:
    """A process that forks nodes, with the package `dynamo` in the folder `code`."""

    def __init__(self, code: Path) -> None:
        self._lock = threading.Lock()
        search_path = f"{code}{os.pathsep}{Path(__file__).parents[2]}"
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.support.forking_twistd"],
            cwd=code,
            env={**os.environ, "PYTHONPATH": search_path},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        atexit.register(self._process.communicate)
        self._read_response(RESPONSE_S)

    def start(
        self,
        arguments: Sequence[str],
        folder: Path,
        log: Path,
        environment: Mapping[str, str],
        options: ForkOptions,
    ) -> ForkedNode:
        """Run `twistd` with these arguments in a new process, which appends its output to `log`."""
        pid = self.ask(
            arguments=arguments, folder=folder, log=log, environment=environment, **asdict(options)
        )
        return ForkedNode(self, pid)

    def ask(self, timeout: float = RESPONSE_S, **request: Any) -> Any:
        with self._lock:
            print(json.dumps(request, default=str), file=self._process.stdin, flush=True)
            return self._read_response(timeout)

    def _read_response(self, timeout: float) -> Any:
        responses = select.poll()
        responses.register(self._process.stdout, select.POLLIN)
        assert responses.poll(1000 * timeout), f"The fork server was silent for {timeout:g} s."
        line = self._process.stdout.readline()
        assert line, "The fork server has ended. Its error is on stderr."
        return json.loads(line)


class ForkedNode:
    """A process that a fork server has started. It has the methods of `subprocess.Popen`."""

    def __init__(self, server: ForkServer, pid: int) -> None:
        self.pid = pid
        self._server = server
        self._status: int | None = None

    def poll(self) -> int | None:
        return self._reap(os.WNOHANG)

    def wait(self, timeout: float = RESPONSE_S) -> int | None:
        return self._reap(0, timeout)

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _reap(self, options: int, timeout: float = RESPONSE_S) -> int | None:
        if self._status is None:
            self._status = self._server.ask(timeout, pid=self.pid, options=options)
        return self._status


@cache
def prepare(code: Path) -> ForkServer:
    """Return the fork server for this code. The first call blocks for seconds."""
    return ForkServer(code)


def die_with_parent() -> None:
    """Let this process react to SIGINT and SIGHUP again, and on Linux end with its parent."""
    install_signal_handlers()
    if sys.platform == "linux":
        _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def install_signal_handlers() -> None:
    """Let a new process react to SIGINT and SIGHUP again. Use it as `preexec_fn`.

    A process inherits the signals that its parent ignores, and tests in the background ignore both.
    """
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # As Python begins without a fork.
