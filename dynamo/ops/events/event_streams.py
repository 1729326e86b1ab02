"""Server-sent event streams (HTML Standard §9.2).

All streams share one `EventLog` and one timer, which runs only while a stream is open. Each tick
polls the state once and sends every client the events it has not seen. A client that is not reading
is skipped and catches up from the log later, so nothing is buffered for it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import AccessDenied, NotReady, Unavailable
from dynamo.http.request import Request
from dynamo.log import make_logger
from dynamo.ops.events.event_log import Event, EventLog
from dynamo.runtime.repeater import Repeater

STREAMS_MAX = 32
TICK_INTERVAL_S = 0.5
"""The minimum interval between ticks."""

PAUSE_FACTOR = 100
"""The pause after a tick, as a multiple of its duration. This caps polling at 1% of a CPU."""

PAUSE_MAX_S = 5.0
COST_SAMPLES = 3
"""Number of recent poll durations whose minimum estimates the polling cost without preemption."""

HEARTBEAT_S = 15.0
"""The idle time before a heartbeat, which detects dead clients and prevents proxy timeouts."""

ACK_TIMEOUT_S = 30.0
"""A client that acknowledges no data for this long is disconnected."""

RETRY_MS = 2000
"""Milliseconds after which a browser connects again when the stream has ended."""

HEADERS = [
    (b"Content-Type", b"text/event-stream"),
    (b"Cache-Control", b"no-store"),
    (b"X-Accel-Buffering", b"no"),  # Otherwise nginx holds events back until it has 4 kB.
]

log = make_logger()


class TooManyStreams(Unavailable):
    """The node already serves the maximum number of event streams."""

    code = "too_many_streams"

    def __init__(self) -> None:
        super().__init__(
            f"This node already serves {STREAMS_MAX} event streams. Use another node, or poll "
            "/v1/problems and /v1/cluster every few seconds."
        )


@attrs.define(eq=False, repr=False)
class _Stream:
    request: Request
    last_sent: int
    """Number of the last event that was sent, -1 if there was none."""

    sent_at: float
    """Time when anything was last sent."""

    ended: Deferred[None]
    """Fires when the node ends the stream."""


class EventStreamServer:
    """The event streams of one node.

    `poll()` updates the states in `log`. `boot` identifies this process run, because sequence
    numbers restart with each run. `greeting` is the payload of the `hello` event.
    """

    def __init__(
        self, log: EventLog, poll: Callable[[], None], clock: IReactorTime, boot: str, greeting: Any
    ) -> None:
        self._log = log
        self._poll = poll
        self._clock = clock
        self._boot = boot.encode()
        self._greeting = msgspec.json.encode(greeting)
        self._streams: list[_Stream] = []
        self._ticks = Repeater(clock, self._tick)
        self._next_poll_at = 0.0
        self._poll_durations: deque[float] = deque(maxlen=COST_SAMPLES)
        self._stopped = False

    async def serve(self, request: Request) -> None:
        """Send events until the client disconnects or the node stops.

        Raises `TooManyStreams`, and `NotReady` if the node is about to stop.
        """
        if self._stopped:
            raise NotReady("This node is stopping.")
        if len(self._streams) >= STREAMS_MAX:
            raise TooManyStreams
        now = self._clock.seconds()
        if now >= self._next_poll_at:
            self._poll_now()
        request.begin_close_delimited(200, HEADERS, ACK_TIMEOUT_S)
        hello = b"retry: %d\nevent: hello\ndata: %b\n\n" % (RETRY_MS, self._greeting)
        last_event_id = request.header(b"last-event-id")
        events = (
            self._encode_missed_events(self._parse_event_id(last_event_id))
            if last_event_id
            else self._encode_states()
        )
        last_sent = self._log.last_number if request.try_send(hello + events) else -1
        stream = _Stream(request, last_sent, now, Deferred())
        self._streams.append(stream)
        if len(self._streams) == 1:
            self._ticks.wake(self._until_next_tick_s())
        try:
            await stream.ended
        finally:
            self._streams.remove(stream)

    def stop(self) -> None:
        """Send the last state, close all streams and reject new ones."""
        self._stopped = True
        self._ticks.stop()
        if self._streams:
            try:
                self._poll_now()
                self._send_pending()
            except Exception:  # The node must still stop.
                log.failure("Sending the last events failed")
        for stream in list(self._streams):
            stream.ended.callback(None)

    @property
    def count(self) -> int:
        return len(self._streams)

    def _until_next_tick_s(self) -> float:
        return max(self._next_poll_at - float(self._clock.seconds()), 0.0)

    async def _tick(self) -> float | None:
        if self._streams:
            self._poll_now()
            self._send_pending()
        return self._until_next_tick_s() if self._streams else None

    def _poll_now(self) -> None:
        started_at = self._clock.seconds()
        self._next_poll_at = started_at + TICK_INTERVAL_S
        self._poll()
        now = self._clock.seconds()
        self._poll_durations.append(now - started_at)
        self._next_poll_at = max(
            started_at + TICK_INTERVAL_S,
            now + min(PAUSE_FACTOR * min(self._poll_durations), PAUSE_MAX_S),
        )

    def _send_pending(self) -> None:
        """Send pending events to each client whose send buffer has drained."""
        now = self._clock.seconds()
        last_number = self._log.last_number
        backlogs: dict[int, bytes] = {}
        for stream in list(self._streams):
            if _has_ended(stream.request):
                stream.ended.callback(None)
            elif stream.last_sent < last_number:
                if stream.last_sent not in backlogs:
                    backlogs[stream.last_sent] = self._encode_missed_events(stream.last_sent)
                if stream.request.try_send(backlogs[stream.last_sent]):
                    stream.last_sent = last_number
                    stream.sent_at = now
            elif now - stream.sent_at >= HEARTBEAT_S and stream.request.try_send(b":\n\n"):
                stream.sent_at = now

    def _parse_event_id(self, last_event_id: str) -> int:
        """Return the sequence number in an event ID, or -1 if this process did not issue the ID."""
        boot, _, number = last_event_id.rpartition(".")
        is_own_id = boot.encode("latin-1") == self._boot and number.isascii() and number.isdecimal()
        return int(number) if is_own_id and len(number) < 20 else -1

    def _encode_missed_events(self, last_sent: int) -> bytes:
        """Encode the events after `last_sent`, or a full resync if some were evicted."""
        events = self._log.events_after(last_sent)
        if events is None:
            return b"event: reset\ndata: {}\n\n" + self._encode_states()
        return self._encode_events(events)

    def _encode_states(self) -> bytes:
        return self._encode_events(self._log.states())

    def _encode_events(self, events: list[Event]) -> bytes:
        """Encode events for the wire.

        Notices come last, each with an id, so a client that reconnects mid-batch gets no duplicate
        notice and misses no state.
        """
        blocks = list(_coalesce_events(events))
        if blocks:
            blocks[-1] = (blocks[-1][0], blocks[-1][1], self._log.last_number)
        return b"".join(
            (b"id: %b.%d\n" % (self._boot, number) if number else b"")
            + b"event: %b\ndata: %b\n\n" % (kind.encode(), data)
            for kind, data, number in blocks
        )


def _has_ended(request: Request) -> bool:
    """Return True if the client disconnected or may no longer observe the cluster."""
    try:
        request.access.confirm()
    except AccessDenied:
        return True
    return request.check_client_left()


def _coalesce_events(events: Iterable[Event]) -> Iterator[tuple[str, bytes, int]]:
    """Yield the kind and the content of each event to send, and for a notice its number."""
    states_by_kind: dict[str, list[bytes]] = {}
    notices = []
    for event in events:
        if event.kind == "happened":
            notices.append((event.kind, event.data, event.number))
        else:
            states_by_kind.setdefault(event.kind, []).append(event.data)
    for kind, payloads in states_by_kind.items():
        if kind == "members":
            yield kind, b'{"members":[%b]}' % b",".join(payloads), 0
        else:
            yield kind, payloads[-1], 0
    yield from notices
