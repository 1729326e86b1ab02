"""A fork server that starts the demo's nodes.

Importing a node's code takes over a second of CPU time, so the demo imports it once and forks. Each
fork runs the equivalent of `twistd -n dynamo --conf FILE`.

The launcher has no reactor or threads, because neither survives a fork. It exchanges JSON lines
with the demo over a socket, and stops the nodes when that closes.
"""

import json
import os
import select
import signal
import socket
import sys
import termios
import traceback
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import twisted.internet
from twisted.scripts import twistd

from dynamo.demo.keyboard import cbreak_settings

STOP_SECONDS = 15.0
"""The grace period before the nodes are killed after the demo has exited."""

BLOCKED_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGTSTP)
"""Signals blocked in the launcher, which must outlive the demo. A new node unblocks them after
installing its handlers, so none is lost."""


def fork_launcher(command: Sequence[str] | None) -> socket.socket:
    """Start the launcher and return the socket to it.

    Call this before the reactor runs. If there is a `command`, as in tests, each node is this
    program instead of a fork. It gets the arguments of twistd.
    """
    demo_socket, launcher_socket = socket.socketpair()
    sys.stdout.flush()
    signal.pthread_sigmask(signal.SIG_BLOCK, BLOCKED_SIGNALS)
    if os.fork():
        signal.pthread_sigmask(signal.SIG_UNBLOCK, BLOCKED_SIGNALS)
        launcher_socket.close()
        return demo_socket
    status = 1
    try:
        demo_socket.close()
        _LauncherProcess(launcher_socket, command).run()
        status = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(status)


class _LauncherProcess:
    """The launcher process. `demo` is its socket to the demo."""

    def __init__(self, demo: socket.socket, command: Sequence[str] | None) -> None:
        self._demo = demo
        self._command = command
        self._names: dict[int, str] = {}
        """The names of the running nodes by process id."""
        self._terminal = termios.tcgetattr(0) if os.isatty(0) else None
        """The settings of the demo's terminal before the demo changes them."""
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()
        """The socket pair for `signal.set_wakeup_fd`."""

    def run(self) -> None:
        """Carry out the demo's requests until it ends. Then stop all nodes."""
        os.setsid()  # Ctrl-C and a closed terminal must reach only the demo.
        _name_process("dynamo demo")
        self._wakeup_reader.setblocking(False)
        self._wakeup_writer.setblocking(False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(self._wakeup_writer.fileno(), warn_on_full_buffer=False)
        buffer = b""
        while True:
            readable, _, _ = select.select([self._demo, self._wakeup_reader], [], [])
            if self._wakeup_reader in readable:
                self._reap()
            if self._demo in readable:
                data = self._receive()
                if not data:
                    break
                *lines, buffer = (buffer + data).split(b"\n")
                for line in lines:
                    self._run_command(*json.loads(line))
        self._restore_terminal()
        self._stop_all()

    def _receive(self) -> bytes:
        try:
            return self._demo.recv(65536)
        except OSError:
            return b""

    def _run_command(self, action: str, name: str, *details: str) -> None:
        """Start a node, or send it the signal `action`."""
        if action == "start":
            self._start(name, *details)
            return
        for pid, node_name in self._names.items():
            if node_name == name:
                os.kill(pid, signal.Signals[action])

    def _start(self, name: str, conf_path: str, log_path: str) -> None:
        pid = os.fork()
        if not pid:
            self._run_node_in_fork(name, conf_path, log_path)
        self._names[pid] = name
        self._report_event(name, pid, "started")

    def _reap(self) -> None:
        """Report nodes that exited, were paused or were resumed."""
        self._wakeup_reader.recv(4096)
        while self._names:
            pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | os.WCONTINUED)
            if not pid:
                return
            if os.WIFSTOPPED(status):
                self._report_event(self._names[pid], pid, "frozen")
            elif os.WIFCONTINUED(status):
                self._report_event(self._names[pid], pid, "thawed")
            else:
                code = os.waitstatus_to_exitcode(status)
                exit_status = f"signal {-code}" if code < 0 else f"exit status {code}"
                self._report_event(self._names.pop(pid), pid, exit_status)

    def _report_event(self, name: str, pid: int, event: str) -> None:
        with suppress(OSError):  # If the demo is gone, the next `_receive` notices it.
            self._demo.sendall(json.dumps([name, pid, event]).encode() + b"\n")

    def _restore_terminal(self) -> None:
        """Restore the terminal if the demo was killed before it could do so itself."""
        with suppress(termios.error):
            if self._terminal and termios.tcgetattr(0) == cbreak_settings(self._terminal):
                termios.tcsetattr(0, termios.TCSANOW, self._terminal)

    def _stop_all(self) -> None:
        for pid in self._names:
            os.kill(pid, signal.SIGTERM)
            os.kill(pid, signal.SIGCONT)
        while self._names:
            readable, _, _ = select.select([self._wakeup_reader], [], [], STOP_SECONDS)
            if readable:
                self._reap()
                continue
            for pid in self._names:
                os.kill(pid, signal.SIGKILL)
            return

    def _run_node_in_fork(self, name: str, conf_path: str, log_path: str) -> NoReturn:
        """Turn this fork of the launcher into a node. Its output is appended to `log_path`."""
        status = 1
        try:
            os.setsid()
            signal.set_wakeup_fd(-1)
            for signal_number in (*BLOCKED_SIGNALS, signal.SIGCHLD):
                signal.signal(signal_number, signal.SIG_DFL)
            signal.signal(signal.SIGINT, signal.default_int_handler)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, BLOCKED_SIGNALS)
            for sock in (self._demo, self._wakeup_reader, self._wakeup_writer):
                sock.close()
            redirect_output(log_path)
            arguments = ["-n", "--pidfile=", "dynamo", "--conf", conf_path]
            if self._command is not None:
                os.execv(self._command[0], [*self._command, *arguments])
            _name_process(f"dynamo {name}")
            status = run_twistd(arguments)
        except BaseException:
            traceback.print_exc()
        finally:
            with suppress(Exception):
                sys.stdout.flush()
                sys.stderr.flush()
            os._exit(status)


def redirect_output(log_path: str) -> None:
    """Append stdout and stderr to the file `log_path`, and read stdin from /dev/null."""
    with open(log_path, "ab") as log_file, open(os.devnull, "rb") as devnull:
        os.dup2(devnull.fileno(), 0)
        os.dup2(log_file.fileno(), 1)
        os.dup2(log_file.fileno(), 2)


def run_twistd(arguments: Sequence[str]) -> int:
    """Run twistd in a forked process, and return its exit status."""
    # Klein already installed a reactor in the parent. The fork needs a new one, because it would
    # share the parent's epoll descriptor.
    sys.modules.pop("twisted.internet.reactor", None)
    vars(twisted.internet).pop("reactor", None)
    sys.argv = ["twistd", *arguments]
    try:
        twistd.run()
    except SystemExit as error:
        if isinstance(error.code, str):
            print(error.code, file=sys.stderr)
        return error.code if isinstance(error.code, int) else int(error.code is not None)
    return 0


def _name_process(name: str) -> None:
    """Set the name that `top` and `ps -e` show, where the system allows it."""
    with suppress(OSError):
        Path("/proc/self/comm").write_text(name)
