"""A duplicate of a client's socket, passed along with a forwarded request."""

import os
import select
import socket
from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall, IReadWriteDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.http.response_channel import has_ended
from dynamo.runtime.node_reactor import IDescriptorReactor

TIMEOUT_S = 0.1
"""How long the send buffer may stay full before a client counts as slow."""


@implementer(IReadWriteDescriptor)
class ClientSocket:
    """Wraps a non-blocking socket descriptor. The caller must `close` it."""

    def __init__(self, handle: int, reactor: IDescriptorReactor) -> None:
        self._handle = handle
        self._reactor = reactor
        self._is_broken = self._has_waited = False
        self._waiter: tuple[Callable[[bool], None], IDelayedCall] | None = None

    def has_client_left(self) -> bool:
        """Return True if the client has sent its last byte, or either side has disconnected."""
        poll = select.poll()
        poll.register(self._handle, select.POLLRDHUP)
        if poll.poll(0):
            return True
        client = socket.socket(socket.AF_INET, socket.SOCK_STREAM, 0, self._handle)
        try:
            return has_ended(client)
        finally:
            client.detach()

    def write(self, *parts: bytes | memoryview) -> bytes:
        """Write without blocking, and return the unsent bytes."""
        sent_bytes = 0
        try:
            sent_bytes = os.writev(self._handle, parts)
        except OSError as error:
            self._is_broken = not isinstance(error, BlockingIOError)
        return b"" if sent_bytes == sum(map(len, parts)) else b"".join(parts)[sent_bytes:]

    def wait_until_writable(self, callback: Callable[[bool], None]) -> None:
        """Call `callback(True)` once writable, or `callback(False)` on timeout or disconnect."""
        self._waiter = callback, self._reactor.callLater(TIMEOUT_S, self._end_wait, False)
        self._has_waited = True
        self._reactor.addWriter(self)

    def close(self) -> None:
        """Close the descriptor, cancelling any wait without calling its callback."""
        self._stop_waiting()
        if self._has_waited:
            # Delay reuse of the descriptor, since the reactor may still have an event for it.
            self._reactor.callLater(0, os.close, self._handle)
        else:
            os.close(self._handle)

    def _stop_waiting(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None:
            self._reactor.removeWriter(self)
            if waiter[1].active():
                waiter[1].cancel()

    def _end_wait(self, is_writable: bool) -> None:
        if self._waiter is not None:
            callback = self._waiter[0]
            self._stop_waiting()
            callback(is_writable)

    def doRead(self) -> None:
        """Ignore an event of the connection that had this descriptor's number before.

        The reactor polls all events at once, and then looks up each by its number. In between, that
        connection may have closed.
        """

    def doWrite(self) -> None:
        self._end_wait(not self._is_broken)

    def connectionLost(self, reason: Failure) -> None:
        self._end_wait(False)

    def fileno(self) -> int:
        return self._handle

    def logPrefix(self) -> str:
        return "client"
