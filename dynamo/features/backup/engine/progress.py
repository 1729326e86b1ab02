"""The progress bar and per-file messages of `dynamo backup`."""

from __future__ import annotations

from collections import Counter
from threading import Lock

import click

from dynamo.client.terminal import Bar
from dynamo.features.backup.rules.manifest import SavedRecord
from dynamo.kernel.model.formats.versions import NULL
from dynamo.text.phrases import format_count, format_size, moment, names, printable
from dynamo.text.timestamps import timestamp

NAMED_MAX = 100
"""Maximum messages printed per category."""


class BackupProgress:
    """Thread-safe progress counters."""

    def __init__(self, bar: Bar) -> None:
        self._bar = bar
        self._lock = Lock()
        self.counts = Counter[str]()

    def begin(self, text: str) -> None:
        """Set the progress bar's label."""
        with self._lock:
            self._bar.show(text)

    def expect(self, size: int) -> None:
        """Reset the progress bar with an estimated total in bytes."""
        self._bar.done = 0
        self._bar.total = size

    def advance(self, size: int) -> None:
        with self._lock:
            done = self._bar.done + size
            self._bar.show(done=done, total=max(done, self._bar.total or 0))

    def count(self, kind: str, number: int = 1, line: str = "") -> None:
        """Increment a counter, and print `line` unless `NAMED_MAX` is exceeded."""
        with self._lock:
            self.counts[kind] += number
            self.counts[f"{kind} lines"] += bool(line)
            if line and self.counts[f"{kind} lines"] <= NAMED_MAX:
                say(line)
            elif line and self.counts[f"{kind} lines"] == NAMED_MAX + 1:
                say("Further messages of this kind are suppressed.")


class Warnings:
    """Prints warnings to stderr, and collects them for the output of --json."""

    def __init__(self) -> None:
        self.texts: list[str] = []

    def add(self, text: str) -> None:
        """Print a warning, unless it is a repetition."""
        if text not in self.texts:
            self.texts.append(text)
            say(f"Warning: {text}")


def say(text: str) -> None:
    """Print untrusted text to stderr, escaping control characters."""
    click.echo(printable(text), err=True)


def name_record(bucket: str, record: SavedRecord) -> str:
    version = "" if record.version_id == NULL else f" (version {record.version_id})"
    return f"{bucket}/{record.key}{version}"


def name_time(time_ms: int, now: float) -> str:
    """Format a snapshot time in a form that `--as-of` accepts."""
    return moment(timestamp(time_ms), now, with_seconds=True)


def name_counts(counts: Counter[str], **nouns: str) -> str:
    """Format nonzero counters, as in "2 files and 1 bucket"."""
    return names([format_count(counts[kind], noun) for kind, noun in nouns.items() if counts[kind]])


def name_amount(versions: int, size: int) -> str:
    """Format a file count and size. Each version and sibling counts as a file."""
    return f"{format_count(versions, 'file')}, {format_size(size)}"
