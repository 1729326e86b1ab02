"""Machines for tests. Each is a network of its own (a network namespace of Linux)."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from threading import Timer
from typing import Any

from tests.support.processes import ROOT

START_S = 90.0
"""`dynamo init` loads most of the program twice, and may find it uncompiled."""

KEPT_S = 300
"""By default, the machines are switched off after so many seconds, whatever happens."""


def read_until(process: subprocess.Popen[str], text: str, seconds: float = START_S) -> str:
    """Return what a process prints up to the line that contains `text`.

    Fail if the process ends before. It is killed if it takes longer than `seconds`.
    """
    assert process.stdout is not None
    read, late = "", Timer(seconds, process.kill)
    late.start()
    try:
        for line in process.stdout:
            read += line
            if text in line:
                return read
    finally:
        late.cancel()
    raise AssertionError(read)


class Machine:
    """A machine with a folder of its own, in which `run` executes shell commands."""

    def __init__(
        self, folder: Path, inside: Machine | None, closing: ExitStack, kept_s: int = KEPT_S
    ) -> None:
        """The first machine also brings a new user who is root on both."""
        folder.mkdir()
        self.folder = folder
        self._closing = closing
        self.processes: list[subprocess.Popen[str]] = []
        """Those that `leave_running` has started."""
        kept = ["sh", "-c", f"echo on; exec sleep {kept_s}"]
        command = (
            [*inside.enter, "unshare", "--net", *kept]
            if inside
            else ["unshare", "--user", "--map-root-user", "--net", *kept]
        )
        process = self._start(command, stderr=subprocess.DEVNULL)
        self.pid = process.pid
        read_until(process, "on")
        self.enter: list[str] = [
            "nsenter",
            f"--target={self.pid}",
            "--user",
            "--net",
            "--preserve-credentials",
        ]
        self.env = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "XDG_CONFIG_HOME": str(folder),
            "XDG_STATE_HOME": str(folder),
        }

    def _start(self, command: list[str], **options: Any) -> subprocess.Popen[str]:
        started = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options)
        self._closing.enter_context(started)
        self._closing.callback(started.kill)
        return started

    def run(self, command: str, seconds: float = 60) -> str:
        """Run a command to its end, and return what it prints."""
        done = subprocess.run(
            [*self.enter, "sh", "-ec", command],
            cwd=self.folder,
            env=self.env,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def leave_running(self, command: str, until: str) -> list[str]:
        """Run a command that does not end. When it has printed `until`, return the commands in its
        output."""
        running = self._start(
            [*self.enter, "sh", "-c", f"exec env {command}"],
            cwd=self.folder,
            env=self.env,
            stderr=subprocess.STDOUT,
        )
        self.processes.append(running)
        return re.findall(r"^    (.+)$", read_until(running, until), re.M)
