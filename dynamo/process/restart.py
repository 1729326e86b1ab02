"""Replaces the process of a node by a new one, if the store turns out damaged while it runs.

A store can only be rebuilt while nothing uses it, and all that the node has in memory is derived
from it. So the node starts again by `exec`, which keeps its process id and needs no supervisor.

If LMDB reports the damage, the node first stops in order. If the system reports it by a signal, as
for a sector under a memory map that cannot be read, the thread cannot go on. The handler then
replaces the process at once. To the cluster that is like `kill -9` and a start.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from dynamo.log import make_logger

FATAL = (signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT)
"""The signals for a page that cannot be read, and for garbage that LMDB has taken for a page."""

VARIABLE = "_DYNAMO_RESTARTS"
"""The variable in which a process tells the next one how many restarts have followed each other."""

RESTART_S = 2.0
"""Seconds that a node with a damaged store has to stop in order, before it starts again."""

RESTARTS_MAX = 5
CALM_S = 60.0
"""A process that has run for so many seconds begins to count restarts anew."""

HANDLER_S = 20
"""Seconds after which a handler that hangs ends the process."""

_Handler = ctypes.CFUNCTYPE(None, ctypes.c_int)

log = make_logger()


class Restarter:
    """Runs `command` in place of this process. Without one it only ends the process, which a
    supervisor starts again.

    `prepare()` is called before the process ends, in any thread. Create this object before the
    process changes its folder.
    """

    def __init__(
        self, command: Sequence[str], seconds: Callable[[], float], prepare: Callable[[], object]
    ) -> None:
        self._command, self._seconds, self._prepare = command, seconds, prepare
        self._folder = os.getcwd()
        self._began = seconds()
        count = os.environ.pop(VARIABLE, "")
        self._count = int(count) if count.isdecimal() else 0
        self._once = threading.Lock()
        self._handler = _Handler(self._signalled)
        self.is_wanted = True
        """False once somebody has asked the node to stop."""

    def heed_fatal_signals(self) -> None:
        """Restart on the signals that a damaged store causes."""
        # A handler of `signal.signal` would only run after the faulting instruction has ended,
        # which it never does. This one runs at once, in the thread that has faulted.
        system = ctypes.CDLL(None)
        for number in FATAL:
            system.signal(int(number), self._handler)

    def restart(self, why: str) -> NoReturn:
        """Replace the process, or end it if that does not help. Any thread may call this."""
        self._once.acquire()  # Other threads wait here for the end.
        try:
            self._prepare()
            count = 1 if self._seconds() - self._began > CALM_S else self._count + 1
            if not self.is_wanted:
                log.error("{why} The next start checks the whole store.", why=why)
            elif count > RESTARTS_MAX:
                log.critical(
                    "{why} This node has restarted {n} times in a row, which did not help, so it "
                    "stops. Check the system log for disk and memory errors.",
                    why=why,
                    n=RESTARTS_MAX,
                )
            else:
                log.error("{why} This node is restarting, and will check its whole store.", why=why)
                if self._command:
                    self._replace(count)
        except OSError as error:
            log.critical("This node cannot restart itself: {why}", why=error)
        finally:
            os._exit(1)

    def restart_on_request(self) -> NoReturn:
        """Replace the process, so that it reads its configuration again. The node has stopped."""
        self._once.acquire()
        try:
            if self.is_wanted:
                self._replace(0)
        except OSError as error:
            log.critical("This node cannot restart itself: {why}", why=error)
        finally:
            os._exit(1 if self.is_wanted else 0)

    def _signalled(self, number: int) -> None:
        signal.alarm(HANDLER_S)
        cause = "The store's file is probably corrupt."
        if number == signal.SIGBUS:
            cause = "Part of the store is probably unreadable, or its file was truncated."
        self.restart(f"This node received {signal.Signals(number).name}. {cause}")

    def _replace(self, count: int) -> None:
        os.chdir(self._folder)
        # LMDB lets other programs inherit its file.
        with suppress(OSError):
            for handle in map(int, os.listdir("/dev/fd")):
                with suppress(OSError):
                    os.set_inheritable(handle, handle <= 2)
        signal.alarm(0)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, FATAL)
        os.execve(sys.executable, [*self._command], {**os.environ, VARIABLE: str(count)})


def end_on_signals_as_init() -> None:
    """Let ALRM and TERM end this process even if it is the first one of a container.

    The kernel drops a signal for that process unless it has a handler. The handler is `_exit` of
    the C library, so it works while Python hangs. Twisted replaces it for TERM as soon as the
    node has started, and can stop in order.
    """
    if os.getpid() == 1:
        system = ctypes.CDLL(None)
        for number in (signal.SIGALRM, signal.SIGTERM):
            system.signal(int(number), system["_exit"])


def twistd_command(twistd: Mapping[str, Any]) -> list[str]:
    """Return the command that has started this process, changed so that it does not fork again.

    `twistd` has the options of twistd.
    """
    arguments = sys.argv[1:]
    before = sys.orig_argv[1 : len(sys.orig_argv) - len(arguments)]
    if [*before, *arguments] != sys.orig_argv[1:]:
        before = ["-c", "from twisted.scripts.twistd import run; run()"]
    if not twistd.get("nodaemon"):
        # A daemon keeps its log and the usual rights for new files.
        log_file = [] if twistd.get("syslog") else ["--logfile=twistd.log"]
        arguments = ["--nodaemon", "--umask=077", *log_file, *arguments]
    if twistd.get("pidfile"):
        arguments = [f"--pidfile={os.path.join('.', twistd['pidfile'])}", *arguments]
    return [sys.executable, *before, *arguments]
