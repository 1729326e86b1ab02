"""The output of the demo: lines with the time since the start.

On a terminal, a block of lines below them shows the present state and changes in place. The package
rich draws both. It knows what terminals can do, and heeds NO_COLOR.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TextIO

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

GOOD, BAD, DIM = "green", "red", "dim"


class Screen:
    """A printer of lines to `out`.

    `seconds` is a monotonic clock, and `start` is its time when the demo began.
    """

    def __init__(self, out: TextIO, seconds: Callable[[], float], start: float) -> None:
        self._out, self._seconds, self._start = out, seconds, start
        self._console = Console(file=out, highlight=False, markup=False, emoji=False)
        self._live: Live | None = None
        self.is_live = (
            sys.stdin is not None
            and sys.stdin.isatty()
            and out.isatty()
            and not self._console.is_dumb_terminal
        )
        """True if a person sees the block and can press keys."""

    @property
    def width(self) -> int:
        """The number of characters in a line of the terminal."""
        return self._console.width

    def step(self, text: str) -> None:
        """Print that a step has succeeded."""
        self._timed(text, GOOD)

    def note(self, text: str) -> None:
        """Print something that is neither good nor bad."""
        self._timed(text, "")

    def fault(self, text: str) -> None:
        """Print that something went wrong. `text` is a whole sentence."""
        self._timed(text, BAD)

    def plain(self, text: str = "") -> None:
        """Print a line without a time."""
        self._write(Text(text))

    def show(self, lines: Sequence[Text]) -> None:
        """Replace the block. This does nothing if `is_live` is False."""
        if not self.is_live:
            return
        for line in lines:
            line.no_wrap, line.overflow = True, "ellipsis"
        with suppress(OSError):
            if self._live is None:
                self._live = Live(
                    console=self._console,
                    auto_refresh=False,
                    transient=True,
                    redirect_stdout=False,
                    redirect_stderr=False,
                )
                self._live.start()
            self._live.update(Group(*lines), refresh=True)

    def hide(self) -> None:
        """Remove the block, and leave the terminal as it was."""
        live, self._live = self._live, None
        if live is not None:
            with suppress(OSError):
                live.stop()

    def _timed(self, text: str, style: str) -> None:
        elapsed = f"[{self._seconds() - self._start:5.1f} s]"
        # A terminal would break a long line within a word.
        self._write(Text.assemble((elapsed, DIM), " ", (text, style)), soft_wrap=not self.is_live)

    def _write(self, text: Text, soft_wrap: bool = True) -> None:
        with suppress(OSError):  # If the terminal is gone, the demo must still stop its nodes.
            self._console.print(text, soft_wrap=soft_wrap)
            self._out.flush()
