"""One direction of a simulated TCP connection.

Writes within one event form a segment, which may be split in transit. On a blocked link, segments
wait until `TCP_TIMEOUT_S`; on a full receive buffer, they wait indefinitely.
"""

from typing import Any, Protocol

from twisted.internet.error import ConnectionLost

from sim.world.network import TCP_TIMEOUT_S, Machine, Network

WINDOW_BYTES = 256 * 1024
"""Receive buffer size. A sender is paused when more than this is in flight or unread."""

SPLIT_ODDS = 0.01
"""Probability that a segment is split in two."""

FIN = sentinel("FIN")
RESET = sentinel("RESET")
"""End-of-stream sentinels, for an orderly close and for a reset."""


class PipeEndpoint(Protocol):
    """The interface that `Pipe` requires of a TCP endpoint."""

    machine: Machine
    is_server: bool

    def receive_window(self) -> int:
        """Return the receive window in bytes."""

    def receive_segment(self, data: bytes) -> None:
        """Receive a segment."""

    def receive_flag(self, flag: object) -> None:
        """Receive `FIN` or `RESET`."""

    def fail_connection(self, error: Exception) -> None:
        """End the connection with an error."""


class Pipe:
    """An ordered byte stream from `source` to `sink`."""

    def __init__(self, network: Network, source: PipeEndpoint, sink: PipeEndpoint) -> None:
        self.network = network
        self.path = network.path(source.machine.ip, sink.machine.ip)
        self.source = source
        self.sink = sink
        self.queue: list[Any] = []
        """Pairs of an arrival time and a segment, in order. A segment is a list of byte strings,
        or `FIN` or `RESET`."""
        self._free_at = 0.0
        """When the link will have finished transmitting all bytes written so far."""
        self._last_arrival_at = 0.0
        """Arrival time of the last segment. Later segments must not arrive before it."""
        self._turn = -1
        """Sequence number of the scheduler event that may still extend the last segment, or -1."""
        self._is_in_flight = False
        """True while the first queued segment is in flight."""
        self._blocked_since = -1.0
        """When the link first blocked a segment; -1 if not blocked."""
        self._is_window_closed = False
        """True while the receive buffer of the far end is full."""

    def write(self, data: bytes) -> None:
        """Send bytes, coalescing all writes of the current event into one segment."""
        schedule = self.network.schedule
        now = schedule.now
        self._free_at = max(self._free_at, now) + len(data) / self.path.bandwidth
        if self._turn == schedule.turn and self.queue:
            self.queue[-1][1].append(data)
            return
        self._turn = schedule.turn
        self._enqueue([data])

    def send_flag(self, flag: object) -> None:
        """Send `FIN` or `RESET` after the bytes that were written."""
        self._turn = -1
        self._enqueue(flag)

    def _enqueue(self, segment: Any) -> None:
        arrival_time = max(self._free_at, self.network.schedule.now) + self.network.delay(self.path)
        self._last_arrival_at = arrival_time = max(arrival_time, self._last_arrival_at)
        self.queue.append((arrival_time, segment))
        if not self._is_in_flight and not self._is_window_closed and self._blocked_since < 0:
            self._transmit()

    def _transmit(self) -> None:
        self._is_in_flight = True
        delay_s = max(self.queue[0][0] - self.network.schedule.now, 0.0)
        self.network.call_later(delay_s, self._handle_arrival)

    def _handle_arrival(self) -> None:
        self._is_in_flight = False
        if not self.queue:
            return
        network = self.network
        path = self.path
        if path.is_blocked or (path.firewall and self.sink.is_server) or not self.sink.machine.up:
            self._block()
            return
        segment = self.queue[0][1]
        # This segment is complete. Bytes that are written now form a new one.
        self._turn = -1
        if isinstance(segment, list):
            data = segment[0] if len(segment) == 1 else b"".join(segment)
            window_bytes = self.sink.receive_window()
            if window_bytes <= 0:
                self._is_window_closed = True
                return
            self.queue.pop(0)
            if len(data) > window_bytes:
                # Deliver what fits into the window, and requeue the rest.
                self.queue.insert(0, (network.schedule.now, [data[window_bytes:]]))
                data = data[:window_bytes]
            self._deliver(data)
        else:
            self.queue.pop(0)
            self.sink.receive_flag(segment)
        if self.queue and not self._is_in_flight:
            self._transmit()

    def _deliver(self, data: bytes) -> None:
        network = self.network
        if len(data) > 1 and network.rng.random() < SPLIT_ODDS:
            split_offset = network.rng.randrange(1, len(data))
            self.queue.insert(
                0, (network.schedule.now + network.delay(self.path), [data[split_offset:]])
            )
            data = data[:split_offset]
        self.sink.receive_segment(data)

    def _block(self) -> None:
        self.path.blocked_pipes[self] = None
        if self._blocked_since < 0:
            self._blocked_since = self.network.schedule.now
            self.network.call_later(TCP_TIMEOUT_S, self._time_out, self._blocked_since)

    def retransmit(self, seconds: float) -> None:
        """Retransmit blocked segments after `seconds`, now that the link is restored."""
        self._blocked_since = -1.0
        if self.queue and not self._is_in_flight:
            self._is_in_flight = True
            self.network.call_later(seconds, self._handle_arrival)

    def reopen_window(self) -> None:
        """Resume sending after the receive window has reopened."""
        if self._is_window_closed:
            self._is_window_closed = False
            if self.queue and not self._is_in_flight and self._blocked_since < 0:
                self._transmit()

    def _time_out(self, blocked_since: float) -> None:
        if self._blocked_since == blocked_since:
            self.drop()
            self.source.fail_connection(ConnectionLost())

    def drop(self) -> None:
        """Drop everything that has not arrived yet."""
        self.queue.clear()
        self.path.blocked_pipes.pop(self, None)
        self._blocked_since = -1.0
        self._is_window_closed = False

    def abandon(self) -> None:
        """Discard unsent data after the sender has died or aborted.

        Up to one window is already in flight and still arrives, unless the receiver is unreachable.
        """
        window_bytes = min(self.sink.receive_window(), WINDOW_BYTES)
        if self.path.cut or not self.sink.machine.up or window_bytes <= 0:
            self.drop()
            return
        in_flight: list[Any] = []
        for arrival_time, segment in self.queue:
            if isinstance(segment, list):
                data = b"".join(segment)[:window_bytes]
                window_bytes -= len(data)
                segment = [data]
            in_flight.append((arrival_time, segment))
            if window_bytes <= 0:
                break
        self.queue[:] = in_flight
