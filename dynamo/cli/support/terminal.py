"""Tables and progress bars. rich takes 60 ms to import, so it is loaded only for a terminal."""

import os
import sys
from collections.abc import Sequence
from string.templatelib import Template
from typing import Any
lazy import shutil

import click
lazy from rich import progress
lazy from rich.console import Console
lazy from rich.table import Table
lazy from rich.text import Text

from dynamo.client.node_client import Timing
from dynamo.text.phrases import escape_control_chars, render_template

BAR_AFTER_S = 1.0
"""The delay before a progress bar appears."""

NAME_COLUMNS = 2
"""The number of leading table columns that hold names."""

STYLES = {"warn": "yellow", "bad": "red"}


def print_text(text: str, *, prefix: str = "", colour: str | None = None) -> None:
    """Print a paragraph after `prefix`, which gets `colour`. Wrap it on a terminal."""
    indent = " " * len(prefix)
    if sys.stdout.isatty():
        width = shutil.get_terminal_size().columns
        text = click.wrap_text(escape_control_chars(text), width, indent, indent)[len(indent) :]
    else:
        text = escape_control_chars(text)
    click.echo(click.style(prefix, fg=colour) + text)


def print_table(
    header: Sequence[str], rows: Sequence[Sequence[str]], right: str = "", wrapped: str = ""
) -> None:
    """Print a table. The columns named in `right` are right-aligned.

    On a terminal, cells are truncated to fit, or wrapped in the columns named in `wrapped`.
    """
    cells = [[escape_control_chars(cell) for cell in row] for row in rows]
    if sys.stdout.isatty():
        _draw_table(header, cells, right.split(), wrapped.split())
        return
    widths = [max(map(len, column)) for column in zip(header, *cells, strict=True)]
    for row in (header, *cells):
        aligned_cells = [
            cell.rjust(width) if title in right.split() else cell.ljust(width)
            for cell, width, title in zip(row, widths, header, strict=True)
        ]
        click.echo("  ".join(aligned_cells).rstrip())


def _draw_table(
    header: Sequence[str],
    rows: Sequence[Sequence[str]],
    right: Sequence[str],
    wrapped: Sequence[str],
) -> None:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="dim")
    for index, title in enumerate(header):
        table.add_column(
            title,
            justify="right" if title in right else "left",
            # Names come first. They are shortened before anything else.
            no_wrap=title not in wrapped if wrapped else index >= NAME_COLUMNS,
            overflow="fold" if title in wrapped else "ellipsis",
            min_width=min(8, max(len(row[index]) for row in (header, *rows))),
        )
    for row in rows:
        table.add_row(*map(Text, row))
    Console(highlight=False).print(table)


class ProgressBar:
    """A progress bar on stderr, which appears after a second. Without a terminal there is none."""

    def __init__(self, timing: Timing, *, in_bytes: bool = False, hidden: bool = False) -> None:
        self.total: int | None = None
        """The value of `done` at the end, None while it is not known."""
        self.done = 0
        self._timing = timing
        self._in_bytes = in_bytes
        self._started_at = timing.now()
        self._progress: Any = None
        self._label = ""
        self.is_visible = sys.stderr.isatty() and os.environ.get("TERM") != "dumb" and not hidden

    def __enter__(self) -> ProgressBar:
        return self

    def __exit__(self, *_: object) -> None:
        if self._progress is not None:
            self._progress.stop()

    def show(self, label: str = "", done: int | None = None, total: int | None = None) -> None:
        """Update the bar's label and progress."""
        self._label = label or self._label
        self.done = self.done if done is None else done
        self.total = self.total if total is None else total
        if not self.is_visible:
            return
        if self._progress is None:
            if self._timing.now() - self._started_at < BAR_AFTER_S:
                return
            self._progress = _start_bar(self._in_bytes)
        self._progress.update(
            self._progress.task_ids[0],
            description=escape_control_chars(self._label),
            completed=self.done,
            total=self.total,
        )


def _start_bar(in_bytes: bool) -> Any:
    columns: list[Any] = [
        progress.TextColumn("{task.description}", markup=False),
        progress.BarColumn(bar_width=30),
    ]
    if in_bytes:
        columns += [progress.DownloadColumn(), progress.TransferSpeedColumn()]
    columns.append(progress.TimeRemainingColumn(compact=True))
    display = progress.Progress(
        *columns,
        console=Console(stderr=True),
        transient=True,
        # What goes into a file or a pipe must not end up in the bar.
        redirect_stdout=sys.stdout.isatty(),
    )
    display.add_task("")
    display.start()
    return display


def say(text: str | Template, *, err: bool = False) -> None:
    """Print a line. A template has its values escaped, and a string all its control characters."""
    line = escape_control_chars(text) if isinstance(text, str) else render_template(text)
    click.echo(line, err=err)


def print_message(message: str | Template) -> None:
    say(message, err=True)
