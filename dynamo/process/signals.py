"""Handlers for the signals HUP, USR1 and USR2, and a reactor that can be stopped twice.

Log rotators send HUP and USR1, and so do operators who expect a daemon to read its settings again.
Without a handler, these signals would end the process at once, in the middle of an upload.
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


def heed_signals(reactor: Any, reopen: Callable[[], None]) -> None:
    """Make HUP call `reopen`, which opens the log file again. Make USR1 and USR2 harmless.

    INT and TERM stop the node, as twistd has it. While it stops, more of them change nothing.

    HUP also comes when the node's terminal is closed. Then the node stops as with Ctrl-C, unless it
    was started with nohup.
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
