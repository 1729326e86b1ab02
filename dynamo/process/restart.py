"""Restarts the node's process when its store is found corrupt at run time.

A store can be rebuilt only while unused, and all in-memory state derives from it. So the node
restarts by `exec`, which keeps its process id and needs no supervisor.

After an LMDB error, the node shuts down gracefully first. After a fatal signal, such as SIGBUS for
an unreadable mapped sector, the handler execs immediately; the cluster sees a crash and restart.
"""

import ctypes
import os
import signal
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from dynamo.log import make_logger

FATAL_SIGNALS = (signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT)
"""The signals caused by unreadable or corrupt LMDB pages."""

RESTARTS_VARIABLE = "_DYNAMO_RESTARTS"
"""The environment variable that carries the count of consecutive restarts across `exec`."""

RESTART_S = 2.0
"""The time allowed for a graceful shutdown when the store is corrupt."""

RESTARTS_MAX = 5
STABLE_UPTIME_S = 60.0
"""The uptime after which the restart count resets."""

HANDLER_TIMEOUT_S = 20
"""The timeout after which a hung signal handler kills the process."""

_Handler = ctypes.CFUNCTYPE(None, ctypes.c_int)

log = make_logger()


class Restarter:
    """Restarts the process by exec'ing `command`, or exits for a supervisor if that is empty.

    `prepare()` is called first, from any thread. Create this object before any `chdir`.
    """

    def __init__(
        self, command: Sequence[str], seconds: Callable[[], float], prepare: Callable[[], object]
    ) -> None:
        self._command = command
        self._seconds = seconds
        self._prepare = prepare
        self._folder = os.getcwd()
        self._started_at = seconds()
        restart_count = os.environ.pop(RESTARTS_VARIABLE, "")
        self._restart_count = int(restart_count) if restart_count.isdecimal() else 0
        self._exec_lock = threading.Lock()
        self._handler = _Handler(self._on_fatal_signal)
        self.should_restart = True
        """False once a shutdown has been requested."""

    def handle_fatal_signals(self) -> None:
        """Restart on the signals that a damaged store causes."""
        # A Python handler would run only after the faulting instruction completes, which never
        # happens. A C handler runs immediately in the faulting thread.
        libc = ctypes.CDLL(None)
        for signal_number in FATAL_SIGNALS:
            libc.signal(int(signal_number), self._handler)

    def restart(self, reason: str) -> NoReturn:
        """Restart the process, or exit after too many consecutive restarts. Thread-safe."""
        self._exec_lock.acquire()  # Never released: other threads block until the exec.
        try:
            self._prepare()
            restart_count = (
                1
                if self._seconds() - self._started_at > STABLE_UPTIME_S
                else self._restart_count + 1
            )
            if not self.should_restart:
                log.error("{why} The next start checks the whole store.", why=reason)
            elif restart_count > RESTARTS_MAX:
                log.critical(
                    "{why} This node has restarted {n} times in a row, which did not help, so it "
                    "stops. Check the system log for disk and memory errors.",
                    why=reason,
                    n=RESTARTS_MAX,
                )
            else:
                log.error(
                    "{why} This node is restarting, and will check its whole store.", why=reason
                )
                if self._command:
                    self._exec_command(restart_count)
        except OSError as error:
            log.critical("This node cannot restart itself: {why}", why=error)
        finally:
            os._exit(1)

    def restart_on_request(self) -> NoReturn:
        """Restart the process to reload its configuration. The node must already be stopped."""
        self._exec_lock.acquire()
        try:
            if self.should_restart:
                self._exec_command(0)
        except OSError as error:
            log.critical("This node cannot restart itself: {why}", why=error)
        finally:
            os._exit(1 if self.should_restart else 0)

    def _on_fatal_signal(self, signal_number: int) -> None:
        signal.alarm(HANDLER_TIMEOUT_S)
        cause = "The store's file is probably corrupt."
        if signal_number == signal.SIGBUS:
            cause = "Part of the store is probably unreadable, or its file was truncated."
        self.restart(f"This node received {signal.Signals(signal_number).name}. {cause}")

    def _exec_command(self, restart_count: int) -> None:
        os.chdir(self._folder)
        # LMDB does not set close-on-exec on its file.
        with suppress(OSError):
            for fd in map(int, os.listdir("/dev/fd")):
                with suppress(OSError):
                    os.set_inheritable(fd, fd <= 2)
        signal.alarm(0)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, FATAL_SIGNALS)
        os.execve(
            sys.executable, [*self._command], {**os.environ, RESTARTS_VARIABLE: str(restart_count)}
        )


def install_pid1_handlers() -> None:
    """Make SIGALRM and SIGTERM terminate this process even as PID 1 of a container.

    The kernel drops unhandled signals for PID 1. The handler is libc's `_exit`, which works even if
    Python hangs. After startup, Twisted installs its graceful SIGTERM handler.
    """
    if os.getpid() == 1:
        libc = ctypes.CDLL(None)
        for signal_number in (signal.SIGALRM, signal.SIGTERM):
            libc.signal(int(signal_number), libc["_exit"])


def twistd_command(twistd: Mapping[str, Any]) -> list[str]:
    """Return this process's command line, adjusted so that twistd does not daemonize again."""
    arguments = sys.argv[1:]
    python_arguments = sys.orig_argv[1 : len(sys.orig_argv) - len(arguments)]
    if [*python_arguments, *arguments] != sys.orig_argv[1:]:
        python_arguments = ["-c", "from twisted.scripts.twistd import run; run()"]
    if not twistd.get("nodaemon"):
        # Preserve the daemon's log file and umask.
        log_options = [] if twistd.get("syslog") else ["--logfile=twistd.log"]
        arguments = ["--nodaemon", "--umask=077", *log_options, *arguments]
    if twistd.get("pidfile"):
        arguments = [f"--pidfile={os.path.join('.', twistd['pidfile'])}", *arguments]
    return [sys.executable, *python_arguments, *arguments]
