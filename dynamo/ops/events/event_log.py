"""A bounded in-memory event log that clients can resume from.

A *notice*, such as a member failure, is kept until there are `NOTICES_MAX` newer ones. A *state*
event replaces the previous state of the same subject. So the log stays small, and a slow or
reconnecting client receives each current state once.
"""

from collections import deque

import attrs

from dynamo.api.limits import NOTICES_MAX


@attrs.frozen
class Event:
    """A notice or a state update."""

    number: int
    """The sequence number in the log."""

    kind: str
    data: bytes
    """Content of the event as JSON."""

    occurred_at: float = 0.0
    """Time of a notice, in seconds since the epoch."""


class EventLog:
    """Recent events, numbered from 1."""

    def __init__(self, capacity: int = NOTICES_MAX) -> None:
        self.last_number = 0
        self._first_resumable = 0
        """The lowest sequence number from which a client can resume without gaps."""
        self._capacity = capacity
        self._notices: deque[Event] = deque()
        self._states: dict[tuple[str, str], Event] = {}
        """The current state events by (kind, name), in sequence order."""

    def add_notice(self, kind: str, data: bytes, occurred_at: float = 0.0) -> None:
        """Append a notice, evicting the oldest if the log is full."""
        self._notices.append(self._make_event(kind, data, occurred_at))
        if len(self._notices) > self._capacity:
            self._first_resumable = max(self._first_resumable, self._notices.popleft().number)

    def set_state(self, kind: str, name: str, data: bytes) -> None:
        """Record a subject's state, unless it is unchanged."""
        current = self._states.get((kind, name))
        if current is None or current.data != data:
            self._states.pop((kind, name), None)
            self._states[kind, name] = self._make_event(kind, data)

    def remove_state(self, kind: str, name: str) -> None:
        """Remove a subject's state. This forces all clients to resynchronize."""
        if self._states.pop((kind, name), None) is not None:
            self.last_number += 1
            self._first_resumable = self.last_number

    def events_after(self, number: int) -> list[Event] | None:
        """Return the events after `number`, or None if it is unknown or some were evicted."""
        if not self._first_resumable <= number <= self.last_number:
            return None
        newer_events: list[Event] = []
        for events in (self._notices, self._states.values()):
            for event in reversed(events):
                if event.number <= number:
                    break
                newer_events.append(event)
        return sorted(newer_events, key=lambda event: event.number)

    def states(self) -> list[Event]:
        """Return the current states in sequence order."""
        return list(self._states.values())

    def latest_notices(self, count: int) -> list[Event]:
        """Return the newest `count` notices by timestamp, since remote ones may arrive late."""
        notices = sorted(
            self._notices, key=lambda event: (event.occurred_at, event.number), reverse=True
        )
        return notices[:count]

    def _make_event(self, kind: str, data: bytes, occurred_at: float = 0.0) -> Event:
        self.last_number += 1
        return Event(self.last_number, kind, data, occurred_at)
