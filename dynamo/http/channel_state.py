"""The states of an HTTP connection, each with its timeout.

    IDLE --> HEAD --> QUEUED --> BODY <--> PAUSED
     ^                            |
     |                            v
     '------- response ------- HANDLING <--> BLOCKED, BLOCKED_BY_PROXY, HALF_CLOSED

A request skips the states that it does not need. Most go from IDLE to HANDLING and back. An early
response or an error leads to DRAIN, and any state can lead to CLOSED.
"""

from collections.abc import Callable
from enum import Enum

from dynamo.http.body_framing import NEVER
from dynamo.http.port import Port
from dynamo.http.response_channel import FRESH_S
from dynamo.timeouts import IDLE_S, PROXIED_READER_S


class ChannelState(Enum):
    """What a connection waits for, and for how long.

    While the client waits for the node, the connection has no timeout. The admission queue and the
    handler have their own.
    """

    IDLE = "the next request", lambda port: port.idle
    HEAD = "the rest of the headers", lambda port: port.silence
    QUEUED = "a handler that reads the streamed body", lambda _: NEVER
    BODY = "more of the body", lambda port: port.silence
    PAUSED = "the handler to consume the buffered part of the body", lambda _: NEVER
    HANDLING = "the response to a complete request", lambda _: NEVER
    HALF_CLOSED = "the response, or the next check that the client exists", lambda _: FRESH_S
    BLOCKED = "the client to read", lambda port: port.idle
    BLOCKED_BY_PROXY = "a proxy to read", lambda port: port.idle * PROXIED_READER_S / IDLE_S
    DRAIN = "the end of unwanted input", lambda port: port.drain_seconds
    CLOSED = "the transport to send the rest", lambda port: port.idle

    def __init__(self, _awaited: str, timeout_s: Callable[[Port], float]) -> None:
        self.timeout_s = timeout_s


BETWEEN_REQUESTS = (ChannelState.IDLE, ChannelState.HEAD)
RECEIVING = (ChannelState.BODY, ChannelState.PAUSED, ChannelState.QUEUED)
RESPONDING = (
    ChannelState.HANDLING,
    ChannelState.BLOCKED,
    ChannelState.BLOCKED_BY_PROXY,
    ChannelState.HALF_CLOSED,
)
