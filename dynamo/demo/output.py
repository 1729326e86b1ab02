"""The demo's output, drawn with rich: timestamped lines and, on a terminal, a status block."""

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TextIO

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

GOOD = "green"
BAD = "red"
DIM = "dim"


class ConsolePrinter:
    """Prints to `out`. `started_at` is the demo's start time on the given monotonic clock."""

    def __init__(self, out: TextIO, clock: Callable[[], float], started_at: float) -> None:
        self._out = out
        self._clock = clock
        self._started_at = started_at
        self._console = Console(file=out, highlight=False, markup=False, emoji=False)
        self._live: Live | None = None
        self.is_live = (
            sys.stdin is not None
            and sys.stdin.isatty()
            and out.isatty()
            and not self._console.is_dumb_terminal
        )
        """True on an interactive terminal."""

    @property
    def width(self) -> int:
        return self._console.width

    def step(self, text: str) -> None:
        """Print that a step has succeeded."""
        self._print_timestamped(text, GOOD)

    def note(self, text: str) -> None:
        """Print a neutral message."""
        self._print_timestamped(text, "")

    def fault(self, text: str) -> None:
        """Print an error message."""
        self._print_timestamped(text, BAD)

    def plain(self, text: str = "") -> None:
        """Print a line without a time."""
        self._write(Text(text))

    def show(self, lines: Sequence[Text]) -> None:
        """Redraw the status block, if the terminal is interactive."""
        if not self.is_live:
            return
        for line in lines:
            line.no_wrap = True
            line.overflow = "ellipsis"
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
        """Remove the status block and restore the terminal."""
        live, self._live = self._live, None
        if live is not None:
            with suppress(OSError):
                live.stop()

    def _print_timestamped(self, text: str, style: str) -> None:
        elapsed = f"[{self._clock() - self._started_at:5.1f} s]"
        # A terminal would break a long line within a word.
        self._write(Text.assemble((elapsed, DIM), " ", (text, style)), soft_wrap=not self.is_live)

    def _write(self, text: Text, soft_wrap: bool = True) -> None:
        with suppress(OSError):  # If the terminal is gone, the demo must still stop its nodes.
            self._console.print(text, soft_wrap=soft_wrap)
            self._out.flush()
