"""The latest events of a node, from which each client gets those that it has not seen.

There are two kinds of events. A *notice*, such as the death of a member, is kept until there are
`KEPT` newer ones. A *state*, such as that of one member, replaces the older state of the same
thing. So the log stays small, and a client that was away or slow gets each present state once.
"""

from __future__ import annotations

from collections import deque

import attrs

KEPT = 1000
"""Notices that the log keeps."""


@attrs.frozen
class Event:
    """A notice, or the new state of a thing."""

    number: int
    """Position of the event in the log. Each event has a higher number than those before."""

    kind: str
    data: bytes
    """Content of the event as JSON."""

    at: float = 0.0
    """Time of a notice, in seconds since the epoch."""


class EventLog:
    """The latest events in their order. The first event has the number 1."""

    def __init__(self, kept: int = KEPT) -> None:
        self.last = 0
        """Number of the latest event."""
        self._first_whole = 0
        """A client that has seen this number or a later one can get all that it missed."""
        self._kept = kept
        self._notices: deque[Event] = deque()
        self._states: dict[tuple[str, str], Event] = {}
        """By kind and name of the thing, its state. The order is that of the numbers."""

    def add_notice(self, kind: str, data: bytes, at: float = 0.0) -> None:
        """Add an event that happened, and forget the oldest one if there are too many."""
        self._notices.append(self._next(kind, data, at))
        if len(self._notices) > self._kept:
            self._first_whole = max(self._first_whole, self._notices.popleft().number)

    def set_state(self, kind: str, name: str, data: bytes) -> None:
        """Replace the state of a thing. Do nothing if it is unchanged."""
        known = self._states.get((kind, name))
        if known is None or known.data != data:
            self._states.pop((kind, name), None)
            self._states[kind, name] = self._next(kind, data)

    def remove_state(self, kind: str, name: str) -> None:
        """Forget a thing that exists no more. All clients then have to begin anew."""
        if self._states.pop((kind, name), None) is not None:
            self.last += 1
            self._first_whole = self.last

    def after(self, number: int) -> list[Event] | None:
        """Return the events after a number, in their order.

        Return None if some of them are forgotten, or if no event had this number yet.
        """
        if not self._first_whole <= number <= self.last:
            return None
        found: list[Event] = []
        for events in (self._notices, self._states.values()):
            for event in reversed(events):
                if event.number <= number:
                    break
                found.append(event)
        return sorted(found, key=_number)

    def states(self) -> list[Event]:
        """Return the present states, in the order in which they were set."""
        return list(self._states.values())

    def latest_notices(self, count: int) -> list[Event]:
        """Return so many notices, the latest first.

        Those that other nodes report may come late, so the order is not that of the numbers.
        """
        return sorted(self._notices, key=lambda e: (e.at, e.number), reverse=True)[:count]

    def _next(self, kind: str, data: bytes, at: float = 0.0) -> Event:
        self.last += 1
        return Event(self.last, kind, data, at)


def _number(event: Event) -> int:
    return event.number
