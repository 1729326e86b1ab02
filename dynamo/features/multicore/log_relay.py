"""Merges the workers' logs into the supervisor's log.

Workers write JSON lines to a pipe, and the supervisor emits them in its own format and destination.
"""

import json
from collections.abc import Callable
from datetime import datetime
from typing import Any

import attrs
from twisted.logger import LogLevel

from dynamo.common.bounds import BoundedMap
from dynamo.ops.events.deduplication import strip_quantities

REPEAT_WINDOW_S = 30.0
"""Window in which identical messages from different processes are suppressed."""

RECENT_MESSAGES_MAX = 1000
LINE_BYTES_MAX = 1024 * 1024
"""Length at which an unterminated line is split."""


@attrs.frozen
class _Traceback:
    """A worker's traceback text, with the `Failure` method that log formatters call."""

    text: str

    def getTraceback(self) -> str:
        return self.text


class LogRelay:
    """Converts the workers' log lines to `twisted.logger` events, and publishes them."""

    def __init__(self, publish: Callable[[Any], object], wall_clock: Callable[[], float]) -> None:
        self._publish = publish
        self._wall_clock = wall_clock
        self._partial_lines: dict[int, bytes] = {}
        self._recent = BoundedMap[str, tuple[int, float]](RECENT_MESSAGES_MAX)
        """The process index and time of each recent message."""
        self.min_level = LogLevel.debug
        """The minimum log level to relay."""

    def feed(self, index: int, data: bytes) -> None:
        """Buffer a worker's output, and log each complete line."""
        *lines, partial_line = (self._partial_lines.pop(index, b"") + data).split(b"\n")
        if len(partial_line) > LINE_BYTES_MAX:
            lines.append(partial_line)
        else:
            self._partial_lines[index] = partial_line
        for line in filter(None, lines):
            event = self._parse_line(line)
            level = event["log_level"]
            if level >= LogLevel.error or (
                level >= self.min_level and not self._check_repeated(index, event)
            ):
                log_format = "[process {process}] {log_message}"
                self._publish({**event, "log_format": log_format, "process": index + 1})

    def _parse_line(self, line: bytes) -> dict[str, Any]:
        try:
            record = json.loads(line)
            event = {
                **record.get("fields", {}),
                "log_time": datetime.fromisoformat(record["time"]).timestamp(),
                "log_level": LogLevel.lookupByName(record["level"]),
                "log_namespace": record["logger"],
                "log_message": record["message"],
                "commands": record.get("commands", ()),
            }
        except ValueError, KeyError, AttributeError:
            # Raw output from Python or a library, for example just before a crash.
            return {
                "log_time": self._wall_clock(),
                "log_level": LogLevel.error,
                "log_namespace": "stderr",
                "log_message": line.decode(errors="backslashreplace"),
            }
        if "traceback" in record:
            event["log_failure"] = _Traceback(record["traceback"])
        return event

    def _check_repeated(self, index: int, event: dict[str, Any]) -> bool:
        """Return True if another process just logged the same message, as with cluster events."""
        # Ignore the cause, such as the reporting peer, which differs between processes.
        message = strip_quantities(event["log_message"].removesuffix(str(event.get("cause", ""))))
        now = event["log_time"]
        first_index, logged_at = self._recent.get(message, (index, now))
        if first_index != index and abs(now - logged_at) < REPEAT_WINDOW_S:
            return True
        self._recent[message] = index, now
        return False
