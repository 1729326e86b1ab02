"""A simulated TCP connection in one direction, which delivers all bytes in order.

The bytes that an end writes in one turn form one segment. A segment may arrive in two pieces. If
the link is blocked, the segments wait, and after `GIVE_UP_S` the sender learns that the connection
is lost. If the buffer of the far end is full, they wait for as long as necessary.
"""

from __future__ import annotations

from typing import Any, Protocol

from twisted.internet.error import ConnectionLost

from dynamo.sim.world.network import GIVE_UP_S, Machine, Network

WINDOW_BYTES = 256 * 1024
"""Size of a receive buffer. A sender is asked to pause if more bytes than this are on the way or
unread."""

SPLIT = 0.01
"""Share of the segments that arrive in two pieces."""

FIN, RESET = object(), object()
"""Marks at the end of a stream. `FIN` means that its writer has closed it. `RESET` means that the
connection was aborted or does not exist."""


class Side(Protocol):
    """An end of a connection, as the network sees it."""

    machine: Machine
    is_server: bool

    def room(self) -> int:
        """Return how many more bytes the kernel of this end accepts."""

    def arrived(self, data: bytes) -> None:
        """Receive a segment."""

    def marked(self, mark: object) -> None:
        """Receive `FIN` or `RESET`."""

    def lost(self, error: Exception) -> None:
        """End the connection with an error."""


class Pipe:
    """A connection in one direction, from `source` to `sink`."""

    def __init__(self, network: Network, source: Side, sink: Side) -> None:
        self.network = network
        self.path = network.path(source.machine.ip, sink.machine.ip)
        self.source = source
        self.sink = sink
        self.queue: list[Any] = []
        """Pairs of an arrival time and a segment, in order. A segment is a list of byte strings,
        or `FIN` or `RESET`."""
        self._free_at = 0.0
        """Time when the link has sent all bytes that were written so far."""
        self._last_at = 0.0
        """Arrival time of the last segment. Later segments must not arrive before it."""
        self._turn = -1
        """The turn (`Schedule.turn`) in which the last segment was written. -1 if that segment is
        complete."""
        self._flying = False
        """True while the first segment of the queue is on its way."""
        self._blocked_since = -1.0
        """Time when a segment first could not pass the link. -1 if the link is not blocked."""
        self._shut = False
        """True while the receive buffer of the far end is full."""

    def write(self, data: bytes) -> None:
        """Send bytes. All bytes of one turn form one segment."""
        schedule = self.network.schedule
        now = schedule.now
        self._free_at = max(self._free_at, now) + len(data) / self.path.bandwidth
        if self._turn == schedule.turn and self.queue:
            self.queue[-1][1].append(data)
            return
        self._turn = schedule.turn
        self._push([data])

    def send(self, mark: object) -> None:
        """Send `FIN` or `RESET` after the bytes that were written."""
        self._turn = -1
        self._push(mark)

    def _push(self, what: Any) -> None:
        at = max(self._free_at, self.network.schedule.now) + self.network.delay(self.path)
        self._last_at = at = max(at, self._last_at)
        self.queue.append((at, what))
        if not self._flying and not self._shut and self._blocked_since < 0:
            self._fly()

    def _fly(self) -> None:
        self._flying = True
        wait = max(self.queue[0][0] - self.network.schedule.now, 0.0)
        self.network.later(wait, self._arrive)

    def _arrive(self) -> None:
        self._flying = False
        if not self.queue:
            return
        network, path = self.network, self.path
        is_blocked = path.cut or (path.firewall and self.sink.is_server)
        if is_blocked or path.stalled or not self.sink.machine.up:
            self._wait()
            return
        what = self.queue[0][1]
        # This segment is complete. Bytes that are written now form a new one.
        self._turn = -1
        if isinstance(what, list):
            data, room = what[0] if len(what) == 1 else b"".join(what), self.sink.room()
            if room <= 0:
                self._shut = True
                return
            self.queue.pop(0)
            if len(data) > room:
                # The kernel takes what fits. The rest stays first in the queue.
                self.queue.insert(0, (network.schedule.now, [data[room:]]))
                data = data[:room]
            self._deliver(data)
        else:
            self.queue.pop(0)
            self.sink.marked(what)
        if self.queue and not self._flying:
            self._fly()

    def _deliver(self, data: bytes) -> None:
        network = self.network
        if len(data) > 1 and network.rng.random() < SPLIT:
            cut = network.rng.randrange(1, len(data))
            self.queue.insert(0, (network.schedule.now + network.delay(self.path), [data[cut:]]))
            data = data[:cut]
        self.sink.arrived(data)

    def _wait(self) -> None:
        self.path.waiting[self] = None
        if self._blocked_since < 0:
            self._blocked_since = self.network.schedule.now
            self.network.later(GIVE_UP_S, self._give_up, self._blocked_since)

    def go_on(self, seconds: float) -> None:
        """Send the waiting segments again after some seconds, because the link is open."""
        self._blocked_since = -1.0
        if self.queue and not self._flying:
            self._flying = True
            self.network.later(seconds, self._arrive)

    def widen(self) -> None:
        """Send the waiting segments, because the far end's buffer has room again."""
        if self._shut:
            self._shut = False
            if self.queue and not self._flying and self._blocked_since < 0:
                self._fly()

    def _give_up(self, since: float) -> None:
        if self._blocked_since == since:
            self.drop()
            self.source.lost(ConnectionLost())

    def drop(self) -> None:
        """Drop everything that has not arrived yet."""
        self.queue.clear()
        self.path.waiting.pop(self, None)
        self._blocked_since = -1.0
        self._shut = False

    def abandon(self) -> None:
        """Drop the data that the network does not have yet, because its writer has died or
        aborted.

        The rest still arrives, however late. The network has at most one window of bytes. It has
        nothing if the link is cut or the far end accepts no packets.
        """
        room = min(self.sink.room(), WINDOW_BYTES)
        if self.path.cut or not self.sink.machine.up or room <= 0:
            self.drop()
            return
        kept: list[Any] = []
        for at, what in self.queue:
            if isinstance(what, list):
                data = b"".join(what)[:room]
                room -= len(data)
                what = [data]
            kept.append((at, what))
            if room <= 0:
                break
        self.queue[:] = kept
