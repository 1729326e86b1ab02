"""Handlers for SIGHUP, SIGUSR1 and SIGUSR2, and an idempotent `reactor.stop`.

Log rotators and operators send these signals, which by default would kill the process.
"""

import os
import signal
from collections.abc import Callable

from twisted.internet.error import ReactorNotRunning
from twisted.internet.interfaces import IReactorCore

from dynamo.log import make_logger
from dynamo.runtime.node_reactor import IRealReactor

log = make_logger()


def make_stop_idempotent(reactor: IReactorCore, on_repeat: Callable[[], None]) -> None:
    """Make `reactor.stop` call `on_repeat` if the reactor is stopping already.

    Twisted logs a traceback instead. A process gets several reasons to stop at once if somebody
    presses Ctrl-C twice, or if a terminal is closed: the kernel and the shell both send HUP.
    """
    # The method is replaced on the reactor itself because Twisted's handlers of INT and TERM call
    # it there.
    stop = reactor.stop

    def stop_once() -> None:
        try:
            stop()
        except ReactorNotRunning:
            on_repeat()

    reactor.stop = stop_once  # type: ignore[method-assign]


def install_signal_handlers(reactor: IRealReactor, reopen: Callable[[], None]) -> None:
    """Make SIGHUP call `reopen` for the log file, and ignore SIGUSR1, SIGUSR2 and repeated stops.

    A SIGHUP from a closed terminal stops the node gracefully, unless it runs under nohup.
    """
    survives_hangup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN or not _has_terminal()

    def handle_sighup() -> None:
        if survives_hangup or _has_terminal():
            log.info(
                "SIGHUP: reopening the log file. To read the settings again, restart the node."
            )
            reopen()
        else:
            log.info("The terminal was closed, so this node stops.")
            reactor.stop()

    def log_ignored_signal() -> None:
        log.info("Ignored SIGUSR1 or SIGUSR2: the node does not use these signals.")

    def log_repeated_stop() -> None:
        log.info("This node is already stopping. It is finishing the requests in flight.")

    make_stop_idempotent(reactor, log_repeated_stop)
    signal.signal(signal.SIGHUP, lambda *_: reactor.callFromThread(handle_sighup))
    for signal_number in (signal.SIGUSR1, signal.SIGUSR2):
        if signal.getsignal(signal_number) is signal.SIG_DFL:
            signal.signal(signal_number, lambda *_: reactor.callFromThread(log_ignored_signal))


def exit_normally_when_stopped(reactor: IRealReactor) -> None:
    """Make SIGTERM and SIGINT end the process with status 0, after the usual graceful stop.

    twistd ends by raising the signal again, which a container's runtime reports as a failure.
    """

    def stop(signal_number: int) -> None:
        log.info("Received {name}, shutting down.", name=signal.Signals(signal_number).name)
        reactor.stop()

    def replace_handlers() -> None:
        for signal_number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(signal_number, lambda number, _: reactor.callFromThread(stop, number))

    reactor.callWhenRunning(replace_handlers)  # The reactor installs its own when it starts.


def _has_terminal() -> bool:
    """Return whether this process still has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC))
    except OSError:
        return False
    return True
