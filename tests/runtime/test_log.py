"""The log has one line for each event, filters by level, and cannot be forged by a client."""

import io
import json
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from twisted.logger import Logger, LogLevel, LogPublisher
from twisted.python.failure import Failure

from dynamo import log

NOON = 1_700_000_000.25


@pytest.fixture(autouse=True)
def _level_of_others() -> Iterator[None]:
    """Restore the log level after each test, because the process has only one."""
    before = log.level()
    yield
    log.set_level(before)


def event(text: str, level: str = "info", **more: Any) -> dict[str, Any]:
    return {
        "log_time": NOON,
        "log_level": LogLevel.lookupByName(level),
        "log_namespace": "dynamo.kernel.membership",
        "log_format": text,
        **more,
    }


def failure() -> Failure:
    try:
        raise ValueError("too\nbad")
    except ValueError:
        return Failure()


def test_a_text_line_has_time_level_and_message() -> None:
    """The time is in UTC, with milliseconds."""
    line = log.as_text(event("{peer} is suspect", "warn", peer="n2"))
    assert line == "2023-11-14T22:13:20.250Z warn     n2 is suspect\n"


def test_a_client_cannot_forge_a_text_line() -> None:
    """Line ends, control characters and lone surrogates are escaped."""
    line = log.as_text(event("no file {key}", key="a\nb\r\x1b[31m\u2028\x85\udcff\x00"))
    assert line.endswith(r" no file a\nb\r\x1b[31m\u2028\x85\udcff\x00" + "\n")
    assert len(line.splitlines()) == 1


def test_a_text_line_is_followed_by_an_indented_traceback() -> None:
    """So no line of the traceback can be taken for another event."""
    first, *rest = log.as_text(event("it broke", "critical", log_failure=failure())).splitlines()
    assert first.endswith("critical it broke")
    assert rest
    assert all(row.startswith("    ") for row in rest)
    assert "ValueError: too" in "".join(rest)
    bare = log.as_text(event("", "critical", log_failure=failure()))
    assert bare.splitlines()[0].endswith(r"critical ValueError: too\nbad")


def test_a_json_line_is_one_object() -> None:
    """Simple values of the event become fields. Others appear only in the message."""
    line = log.as_json(
        event("{peer} is {thing}", "error", peer="n2", thing=object, wait=0.5, odd=float("nan"))
    )
    assert line.count("\n") == 1
    assert json.loads(line) == {
        "time": "2023-11-14T22:13:20.250Z",
        "level": "error",
        "logger": "dynamo.kernel.membership",
        "message": "n2 is <class 'object'>",
        "fields": {"peer": "n2", "wait": 0.5},
    }


def test_a_json_line_can_hold_any_text() -> None:
    """Line ends, surrogates and tracebacks do not break it in two."""
    line = log.as_json(event("{key}", key="a\n\u2028\udcff", log_failure=failure()))
    assert len(line.splitlines()) == 1
    record = json.loads(line)
    assert record["message"] == "a\n\u2028\udcff"
    assert "ValueError: too" in record["traceback"]


@pytest.mark.parametrize(
    ("level", "seen"),
    [
        ("critical", "critical"),
        ("error", "critical error"),
        ("warn", "critical error warn"),
        ("info", "critical error warn info"),
        ("debug", "critical error warn info debug"),
        ("trace", "critical error warn info debug"),
    ],
)
def test_the_level_filters_events(level: str, seen: str) -> None:
    """Twisted's own loggers obey it too."""
    out = io.StringIO()
    publisher = LogPublisher(log.observer(out, "text", level))
    logger = Logger("anything", observer=publisher)
    for name in ("critical", "error", "warn", "info", "debug"):
        logger.emit(LogLevel.lookupByName(name), "said")
    assert [line.split()[1] for line in out.getvalue().splitlines()] == seen.split()


@pytest.mark.parametrize(("level", "count"), [("info", 2), ("debug", 5)])
def test_twisteds_lines_about_each_start_are_left_out(level: str, count: int) -> None:
    """A person who starts a node for the first time reads all lines."""
    out = io.StringIO()
    publisher = LogPublisher(log.observer(out, "text", level))
    for text, source in (
        ("Site starting on 8001", "log_legacy"),
        ("(TCP Port 8001 Closed)", "log_legacy"),
        ("Main loop terminated.", "twisted.application.app.AppLogger"),
        ("Received SIGTERM, shutting down.", "twisted.internet.base"),
        ("n1 starting on 8001", "dynamo.node"),
    ):
        publisher({**event(text), "log_namespace": source})
    assert len(out.getvalue().splitlines()) == count


def test_the_level_also_filters_loggers_from_make_logger() -> None:
    """The logger may have been made before the level was set."""
    out = io.StringIO()
    early = log.make_logger(observer=LogPublisher(log.observer(out, "text", "warn")))
    early.info("dropped")
    early.warn("kept {n}", n=1)
    log.set_level("debug")
    early.debug("dropped by the observer")
    assert [line.split(" ", 1)[1] for line in out.getvalue().splitlines()] == ["warn     kept 1"]


@pytest.mark.parametrize(("level", "lines"), [("info", 0), ("debug", 1)])
def test_requests_are_logged_only_at_debug_level(level: str, lines: int) -> None:
    """Twisted logs a line for each request."""
    out = io.StringIO()
    publisher = LogPublisher(log.observer(out, "text", level))
    Logger("twisted.python.log", observer=publisher).info("GET / HTTP/1.1")
    assert len(out.getvalue().splitlines()) == lines


def test_a_signal_rotates_the_log_file(tmp_path: Path) -> None:
    """SIGUSR1 starts a new file, by a call in the reactor. An existing signal handler is
    not replaced."""
    calls: list[Any] = []
    before = signal.signal(signal.SIGUSR1, signal.SIG_DFL)
    try:
        file = log.open_file(str(tmp_path / "n.log"), calls.append)
        log.as_text(event("x"))
        log.observer(file, "text", "info")(event("first"))
        signal.raise_signal(signal.SIGUSR1)
        calls[0]()
        mine = signal.getsignal(signal.SIGUSR1)
        log.open_file(str(tmp_path / "m.log"), calls.append)
        assert signal.getsignal(signal.SIGUSR1) is mine
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert "first" in (tmp_path / "n.log.1").read_text()
    assert (tmp_path / "n.log").read_text() == ""
