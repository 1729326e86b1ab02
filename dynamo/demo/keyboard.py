"""Reads single key presses, with the terminal in cbreak mode. Ctrl-C and Ctrl-Z still work."""

import os
import signal
import termios
from collections.abc import Callable
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IReactorFDSet, IReadDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

_LOCAL_MODES = 3
_CHARACTERS = 6
"""Indexes into the result of `termios.tcgetattr`."""


def cbreak_settings(settings: list[Any]) -> list[Any]:
    """Return terminal settings with echo and line buffering disabled."""
    new_settings = [*settings[:_CHARACTERS], list(settings[_CHARACTERS])]
    new_settings[_LOCAL_MODES] &= ~(termios.ECHO | termios.ICANON)
    new_settings[_CHARACTERS][termios.VMIN] = 1
    new_settings[_CHARACTERS][termios.VTIME] = 0
    return new_settings


@implementer(IReadDescriptor)
class KeyboardReader:
    """The keyboard of the terminal `fd`. `on_key(key)` is called for each key."""

    def __init__(self, reactor: IReactorFDSet, fd: int, on_key: Callable[[str], object]) -> None:
        self._reactor = reactor
        self._fd = fd
        self._on_key = on_key
        self._saved_settings: list[Any] | None = None
        """The terminal settings to restore, or None if they are unchanged."""

    def open(self) -> None:
        """Begin to listen for keys. Call this only while the demo is in the foreground."""
        if self._saved_settings is None:
            self._saved_settings = termios.tcgetattr(self._fd)
            termios.tcsetattr(self._fd, termios.TCSANOW, cbreak_settings(self._saved_settings))
            self._reactor.addReader(self)

    def close(self) -> None:
        """Stop reading keys and restore the terminal. Safe to call at any time."""
        saved_settings, self._saved_settings = self._saved_settings, None
        if saved_settings is None:
            return
        self._reactor.removeReader(self)
        # In the background, `tcsetattr` would otherwise suspend the process.
        previous_handler = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        try:
            termios.tcsetattr(self._fd, termios.TCSANOW, saved_settings)
        except termios.error:
            pass  # The terminal is gone.
        finally:
            signal.signal(signal.SIGTTOU, previous_handler)

    def is_foreground(self) -> bool:
        """Return True if this process is in the foreground of the terminal."""
        try:
            return os.tcgetpgrp(self._fd) == os.getpgrp()
        except OSError:
            return False

    # The methods of `IReadDescriptor`, which the reactor calls.

    def fileno(self) -> int:
        return self._fd

    def logPrefix(self) -> str:
        return "keyboard"

    def doRead(self) -> Failure | None:
        if not self.is_foreground():
            self.close()
            return None
        try:
            keys = os.read(self._fd, 64)
        except OSError:
            keys = b""
        for key in keys.decode("ascii", "ignore"):
            self._on_key(key)
        return None if keys else Failure(ConnectionDone())

    def connectionLost(self, reason: Failure) -> None:
        self.close()
