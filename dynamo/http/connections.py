"""The connections of one port, and the choice of which to close if there are too many.

- If there are too many connections, those that have been idle longest are closed first.
- If no connection is idle, or memory is short, clients that stall in the middle of a request are
  broken off. The one that has stalled longest is the first. A client that only waits for a busy
  reactor does not stall.
- If nothing can be closed, the new client is a *guest*. It may ask for the node's health, and gets
  503 for everything else.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from heapq import nsmallest
from operator import itemgetter
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.runtime.byte_source import LARGE_READ

CONNECTIONS = 10_000
GUESTS_MAX = 64
"""Guests beyond the limit of connections. If there are more, new connections are closed at once."""

AT_ONCE = 16
"""Clients that are broken off in one turn of the reactor, at most, because each takes some time."""

IDLE_PART = 64
"""A search closes 1/64 of the allowed connections, so that not every new client costs a search."""

STALLED_S = 0.25
"""A client may be broken off if it has made no progress for this long and others need its room."""

SLOW_S = 1.0
"""If others have waited long for memory, a client that does make progress may also be broken off,
provided that this node has waited for it this long."""

LOOK_S = 0.1
"""Seconds until all connections may be searched again, unless a search has closed idle ones."""


class Connection(Protocol):
    """A client's connection, as far as `Connections` needs to know it."""

    key_id: str
    """The access key that the client has proved, or ""."""

    @property
    def counted(self) -> int:
        """Bytes of this connection that are counted in the port's memory budget."""

    @property
    def is_busy(self) -> bool:
        """True while a request is being handled."""

    def idle_since(self) -> float | None:
        """Return the time since which the connection is unused, or None if it is in use."""

    def stalled_since(self, slow: bool) -> float | None:
        """Return since when the client has made no progress, or None if nothing is expected."""

    def is_client_ahead(self) -> bool:
        """Return True if the client only seems to stall, because this node is behind."""

    def give_up(self) -> None:
        """Give up on a client that stalls."""

    def close_now(self) -> None:
        """Close an unused connection in this turn of the reactor."""

    def close_when_done(self) -> None:
        """Close after the response to the current request, or at once if there is none."""

    def abort(self) -> None:
        """Break off the connection."""


class Connections:
    """The open connections of some ports, at most `limit` besides guests."""

    def __init__(self, clock: IReactorTime, limit: int = CONNECTIONS) -> None:
        self.limit = limit
        self.open: dict[Connection, None] = {}
        """The open connections in the order in which they were made."""
        self.closed_idle = 0
        self.broken_off = 0
        self.turned_away = 0
        self._clock = clock
        self._look_at = 0.0
        self._emptied: list[Deferred[None]] = []
        self._stalled: deque[Connection] = deque()
        """Stalled clients that the last search found, to be broken off in this order."""
        self._search_at = {False: 0.0, True: 0.0}
        self._of_keys: dict[str, dict[Connection, None]] = {}
        """The connections whose clients have proved an access key, by the key's id."""

    def add(self, channel: Connection) -> bool:
        """Add a new connection. If there are too many, close others, which are idle or stalled.

        Return False if none could be closed, so that the new client is only a guest.
        """
        self.open[channel] = None
        if len(self.open) <= self.limit:
            return True
        now = self._clock.seconds()
        if now >= self._look_at:
            if self._close_idle(channel) or self._break_off(1, now):
                return True
            self._look_at = now + LOOK_S
        self.turned_away += 1
        if len(self.open) > self.limit + GUESTS_MAX:
            channel.abort()
        return False

    def add_silent(self, channel: Connection) -> None:
        """Add a new connection on which nothing has arrived yet. If there are too many, close idle
        ones.

        Nobody is broken off for it. That is left to `add`, which is called for the same client as
        soon as it sends something.
        """
        self.open[channel] = None
        if len(self.open) <= self.limit:
            return
        if self._clock.seconds() >= self._look_at and self._close_idle(channel):
            return
        if len(self.open) > self.limit + GUESTS_MAX:
            self.turned_away += 1
            channel.abort()

    def remove(self, channel: Connection) -> None:
        """Forget a connection that is closed."""
        self.open.pop(channel, None)
        self.assign(channel, "")
        if not self.open and self._emptied:
            emptied, self._emptied = self._emptied, []
            for waiting in emptied:
                waiting.callback(None)

    def when_empty(self) -> Deferred[None]:
        """Return a Deferred that fires when no connection is open."""
        emptied: Deferred[None] = Deferred()
        if self.open:
            self._emptied.append(emptied)
        else:
            emptied.callback(None)
        return emptied

    def assign(self, channel: Connection, key_id: str) -> None:
        """Count a connection for the access key that its client has proved, "" for none."""
        if channel.key_id == key_id:
            return
        before = self._of_keys.get(channel.key_id, {})
        before.pop(channel, None)
        if not before:
            self._of_keys.pop(channel.key_id, None)
        channel.key_id = key_id
        if key_id:
            self._of_keys.setdefault(key_id, {})[channel] = None

    def of_key(self, key_id: str) -> Collection[Connection]:
        """Return the connections that count for an access key."""
        return self._of_keys.get(key_id, {})

    def make_room_for(self, key_id: str, most: int) -> bool:
        """Close an idle connection of an access key if it has more than `most`.

        Return False if none of them is idle.
        """
        held = self.of_key(key_id)
        if len(held) <= most:
            return True
        idle = next((channel for channel in held if channel.idle_since() is not None), None)
        if idle is None:
            return False
        self.remove(idle)
        idle.close_now()
        self.closed_idle += 1
        return True

    def relieve(self, size: int, harsh: bool) -> None:
        """Free `size` bytes of memory, if possible, by breaking off stalled clients.

        If there are none and `harsh` is set, break off slow clients.
        """
        now = self._clock.seconds()
        if not self._break_off(size, now) and harsh:
            self._break_off(size, now, slow=True)

    def _close_idle(self, newcomer: Connection) -> bool:
        """Close the connections that have been idle longest. Return False if none is idle."""
        idle = [
            (since, channel)
            for channel in self.open
            if (since := channel.idle_since()) is not None and channel is not newcomer
        ]
        found = nsmallest(max(1, self.limit // IDLE_PART), idle, key=itemgetter(0))
        for _, channel in found:
            self.remove(channel)
            channel.close_now()
        self.closed_idle += len(found)
        return bool(found)

    def _break_off(self, size: int, now: float, slow: bool = False) -> bool:
        """Break off the clients that have stalled longest, until `size` bytes are free.

        Stop at `AT_ONCE` clients. If `slow`, include clients that make progress. Return False if no
        client was broken off.
        """
        latest = now - (SLOW_S if slow else STALLED_S)
        if not self._stalled and now >= self._search_at[slow]:
            self._search_at[slow] = now + LOOK_S
            found = [
                (since, channel)
                for channel in self.open
                if (since := channel.stalled_since(slow)) is not None and since <= latest
            ]
            found.sort(key=itemgetter(0))
            self._stalled.extend(channel for _, channel in found)
        freed = broken = 0
        while self._stalled and freed < size and broken < AT_ONCE:
            channel = self._stalled.popleft()
            since = channel.stalled_since(slow) if channel in self.open else None
            if since is not None and since <= latest and not channel.is_client_ahead():
                freed += channel.counted + (LARGE_READ if channel.is_busy else 0)
                broken += 1
                channel.give_up()
        self.broken_off += broken
        return broken > 0
