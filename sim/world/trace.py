"""The trace of a run, with one line for each event.

The hash of all lines shows whether two runs were the same.
"""

import hashlib
from collections.abc import Callable


class TraceRecorder:
    """The recorder of the trace. It ignores all events while `on` is false.

    `seconds` returns the virtual time. `write` receives each line, if it is given.
    """

    def __init__(
        self, seconds: Callable[[], float], write: Callable[[str], object] | None, *, on: bool
    ) -> None:
        self.on = on
        self._seconds = seconds
        self._started_at = seconds()
        self._write = write
        self._hash = hashlib.sha256()

    def add(self, source: str, message: str) -> None:
        """Record an event by the machine or component `source`. Check `on` before costly
        formatting."""
        if not self.on:
            return
        elapsed_s = self._seconds() - self._started_at
        line = f"{int(elapsed_s // 60):02d}:{elapsed_s % 60:09.6f} {source:<8} {message}"
        self._hash.update(line.encode() + b"\n")
        if self._write is not None:
            self._write(line)

    def digest(self) -> str:
        """Return the SHA-256 of all lines so far, in hex."""
        return self._hash.hexdigest()
