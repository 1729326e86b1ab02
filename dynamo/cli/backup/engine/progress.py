"""The progress bar and per-file messages of `dynamo backup`."""

from collections import Counter
from string.templatelib import Template
from threading import Lock

from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.features.record_transfer.rules.records import SavedRecord
from dynamo.kernel.model.formats.versions import NULL
from dynamo.text.phrases import (
    format_count,
    format_size,
    render_local_time,
    render_names,
    render_template,
)
from dynamo.text.timestamps import timestamp

MESSAGES_MAX = 100
"""Maximum messages printed per category."""


class BackupProgress:
    """Thread-safe progress counters."""

    def __init__(self, bar: ProgressBar) -> None:
        self._bar = bar
        self._lock = Lock()
        self.counts = Counter[str]()

    def begin(self, label: str) -> None:
        """Set the progress bar's label."""
        with self._lock:
            self._bar.show(label)

    def expect(self, size: int) -> None:
        """Reset the progress bar with an estimated total in bytes."""
        self._bar.done = 0
        self._bar.total = size

    def advance(self, size: int) -> None:
        with self._lock:
            done_bytes = self._bar.done + size
            self._bar.show(done=done_bytes, total=max(done_bytes, self._bar.total or 0))

    def count(self, category: str, amount: int = 1, line: str = "") -> None:
        """Increment a counter, and print `line` unless `MESSAGES_MAX` is exceeded."""
        with self._lock:
            self.counts[category] += amount
            self.counts[f"{category} lines"] += bool(line)
            if line and self.counts[f"{category} lines"] <= MESSAGES_MAX:
                print_message(line)
            elif line and self.counts[f"{category} lines"] == MESSAGES_MAX + 1:
                print_message("Further messages of this kind are suppressed.")


class WarningCollector:
    """Prints warnings to stderr, and collects them for the output of --json."""

    def __init__(self) -> None:
        self.messages: list[str] = []

    def add(self, message: str) -> None:
        """Print a warning, unless it is a repetition."""
        if message not in self.messages:
            self.messages.append(message)
            warn(message)


def warn(message: str | Template) -> None:
    """Print a warning, escaping control characters in untrusted names."""
    print_message(f"Warning: {render_template(message)}")


def format_record(bucket: str, record: SavedRecord) -> str:
    version = "" if record.version_id == NULL else f" (version {record.version_id})"
    return f"{bucket}/{record.key}{version}"


def format_snapshot_time(time_ms: int, now: float) -> str:
    """Format a snapshot time in a form that `--as-of` accepts."""
    return render_local_time(timestamp(time_ms), now, with_seconds=True)


def format_counts(counts: Counter[str], **nouns: str) -> str:
    """Format nonzero counters, as in "2 files and 1 bucket"."""
    return render_names(
        [format_count(counts[name], noun) for name, noun in nouns.items() if counts[name]]
    )


def format_count_and_size(versions: int, size: int) -> str:
    """Format a file count and size. Each version and sibling counts as a file."""
    return f"{format_count(versions, 'file')}, {format_size(size)}"
