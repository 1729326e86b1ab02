"""The supervisor's handle on one worker process."""

import os
import signal
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import attrs
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.protocol import ProcessProtocol
from twisted.python.failure import Failure

import dynamo
from dynamo.features.multicore import supervisor_codec, supervisor_messages
from dynamo.features.multicore.log_relay import LogRelay
from dynamo.ops.problems.rules.snapshot import ServiceLevel
from dynamo.runtime.blocked_threads import BlockedThreadDetector, read_process_io_waits
from dynamo.runtime.cpu_times import is_runnable, read_queued_s
from dynamo.runtime.node_reactor import IRealReactor

STALLED_HEARTBEATS = 3
"""Missed heartbeats after which a worker counts as stalled."""


@attrs.define(eq=False)
class WorkerProcess(ProcessProtocol):
    """One worker process. `on_change` is called when it reports a change or exits."""

    index: int
    relay: LogRelay
    on_change: Callable[[WorkerProcess], None]

    status: supervisor_messages.ProcessStatus | None = None
    """The last status, None until the member has started."""

    refusal: str = ""
    left_report: supervisor_messages.Left | None = None

    exit_description: str = ""
    """A description of how the process exited, or "" while it runs."""

    is_closed: bool = False
    """True if the process is shutting down and accepts no new connections."""

    is_finished: bool = False
    """True if the process is shutting down and has finished all client requests."""

    missed_heartbeats: int = 0
    """Heartbeat intervals since the last report."""

    _last_commands: dict[type[supervisor_messages.Order], supervisor_messages.Order] = attrs.field(
        factory=dict
    )
    """The last command sent, by type."""

    _frames: supervisor_codec.FrameReader = attrs.field(factory=supervisor_codec.FrameReader)
    _process: Any = None
    _detector: BlockedThreadDetector | None = None
    _queued_s: float = 0.0
    _accepts_commands: bool = True

    def spawn(self, reactor: IRealReactor, handles: Iterable[int]) -> None:
        """Spawn the worker with these inherited descriptors. It then waits for `Start`."""
        package_root = os.path.dirname(os.path.dirname(os.path.abspath(dynamo.__file__)))
        path = sys.path if package_root in sys.path else [package_root, *sys.path]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, path))}
        environment.pop("NOTIFY_SOCKET", None)
        # Omitting column information from bytecode saves memory in each worker.
        python = [sys.executable, "-P", "-X", "no_debug_ranges"]
        argv = [*python, "-m", "dynamo.process", str(os.getpid()), f"{self.index + 1}"]
        pipes: dict[int, int | str] = {
            **{handle: handle for handle in handles},
            supervisor_messages.ORDERS: "w",
            1: "r",
            supervisor_messages.LOG: "r",
            supervisor_messages.REPORTS: "r",
        }
        self._process = reactor.spawnProcess(self, argv[0], argv, environment, childFDs=pipes)
        read_waits = partial(read_process_io_waits, self._process.pid)
        self._detector = BlockedThreadDetector(reactor.seconds, read_waits)

    def check_blocked(self) -> bool:
        """Return True if one of the process's threads is blocked on I/O. Call this periodically."""
        return self._detector is not None and self._detector.check_blocked()

    def check_runnable(self) -> bool:
        """Return True if the process is running, or waiting for a CPU."""
        return is_runnable(self._process.pid)

    def measure_cpu_wait_s(self) -> float:
        """Return how long the process has waited for a CPU since the last call."""
        previous_s = self._queued_s
        self._queued_s = max(read_queued_s(self._process.pid), previous_s)
        return self._queued_s - previous_s

    @property
    def is_stalled(self) -> bool:
        """True if the process is unresponsive, for example blocked on disk I/O."""
        return self.missed_heartbeats >= STALLED_HEARTBEATS

    @property
    def is_serving(self) -> bool:
        """True if the member has started, and is neither stopping nor stalled."""
        is_ending = self.is_closed or self.was_last_sent(supervisor_messages.Retire())
        return self.status is not None and not (
            is_ending or self.is_stalled or self.left_report or self.exit_description
        )

    @property
    def has_listeners(self) -> bool:
        """True if the process has been assigned listening sockets."""
        command = self._last_commands.get(supervisor_messages.Listen)
        return isinstance(command, supervisor_messages.Listen) and bool(command.lanes)

    @property
    def is_ready(self) -> bool:
        """True if the member can serve clients."""
        return self.is_serving and self.status is not None and self.status.why_not_ready is None

    @property
    def service_level(self) -> ServiceLevel:
        return ServiceLevel.NONE if self.status is None else self.status.service_level

    @property
    def was_started(self) -> bool:
        """True once the process was told to start."""
        return supervisor_messages.Start in self._last_commands

    def was_last_sent(self, command: supervisor_messages.Order) -> bool:
        """Return True if this is the last command of its type that was sent."""
        return self._last_commands.get(type(command)) == command

    def send_command(self, command: supervisor_messages.Order) -> None:
        """Send a command, unless it repeats the last one of its type."""
        if self._accepts_commands and not (self.was_last_sent(command) or self.exit_description):
            self._last_commands[type(command)] = command
            self._process.writeToChild(
                supervisor_messages.ORDERS, supervisor_codec.frame(supervisor_codec.encode(command))
            )

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has ended."""
        with suppress(ProcessExitedAlready):
            self._process.signalProcess(int(number))

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        if childFD != supervisor_messages.REPORTS:
            self.relay.feed(self.index, data)
            return
        has_changed = self.is_stalled
        self.missed_heartbeats = 0
        for report in map(supervisor_codec.decode, self._frames.feed(data)):
            has_changed |= not isinstance(report, supervisor_messages.Present)
            if isinstance(report, supervisor_messages.ProcessStatus):
                self.status = report
            elif isinstance(report, supervisor_messages.CannotStart):
                self.refusal = report.why
            elif isinstance(report, supervisor_messages.Left):
                self.left_report = report
            elif isinstance(report, supervisor_messages.Closed):
                self.is_closed = True
            elif isinstance(report, supervisor_messages.Finished):
                self.is_finished = True
        if has_changed:
            self.on_change(self)

    def childConnectionLost(self, childFD: int) -> None:
        if childFD == supervisor_messages.ORDERS:  # The process is about to exit.
            self._accepts_commands = False

    def processEnded(self, reason: Failure) -> None:
        self.relay.feed(self.index, b"\n")
        exit_status: Any = reason.value
        self.exit_description = f"with status {exit_status.exitCode}"
        if exit_status.signal:
            self.exit_description = (
                f"by signal {exit_status.signal} ({signal.strsignal(exit_status.signal)})"
            )
        self.on_change(self)
