"""Captures the simulated nodes' logs into the trace.

Tracebacks, unhandled errors and critical messages are violations, except for a refusal to start.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from twisted.logger import (
    ILogObserver,
    LogEvent,
    LogLevel,
    LogPublisher,
    formatEvent,
    globalLogBeginner,
    globalLogPublisher,
)
from zope.interface import provider

from dynamo import log
from sim.world.reactor import current_machine
from sim.world.tally import InvariantTally
from sim.world.world import World

INVARIANT = "log"
TRACEBACK_LINES = 6
_REFUSALS = ("cannot start",)
"""Tolerated critical messages. A node with a broken disk may refuse to start."""
_ADDRESS = re.compile(r" at 0x[0-9a-f]+")


def silence_logs() -> None:
    """Suppress console logging. Call once per process."""
    globalLogBeginner.beginLoggingTo([LogPublisher()], redirectStandardIO=False)
    sys.unraisablehook = _report_unraisable


def _report_unraisable(unraisable: sys.UnraisableHookArgs) -> None:
    """Report unraisable errors, except from finalizing a killed node's suspended downloads."""
    if "asynchronous generator is already running" not in str(unraisable.exc_value):
        sys.__unraisablehook__(unraisable)


@contextmanager
def watching_logs(
    world: World, tally: InvariantTally, *, has_duplicates: bool = False
) -> Iterator[None]:
    """Trace and check all log events while the context is active.

    With `has_duplicates`, a node may yield to another one of its name.
    """
    refusals = (*_REFUSALS, "This node serves no more requests.") if has_duplicates else _REFUSALS

    @provider(ILogObserver)
    def observe(event: LogEvent) -> None:
        level = event.get("log_level", LogLevel.info)
        is_dynamo_event = str(event.get("log_namespace", "")).startswith(("dynamo", "sim."))
        if level < (LogLevel.info if is_dynamo_event else LogLevel.warn):
            return
        if is_dynamo_event and _is_from_finalization(event):
            return
        source = current_machine[0] or "sim"
        message = _format_event(event)
        world.trace.add(source, f"log {level.name}: {message}")
        is_alarm = level is LogLevel.critical and not any(
            refusal in message for refusal in refusals
        )
        if event.get("log_failure") is not None or is_alarm:
            tally.record_violation(INVARIANT, world.elapsed(), f"{source}: {message}")

    previous_level = log.level()
    log.set_level("info")
    globalLogPublisher.addObserver(observe)
    try:
        yield
    finally:
        globalLogPublisher.removeObserver(observe)
        log.set_level(previous_level)


def _is_from_finalization(event: LogEvent) -> bool:
    """Return True for an error of a killed node, whose collected coroutine has released a lock."""
    failure = event.get("log_failure")
    is_closing = failure is not None and isinstance(failure.value.__context__, GeneratorExit)
    return is_closing and not current_machine[0]


def _format_event(event: LogEvent) -> str:
    """Format a log event on one line, including any exception and its innermost frames."""
    message = formatEvent(event)
    failure = event.get("log_failure")
    if failure is not None:
        rows = str(failure.getTraceback()).strip().splitlines()
        frames = [row.strip() for row in rows if row.strip().startswith("File ")]
        inner_frames = [
            row.replace('"', "").split("/dynamo/")[-1] for row in frames[-TRACEBACK_LINES:]
        ]
        message += (
            f" [{failure.type.__name__}: {failure.getErrorMessage()}] at {'; '.join(inner_frames)}"
        )
    return _ADDRESS.sub("", " ".join(message.split()))
