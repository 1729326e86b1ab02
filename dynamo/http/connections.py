"""Connection limits and load shedding.

- Above the limit, the longest-idle connections are closed first.
- If none is idle, or memory is low, clients stalled in mid-request are disconnected, longest stall
  first. Waiting for a busy reactor does not count as a stall.
- If nothing can be closed, the new connection is a *guest*: it may call health endpoints, and gets
  503 for everything else.
"""

from collections import deque
from collections.abc import Collection
from heapq import nsmallest
from operator import itemgetter
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.runtime.byte_source import LARGE_READ

CONNECTIONS_MAX = 10_000
GUESTS_MAX = 64
"""Connections accepted above the limit, for health checks only. Any more are aborted."""

EVICTIONS_MAX = 16
"""Maximum number of clients disconnected per reactor iteration."""

IDLE_SCAN_DIVISOR = 64
"""To amortize its cost, a scan evicts up to `limit // IDLE_SCAN_DIVISOR` idle connections."""

STALLED_S = 0.25
"""A client that has been stalled this long may be disconnected under load."""

SCAN_INTERVAL_S = 0.1
"""Minimum interval between scans of all connections, unless the last scan closed idle ones."""

ANONYMOUS_KEY = ",anonymous"
ADMIN_KEY = ",admin"
"""These stand in for the clients without an access key. No real id has a comma."""


class Connection(Protocol):
    """The interface that `ConnectionTracker` requires of a client connection."""

    key_id: str
    """The access key that the connection is charged to, or ""."""

    @property
    def charged_bytes(self) -> int:
        """Bytes charged to the port's memory budget."""

    @property
    def is_busy(self) -> bool:
        """True while a request is being handled."""

    def idle_since(self) -> float | None:
        """Return when the connection became idle, or None if it is in use."""

    def stalled_since(self) -> float | None:
        """Return from when the client counts as stalled, or None if not waiting for the client."""

    def is_client_ahead(self) -> bool:
        """Return True if an apparent stall is caused by the server, not by the client."""

    def evict(self) -> None:
        """Disconnect a stalled client."""

    def close_now(self) -> None:
        """Close an idle connection synchronously."""

    def close_when_done(self) -> None:
        """Close after the current response, or immediately if idle."""

    def abort(self) -> None:
        """Reset the connection, discarding unsent data."""


class ConnectionTracker:
    """The open connections of one or more ports, with a shared `limit`."""

    def __init__(self, clock: IReactorTime, limit: int = CONNECTIONS_MAX) -> None:
        self.limit = limit
        self.open: dict[Connection, None] = {}
        """Open connections, oldest first."""
        self.idle_closed_count = 0
        self.evicted_count = 0
        self.rejected_count = 0
        self._clock = clock
        self._scan_at = 0.0
        self._empty_waiters: list[Deferred[None]] = []
        self._stalled: deque[Connection] = deque()
        """Stalled clients found by the last scan, in eviction order."""
        self._search_at = 0.0
        self._by_key: dict[str, dict[Connection, None]] = {}
        """Authenticated connections by access key id."""
        self._key_scan_at: dict[str, float] = {}
        """When a key that had no idle connection may be scanned again."""

    def add(self, channel: Connection) -> bool:
        """Register a connection, evicting idle or stalled ones if over the limit.

        Return False if none could be evicted; the new connection then serves only health checks.
        """
        self.open[channel] = None
        if len(self.open) <= self.limit:
            return True
        now = self._clock.seconds()
        if now >= self._scan_at:
            if self._close_idle(channel) or self._evict_stalled(1, now):
                return True
            self._scan_at = now + SCAN_INTERVAL_S
        self.rejected_count += 1
        if len(self.open) > self.limit + GUESTS_MAX:
            channel.abort()
        return False

    def add_silent(self, channel: Connection) -> None:
        """Register a connection that has sent nothing yet, evicting only idle connections.

        `add` is called for the same client when its first byte arrives.
        """
        self.open[channel] = None
        if len(self.open) <= self.limit:
            return
        if self._clock.seconds() >= self._scan_at and self._close_idle(channel):
            return
        if len(self.open) > self.limit + GUESTS_MAX:
            self.rejected_count += 1
            channel.abort()

    def remove(self, channel: Connection) -> None:
        self.open.pop(channel, None)
        self.assign_key(channel, "")
        if not self.open and self._empty_waiters:
            waiters, self._empty_waiters = self._empty_waiters, []
            for waiter in waiters:
                waiter.callback(None)

    def when_empty(self) -> Deferred[None]:
        """Return a Deferred that fires when no connection is open."""
        waiter: Deferred[None] = Deferred()
        if self.open:
            self._empty_waiters.append(waiter)
        else:
            waiter.callback(None)
        return waiter

    def assign_key(self, channel: Connection, key_id: str) -> None:
        """Attribute a connection to an authenticated access key, or to none if `key_id` is ""."""
        if channel.key_id == key_id:
            return
        previous_channels = self._by_key.get(channel.key_id, {})
        previous_channels.pop(channel, None)
        if not previous_channels:
            self._by_key.pop(channel.key_id, None)
            self._key_scan_at.pop(channel.key_id, None)
        channel.key_id = key_id
        if key_id:
            self._by_key.setdefault(key_id, {})[channel] = None

    def list_by_key(self, key_id: str) -> Collection[Connection]:
        return self._by_key.get(key_id, {})

    def enforce_key_limit(self, key_id: str, key_limit: int) -> bool:
        """Close a connection if an access key is over its limit. Return False if all are in use.

        Anonymous clients are strangers to each other, so a stalled one has to make room too.
        """
        channels = self.list_by_key(key_id)
        if len(channels) <= key_limit:
            return True
        now = self._clock.seconds()
        if now < self._key_scan_at.get(key_id, now):
            return False
        for channel in channels:
            if channel.idle_since() is not None:
                self.remove(channel)
                channel.close_now()
                self.idle_closed_count += 1
                return True
            if key_id == ANONYMOUS_KEY and _is_stalled(channel, now):
                self.assign_key(channel, "")
                channel.evict()
                self.evicted_count += 1
                return True
        self._key_scan_at[key_id] = now + SCAN_INTERVAL_S
        return False

    def free_memory(self, size: int) -> None:
        """Disconnect stalled clients to free `size` bytes."""
        self._evict_stalled(size, self._clock.seconds())

    def _close_idle(self, newcomer: Connection) -> bool:
        """Close the connections that have been idle longest. Return False if none is idle."""
        idle_channels = [
            (since, channel)
            for channel in self.open
            if (since := channel.idle_since()) is not None and channel is not newcomer
        ]
        longest_idle = nsmallest(
            max(1, self.limit // IDLE_SCAN_DIVISOR), idle_channels, key=itemgetter(0)
        )
        for _, channel in longest_idle:
            self.remove(channel)
            channel.close_now()
        self.idle_closed_count += len(longest_idle)
        return bool(longest_idle)

    def _evict_stalled(self, size: int, now: float) -> bool:
        """Disconnect up to `EVICTIONS_MAX` clients, longest stall first, to free `size` bytes.

        Return True if any was disconnected.
        """
        cutoff = now - STALLED_S
        if not self._stalled and now >= self._search_at:
            self._search_at = now + SCAN_INTERVAL_S
            stalled_channels = [
                (since, channel)
                for channel in self.open
                if (since := channel.stalled_since()) is not None and since <= cutoff
            ]
            stalled_channels.sort(key=itemgetter(0))
            self._stalled.extend(channel for _, channel in stalled_channels)
        freed_bytes = evicted_count = 0
        while self._stalled and freed_bytes < size and evicted_count < EVICTIONS_MAX:
            channel = self._stalled.popleft()
            if channel in self.open and _is_stalled(channel, now):
                freed_bytes += channel.charged_bytes + (LARGE_READ if channel.is_busy else 0)
                evicted_count += 1
                channel.evict()
        self.evicted_count += evicted_count
        return evicted_count > 0


def _is_stalled(channel: Connection, now: float) -> bool:
    since = channel.stalled_since()
    return since is not None and since <= now - STALLED_S and not channel.is_client_ahead()
