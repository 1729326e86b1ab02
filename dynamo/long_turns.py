"""Finds functions that block the reactor for too long.

The reactor runs one function at a time. While one of them runs, all clients, peers and timers wait.
Each function that takes longer than `LIMIT_S` is counted by its name in the metric
`dynamo_long_turns_total`. One that takes longer than `LOGGED_S` is logged, at most once a minute.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

from dynamo.log import make_logger

LIMIT_S = 0.010
LOGGED_S = 0.1
"""Shorter turns are only counted."""

LOG_EVERY_S = 60.0
NAMES_MAX = 100
"""Names that are counted. Further ones are counted together as "others"."""

log = make_logger()
counts: Counter[str] = Counter()
"""The number of long turns since the process started, by the name of what ran."""
_label = [""]


def running(name: str) -> None:
    """Set the name under which the present turn is counted, if the function's name says too
    little."""
    _label[0] = name


class TurnWatch:
    """A stopwatch for every turn of `reactor`. `seconds` is a monotonic clock."""

    def __init__(self, reactor: Any, seconds: Callable[[], float] = time.perf_counter) -> None:
        self._reactor = reactor
        self._seconds = seconds
        self._log_from = 0.0
        self._unlogged = 0

    def start(self) -> None:
        """Begin to measure."""
        # Twisted has no hook for this, so two of the reactor's methods are wrapped.
        reactor, seconds, note = self._reactor, self._seconds, self._note
        run_calls = reactor.runUntilCurrent

        def timed_calls() -> None:
            due = (*reactor.threadCallQueue[:1], *reactor._pendingTimedCalls[:1])
            _label[0] = ""
            began = seconds()
            run_calls()
            took = seconds() - began
            if took > LIMIT_S:
                note(_label[0] or _name_of_call(due), took)

        reactor.runUntilCurrent = timed_calls
        if not hasattr(reactor, "_doReadOrWrite"):
            return
        read_or_write = reactor._doReadOrWrite

        def timed_socket(selectable: Any, *arguments: Any) -> None:
            _label[0] = ""
            began = seconds()
            read_or_write(selectable, *arguments)
            took = seconds() - began
            if took > LIMIT_S:
                what = getattr(selectable, "protocol", None) or selectable
                note(_label[0] or type(what).__name__, took)

        reactor._doReadOrWrite = timed_socket
        if type(reactor).__name__ == "EPollReactor":
            reactor.doIteration = partial(_poll, reactor)

    def _note(self, name: str, took: float) -> None:
        counts[name if name in counts or len(counts) < NAMES_MAX else "others"] += 1
        now = self._seconds()
        if now < self._log_from or took < LOGGED_S:
            self._unlogged += 1
            return
        self._log_from = now + LOG_EVERY_S
        more = f" Other long calls since the last such message: {self._unlogged}."
        log.info(
            "{name} took {ms} ms, and the node could not answer anybody meanwhile.{more}",
            ms=round(took * 1000),
            name=name,
            more=more if self._unlogged else "",
        )
        self._unlogged = 0


def _poll(reactor: Any, timeout: float | None) -> None:
    """Wait for sockets and serve them, as `EPollReactor.doPoll` does.

    That method also builds a context for Twisted's old log around each event. This node's log does
    not use it, and it takes a twentieth of the time of a small request.
    """
    sockets = reactor._selectables
    events = reactor._poller.poll(timeout, len(sockets))
    for ready, number, event in [(sockets.get(n), n, event) for n, event in events]:
        # An earlier event may have closed the socket, and a new one may have got its number.
        if ready is not None and sockets.get(number) is ready:
            reactor._doReadOrWrite(ready, number, event)


def _name_of_call(due: tuple[Any, ...]) -> str:
    """Return the name of the first function in `due`. Its items are calls from threads, which are
    tuples, and timers."""
    for call in due:
        # A timer that has run, or was cancelled, may have no function any more.
        function = call[0] if isinstance(call, tuple) else getattr(call, "func", None)
        if function is not None:
            function = getattr(function, "func", function)  # of a partial
            return str(getattr(function, "__qualname__", type(function).__name__))
    return "timers"
