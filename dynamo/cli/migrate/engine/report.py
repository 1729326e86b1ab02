"""The progress of a run, its counts, and what stays behind."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Lock

import attrs

from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.client.node_client import Timing
from dynamo.text.phrases import format_seconds, format_size

LINE_INTERVAL_S = 10.0
"""Without a terminal, the progress is printed this often."""

VERSION_WEIGHT_BYTES = 128 * 1024
"""For the time left, each version counts as this much besides its content."""

KEPT_MESSAGES_MAX = 1000
"""How many messages of a bucket --json repeats. All of them are printed."""

_POSTPONED = (
    "The source cannot serve some files now, so the bucket stays unfinished. Run the command again "
    "when the source is healthy. If a file is damaged for good, delete it there first."
)


class Progress:
    """Shows the progress of the current phase. Threads may share it."""

    def __init__(self, timing: Timing) -> None:
        self._bar = ProgressBar(timing, hidden=True)
        self._timing = timing
        self._lock = Lock()
        self._printed_at = timing.now()
        self.begin("")

    @contextmanager
    def showing(self) -> Iterator[None]:
        """Show a progress bar on a terminal until the block ends."""
        with ProgressBar(self._timing) as self._bar:
            yield

    def begin(self, label: str, versions: int = 0, size: int = 0) -> None:
        """Begin a phase. Without `versions`, its end is unknown."""
        self._label = label
        self._totals = versions, size
        self._versions = 0
        self._bytes = 0
        self._started_at = self._timing.now()
        self._bar.total = None

    def advance(self, versions: int = 0, size: int = 0) -> None:
        with self._lock:
            self._versions += versions
            self._bytes += size
            now = self._timing.now()
            if self._bar.is_visible:
                self._bar.show(self._describe(), *self._weigh())
            elif now >= self._printed_at + LINE_INTERVAL_S:
                self._printed_at = now
                print_message(self._describe() + self._describe_time_left(now))

    def _weigh(self) -> tuple[int, int | None]:
        total = self._totals[0] * VERSION_WEIGHT_BYTES + self._totals[1]
        return self._versions * VERSION_WEIGHT_BYTES + self._bytes, total or None

    def _describe(self) -> str:
        versions, size = self._totals
        if not versions:
            return f"{self._label}: {self._versions:,}"
        return (
            f"{self._label}: {self._versions:,} of {versions:,} versions, "
            f"{format_size(self._bytes)} of {format_size(size)}"
        )

    def _describe_time_left(self, now: float) -> str:
        done, total = self._weigh()
        if not (done and total):
            return ""
        return f", {format_seconds((now - self._started_at) * max(total - done, 0) / done)} left"


@attrs.define(eq=False)
class Report:
    """What a run has found about one bucket, or about the whole store. Threads may share it."""

    subject: str = ""
    status: str = "migrating"
    counts: Counter[str] = attrs.field(factory=Counter)
    losses: list[str] = attrs.field(factory=list)
    warnings: list[str] = attrs.field(factory=list)
    error: str = ""
    """Why the bucket could not be compared or copied."""

    is_temporary: bool = False
    """True if that may pass by itself."""

    _lock: Lock = attrs.field(factory=Lock)

    def count(self, **amounts: int) -> None:
        with self._lock:
            self.counts.update(amounts)

    def add_loss(self, message: str, key: str = "") -> None:
        """Name something that stays behind, and that a finish must therefore be told to accept."""
        if self._add(self.losses, "", message, key):
            self.count(losses=1, file_losses=bool(key))

    def warn(self, message: str) -> None:
        self._add(self.warnings, "Warning: ", message, "")

    def postpone(self, message: str, key: str) -> None:
        """Name a file that the source cannot serve now. No option finishes its bucket."""
        self._add([], "", message, key)
        with self._lock:
            if not self.error:
                self.fail(_POSTPONED, is_temporary=True)

    def fail(self, message: str, *, is_temporary: bool = False) -> None:
        self.status = "failed"
        self.error = message
        self.is_temporary = is_temporary
        print_message(f"{self.subject}: {message}")

    def _add(self, messages: list[str], prefix: str, message: str, key: str) -> bool:
        """Print a message, and return True, unless it is a repetition."""
        name = f"{self.subject}/{key}" if key else self.subject
        line = f"{name}: {message}" if name else message
        with self._lock:
            if line in messages:
                return False
            if len(messages) < KEPT_MESSAGES_MAX:
                messages.append(line)
            print_message(prefix + line)
            return True
