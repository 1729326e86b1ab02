"""Tracks and controls the demo's node processes through `dynamo.demo.launcher`."""

import json
import os
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.interfaces import IReactorSocket, IReactorTime
from twisted.internet.protocol import Factory, connectionDone
from twisted.protocols.basic import LineOnlyReceiver
from twisted.python.failure import Failure

from dynamo.common.paths import exists
from dynamo.config import Config

TAIL_BYTES = 4096
KILL_AFTER_GRACE = 5.0
"""The extra time after `shutdown_grace` before a node is killed."""

KILLED = f"signal {int(signal.SIGKILL)}"
"""Exit status that the launcher reports of a node that was killed."""

State = Literal["starting", "running", "frozen", "killed"]


def twistd_command() -> list[str]:
    """Return the command that starts twistd in this Python environment."""
    script = Path(sys.executable).with_name("twistd")
    if exists(script):
        return [str(script)]
    return [sys.executable, "-c", "from twisted.scripts.twistd import run; run()"]


class NodeProcess:
    """A node of the demo: its configuration, its process and its log file."""

    def __init__(self, conf: str, config: Config) -> None:
        self.conf = conf
        self.config = config
        self.name = config.node.name
        self.log = config.node.data_dir.parent / f"{self.name}.log"
        self.address = config.advertise.api
        self.url = f"http://{self.address}"
        self.pid: int | None = None
        self.exit_status: str | None = None
        """How the process exited, such as "exit status 1", or None while it runs."""
        self.frozen = False
        self.serves = False
        """True once the node has reported that it serves clients."""
        self.waits_for = ""
        """A sentence that says why the node is not ready, or "" if nothing is known."""
        self.since = 0.0
        """Time of the last change of `state`, in the reactor's seconds."""
        self._waiters: list[Deferred[None]] = []

    @property
    def is_alive(self) -> bool:
        """Return True if the process exists, even if it is frozen."""
        return self.pid is not None and self.exit_status is None

    @property
    def state(self) -> State:
        if not self.is_alive:
            return "killed"
        if self.frozen:
            return "frozen"
        return "running" if self.serves else "starting"

    def next_change(self) -> Deferred[None]:
        """Return a Deferred that fires at the process's next state change."""
        waiter: Deferred[None] = Deferred()
        self._waiters.append(waiter)
        return waiter

    async def wait_for_exit(self) -> None:
        while self.is_alive:
            await self.next_change()

    def update(self, pid: int, event: str) -> None:
        """Apply a launcher event: "started", "frozen", "thawed" or an exit status."""
        if event == "started":
            self.pid = pid
            self.exit_status = None
            self.frozen = False
            self.serves = False
        elif event in ("frozen", "thawed"):
            self.frozen = event == "frozen"
        else:
            self.exit_status = event
            self.frozen = False
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.called:  # It may have been cancelled by a time-out.
                waiter.callback(None)

    def last_lines(self, count: int) -> list[str]:
        try:
            with open(self.log, "rb") as file:
                file.seek(max(0, os.fstat(file.fileno()).st_size - TAIL_BYTES))
                text = file.read(TAIL_BYTES).decode("utf-8", "replace")
        except OSError as error:
            return [f"(the log cannot be read: {error.strerror})"]
        return text.splitlines()[-count:] or ["(the log is empty)"]


class LauncherConnection(LineOnlyReceiver):
    """The demo's connection to the launcher.

    `on_change(node, event)` is called after each change of a process.
    """

    delimiter = b"\n"
    transport: Any

    def __init__(self, on_change: Callable[[NodeProcess, str], None]) -> None:
        self._nodes: dict[str, NodeProcess] = {}
        self._on_change = on_change

    def start(self, node: NodeProcess) -> None:
        self._nodes[node.name] = node
        node.log.parent.mkdir(parents=True, exist_ok=True)
        self._send("start", node.name, node.conf, str(node.log))

    def send_signal(self, node: NodeProcess, name: str) -> None:
        """Send a signal such as "SIGTERM", unless the process has ended."""
        self._send(name, node.name)

    async def stop(self, reactor: IReactorTime, node: NodeProcess) -> None:
        """Ask a process to stop, and kill it if it takes too long."""
        self.send_signal(node, "SIGTERM")
        self.send_signal(node, "SIGCONT")
        limits = node.config.limits
        timeout_s = limits.shutdown_delay + limits.shutdown_grace + KILL_AFTER_GRACE
        exit_waiter = Deferred.fromCoroutine(node.wait_for_exit())
        try:
            await exit_waiter.addTimeout(timeout_s, reactor)
        except DeferredTimeout:
            self.send_signal(node, "SIGKILL")
            await node.wait_for_exit()

    def _send(self, *words: str) -> None:
        self.sendLine(json.dumps(words).encode())

    def lineReceived(self, line: bytes) -> None:
        name, pid, event = json.loads(line)
        node = self._nodes[name]
        node.update(pid, event)
        self._on_change(node, event)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Kill the nodes, which cannot be monitored without the launcher."""
        for node in self._nodes.values():
            if node.pid is not None and node.exit_status is None:
                with suppress(ProcessLookupError):
                    os.kill(node.pid, signal.SIGKILL)
                node.update(node.pid, "killed without the launcher")
                self._on_change(node, node.exit_status or "")


def connect_launcher(
    reactor: IReactorSocket, launcher_socket: socket.socket, launcher: LauncherConnection
) -> None:
    """Let `launcher` use the socket that `dynamo.demo.launcher.fork_launcher` returned."""
    launcher_socket.setblocking(False)
    # The interface asks for a `ServerFactory`, but `forProtocol` is declared to return a `Factory`.
    factory: Any = Factory.forProtocol(lambda: launcher)
    factory.noisy = False
    reactor.adoptStreamConnection(launcher_socket.fileno(), socket.AF_UNIX, factory)
    launcher_socket.close()
