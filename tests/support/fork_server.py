"""Nodes that start without importing their modules again.

Most of the CPU time of a node's start goes into imports. The fork server of the standard library's
`multiprocessing` imports them once, and each node is a fork of it. From there on a node runs what
`twistd` runs. Tests of the command line itself start `twistd` instead.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from multiprocessing.context import ForkServerContext
from multiprocessing.process import BaseProcess
from pathlib import Path

from dynamo.demo.launcher import redirect_output, run_twistd

PRELOADED = [
    "pytest",
    "dynamo.tap",
    "dynamo.node",
    "dynamo.demo.launcher",
    "tests.support.preloaded",
]
PR_SET_PDEATHSIG = 1

_libc = ctypes.CDLL(None)


class ForkedNode:
    """A process that the fork server has started. It has the methods of `subprocess.Popen`."""

    def __init__(self, process: BaseProcess) -> None:
        assert process.pid is not None
        self.pid = process.pid
        self._process = process

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        assert self._process.exitcode is not None, f"process {self.pid} is running"
        return self._process.exitcode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


@cache
def prepare() -> ForkServerContext:
    """Start the fork server, and block until it has imported everything. This takes seconds."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(PRELOADED)
    first = context.Process()
    first.start()
    first.join()
    return context


def start(
    arguments: Sequence[str], folder: Path, log: Path, environment: Mapping[str, str]
) -> ForkedNode:
    """Run `twistd` with these arguments in a new process, which appends its output to `log`."""
    process = prepare().Process(
        target=_run, args=(list(arguments), str(folder), str(log), dict(environment)), daemon=True
    )
    process.start()
    return ForkedNode(process)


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


def _run(arguments: list[str], folder: str, log: str, environment: dict[str, str]) -> None:
    os.setsid()
    die_with_parent()
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    redirect_output(log)
    sys.exit(run_twistd(arguments))
