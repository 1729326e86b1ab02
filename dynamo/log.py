"""Logging: loggers, text and JSON formats, and log outputs.

Modules call `make_logger()`. `dynamo.tap` calls `observer` once to choose format and output.

Each event is one line. The text format escapes control characters to prevent log injection, and
appends the event's `commands` and traceback as indented lines.

A logging error never stops the node. Unwritable lines are dropped and counted in the next line that
succeeds. `last_write_error()` returns the cause for `GET /v1/problems`.
"""

import errno
import fcntl
import io
import json
import math
import os
import re
import signal
import stat
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from io import TextIOBase
from typing import IO, Any, Literal, cast

import txaio
from twisted.logger import (
    FileLogObserver,
    FilteringLogObserver,
    ILogObserver,
    LogEvent,
    LogLevel,
    LogLevelFilterPredicate,
    PredicateResult,
    formatEvent,
)
from twisted.python.failure import Failure

ROTATE_BYTES = 10_000_000
"""The size at which the log file is rotated."""

ROTATED_FILES_MAX = 9
"""The number of rotated files kept."""

_last_error = _relay_error = ""
_is_private = False


def is_private() -> bool:
    """Return True if the log goes to a terminal or an owner-only file.

    Only then may secrets be logged: others read the systemd journal, and a pipe may lead anywhere.
    """
    return _is_private


def last_write_error() -> str:
    """Return why the last line could not be written, or "" if it was written."""
    return _last_error or _relay_error


def record_relay_error(reason: str) -> None:
    """Record the write error of the supervisor that relays this log. "" clears it."""
    global _relay_error
    _relay_error = reason


class LogOutput(io.TextIOBase):
    """A log output that writes to the file descriptor `fd`. Any thread may use it."""

    def __init__(self, fd: int) -> None:
        super().__init__()
        self._fd = fd
        self._dropped_lines = 0
        self._lock = threading.RLock()  # `write` holds it while `_prepare_write` calls `reopen`.

    def write(self, text: str) -> int:
        """Write a line. On failure, drop and count it."""
        global _last_error
        data = text.encode("utf-8", "backslashreplace")
        with self._lock:
            try:
                self._prepare_write(len(data))
                if self._dropped_lines:
                    note = f"({self._dropped_lines} lines are missing here: {_last_error})\n"
                    self._write_all(note.encode("utf-8", "replace"))
                    self._dropped_lines = 0
                self._write_all(data)
                _last_error = ""
            except OSError as error:
                self._dropped_lines += 1
                _last_error = error.strerror or type(error).__name__
                self._handle_write_error(error)
        return len(text)

    def is_private(self) -> bool:
        """Return True for a terminal, and for a file that only this user can read."""
        file_stat = os.fstat(self._fd)
        is_owner_only = file_stat.st_uid == os.geteuid() and not file_stat.st_mode & (
            stat.S_IRGRP | stat.S_IROTH
        )
        return os.isatty(self._fd) or (stat.S_ISREG(file_stat.st_mode) and is_owner_only)

    def _prepare_write(self, size: int) -> None:
        """Called before writing `size` bytes. Subclasses may rotate the file here."""

    def _handle_write_error(self, error: OSError) -> None:
        if error.errno in (errno.EPIPE, errno.EIO):
            # The pipe or terminal is permanently closed. Redirect to /dev/null, so that later
            # writes and Python's flush at exit succeed.
            null_fd = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
            os.dup2(null_fd, self._fd)
            os.close(null_fd)

    def _write_all(self, data: bytes) -> None:
        unwritten = memoryview(data)
        while unwritten:
            unwritten = unwritten[os.write(self._fd, unwritten) :]


class LogPipe(LogOutput):
    """A log output to another process, whose own log may be private."""

    def __init__(self, fd: int, *, is_private: bool) -> None:
        super().__init__(fd)
        self._is_private = is_private

    def is_private(self) -> bool:
        return self._is_private


class LogFile(LogOutput):
    """A log file at `path`, which is rotated when it reaches `ROTATE_BYTES`.

    The latest old file is `path.1`. Other programs may also move, remove or truncate the file. If
    it is gone, the next line creates a new one. Only the user of the node can read a new file,
    because a node logs the first secrets of its cluster.
    """

    def __init__(self, path: str) -> None:
        self.path = os.path.abspath(path)
        try:
            fd = self._open()
        except OSError:
            super().close()  # Otherwise the finalizer would try to close the missing descriptor.
            raise
        super().__init__(fd)

    def reopen(self) -> None:
        """Open the path again, for a log rotator that has moved the file."""
        with self._lock:
            fd = self._open()
            os.close(self._fd)
            self._fd = fd

    def rotate(self) -> None:
        """Rename the file to `path.1`, unless it was already moved, and open a new one."""
        with self._lock:
            # The processes of a host share the audit log. Closing the file ends this lock.
            try:
                fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return  # Another process is rotating the file.
            except OSError:
                pass  # This file system has no locks.
            if self._is_at_path() and os.fstat(self._fd).st_size:
                for number in range(ROTATED_FILES_MAX - 1, 0, -1):
                    with suppress(FileNotFoundError):
                        os.replace(f"{self.path}.{number}", f"{self.path}.{number + 1}")
                os.replace(self.path, f"{self.path}.1")
            self.reopen()

    def close(self) -> None:
        if not self.closed:
            os.close(self._fd)
        super().close()

    def _prepare_write(self, size: int) -> None:
        if not self._is_at_path():
            self.reopen()
        elif os.fstat(self._fd).st_size + size > ROTATE_BYTES:
            self.rotate()

    def _handle_write_error(self, error: OSError) -> None:
        """Keep the file open, because the next write may succeed."""

    def _is_at_path(self) -> bool:
        """Return whether the open file is still the one at `path`."""
        try:
            return os.path.samestat(os.stat(self.path), os.fstat(self._fd))
        except FileNotFoundError:
            return False

    def _open(self) -> int:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        return os.open(self.path, flags, 0o600)


txaio.use_twisted()
make_logger: Callable[..., Any] = vars(txaio)["make_logger"]
"""Return a logger that is named after the calling module. It is txaio's own function, because a
wrapper would name all loggers after this module."""


class RetryFailureLogger:
    """Logs the failures of a retried operation, suppressing repeats of the same error.

    `log_format` has a `why` field.
    """

    def __init__(self, logger: Any, log_format: str) -> None:
        self._logger = logger
        self._log_format = log_format
        self.last_error = ""
        """The error of the last attempt, or "" if it succeeded."""

    def record_failure(self, failure: Failure) -> None:
        reason = failure.getErrorMessage()
        if reason != self.last_error:
            self._logger.error(self._log_format, why=reason)
        self.last_error = reason

    def record_success(self) -> None:
        self.last_error = ""


Format = Literal["text", "json"]

_PER_REQUEST_NAMESPACES = ("twisted.python.log", "twisted.web.client", "twisted.web.http")
"""Namespaces in which Twisted logs a line for each request or connection."""

_ROUTINE_MESSAGE = re.compile(
    r"reactor class: |\S+ starting on \S+$|\(\S+ Port \S+ Closed\)$"
    r"|Main loop terminated|Server Shut Down"
)
"""Twisted's routine startup and shutdown messages."""

_LEGACY_KEYS = frozenset({"format", "isError", "message", "system", "time", "why", "failure"})
"""Fields that Twisted adds to an event for its old logging system."""

_ESCAPES = {code: f"\\x{code:02x}" for code in (*range(32), *range(127, 160))} | {
    ord("\n"): "\\n",
    ord("\r"): "\\r",
    ord("\t"): "\\t",
    0x2028: "\\u2028",
    0x2029: "\\u2029",
}


def level() -> str:
    return str(vars(txaio)["get_global_log_level"]())


def set_level(name: str) -> None:
    """Make all loggers drop events below this level."""
    vars(txaio)["set_global_log_level"](name)


def observer(out: IO[Any] | TextIOBase, format: Format, level: str) -> ILogObserver:
    """Return an observer that writes events of `level` and above to `out`.

    Twisted's own lines for each request or connection only appear at level debug and below.
    """
    global _is_private
    _is_private = isinstance(out, LogOutput) and out.is_private()
    set_level(level)  # Events that are dropped by the logger cost less than filtered ones.
    min_level = LogLevel.debug if level == "trace" else LogLevel.lookupByName(level)
    predicate = LogLevelFilterPredicate(defaultLogLevel=min_level)
    if min_level == LogLevel.info:
        for namespace in _PER_REQUEST_NAMESPACES:
            predicate.setLogLevelForNamespace(namespace, LogLevel.warn)
    format_event = as_json if format == "json" else as_text
    predicates: list[Any] = [predicate]
    if min_level >= LogLevel.info:
        predicates.append(_drop_routine_events)
    return cast(
        ILogObserver,
        FilteringLogObserver(FileLogObserver(cast(IO[Any], out), format_event), predicates),
    )


def _drop_routine_events(event: LogEvent) -> Any:
    """Filter out Twisted's routine startup and shutdown messages."""
    is_from_twisted = str(event.get("log_namespace", "")).startswith(("log_legacy", "twisted."))
    if is_from_twisted and not event.get("isError") and _ROUTINE_MESSAGE.match(formatEvent(event)):
        return PredicateResult.no
    return PredicateResult.maybe


def open_file(path: str, call_from_signal: Callable[[Callable[[], None]], object]) -> LogFile:
    """Return the log file at `path`. SIGUSR1 rotates it, as it does with twistd's own log files."""
    file = LogFile(path)
    if not signal.getsignal(signal.SIGUSR1):
        signal.signal(signal.SIGUSR1, lambda *_: call_from_signal(file.rotate))
    return file


def open_stdout() -> LogOutput:
    """Return standard output, or /dev/null if the process was started without standard output."""
    if sys.stdout is None:
        return LogOutput(os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC))
    return LogOutput(sys.stdout.fileno())


def as_text(event: LogEvent) -> str:
    """Return one event as a line of text. Commands and a traceback follow on indented lines."""
    line = (
        f"{_format_time(event)} {_format_level(event):<8} "
        f"{_format_message(event).translate(_ESCAPES)}\n"
    )
    rows = (*event.get("commands", ()), *_format_traceback(event).splitlines())
    continuation = "".join(f"    {row.translate(_ESCAPES)}\n" for row in rows)
    return (line + continuation).encode("utf-8", "backslashreplace").decode("utf-8")


def as_json(event: LogEvent) -> str:
    """Return one event as a JSON object on a line. `fields` has the values it was logged with."""
    record: dict[str, Any] = {
        "time": _format_time(event),
        "level": _format_level(event),
        "logger": str(event.get("log_namespace", "")),
        "message": _format_message(event),
    }
    fields = {
        key: value
        for key, value in sorted(event.items())
        if not key.startswith("log_") and key not in _LEGACY_KEYS and _is_json_scalar(value)
    }
    if fields:
        record["fields"] = fields
    if commands := event.get("commands"):
        record["commands"] = list(commands)
    if trace := _format_traceback(event):
        record["traceback"] = trace
    return json.dumps(record) + "\n"


def _format_time(event: LogEvent) -> str:
    moment = datetime.fromtimestamp(event.get("log_time", 0.0), UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _format_level(event: LogEvent) -> str:
    return str(event.get("log_level", LogLevel.info).name)


def _format_message(event: LogEvent) -> str:
    message = formatEvent(event)
    if "log_failure" in event and not message:
        failure = event["log_failure"]
        return f"{failure.type.__name__}: {failure.getErrorMessage()}"
    return message


def _format_traceback(event: LogEvent) -> str:
    failure = event.get("log_failure")
    if failure is None:
        return ""
    try:
        return str(failure.getTraceback()).rstrip()
    except Exception:
        return "(the traceback cannot be shown)"


def _is_json_scalar(value: object) -> bool:
    if isinstance(value, float):
        return math.isfinite(value)
    return value is None or isinstance(value, str | int)
