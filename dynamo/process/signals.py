"""Handlers for SIGHUP, SIGUSR1 and SIGUSR2, and an idempotent `reactor.stop`.

Log rotators and operators send these signals, which by default would kill the process.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from typing import Any

from twisted.internet.error import ReactorNotRunning

from dynamo.log import make_logger

log = make_logger()


def allow_more_stops(reactor: Any, tell: Callable[[], None]) -> None:
    """Make `reactor.stop` call `tell` if the reactor is stopping already.

    Twisted logs a traceback instead. A process gets several reasons to stop at once if somebody
    presses Ctrl-C twice, or if a terminal is closed: the kernel and the shell both send HUP.
    """
    # The method is replaced on the reactor itself because Twisted's handlers of INT and TERM call
    # it there.
    stop = reactor.stop

    def stop_or_tell() -> None:
        try:
            stop()
        except ReactorNotRunning:
            tell()

    reactor.stop = stop_or_tell


def install_signal_handlers(reactor: Any, reopen: Callable[[], None]) -> None:
    """Make SIGHUP call `reopen` for the log file, and ignore SIGUSR1, SIGUSR2 and repeated stops.

    A SIGHUP from a closed terminal stops the node gracefully, unless it runs under nohup.
    """
    stays = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN or not _has_terminal()

    def hang_up() -> None:
        if stays or _has_terminal():
            log.info(
                "SIGHUP: reopening the log file. To read the settings again, restart the node."
            )
            reopen()
        else:
            log.info("The terminal was closed, so this node stops.")
            reactor.stop()

    def no_use() -> None:
        log.info("Ignored SIGUSR1 or SIGUSR2: the node does not use these signals.")

    def stops_already() -> None:
        log.info("This node is already stopping. It is finishing the requests in flight.")

    allow_more_stops(reactor, stops_already)
    signal.signal(signal.SIGHUP, lambda *_: reactor.callFromThread(hang_up))
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, lambda *_: reactor.callFromThread(no_use))


def _has_terminal() -> bool:
    """Return whether this process still has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC))
    except OSError:
        return False
    return True
