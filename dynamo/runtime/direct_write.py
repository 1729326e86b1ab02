"""Writes to a TCP connection without a detour through the reactor.

Twisted's `write` waits until the reactor reports that the socket is writable. That costs two system
calls and one event of the reactor, although a socket nearly always has room for a small message.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from twisted.internet.interfaces import IPullProducer
from twisted.internet.tcp import Connection
from zope.interface import implementer


@implementer(IPullProducer)
class DirectWriter:
    """The only writer of `connection`. It leaves to Twisted what the kernel does not take at once.

    Until Twisted has sent that rest, later bytes queue behind it. Meanwhile this is the pull
    producer of the connection, because Twisted tells such a producer when its queue is empty.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._on_drained: Callable[[], None] | None = None
        self._is_queueing = False

    @property
    def is_drained(self) -> bool:
        """True if the connection is open, and Twisted has no bytes in its queue."""
        connection = self._connection
        return bool(connection.connected) and not (self._is_queueing or connection.disconnecting)

    def write(self, data: bytes, on_drained: Callable[[], None] | None = None) -> int:
        """Write bytes, and return how many of them wait in Twisted's queue.

        If any do, `on_drained` is called when the queue is empty.
        """
        if self.is_drained:
            sent = self._connection.writeSomeData(data)
            if sent == len(data):
                return 0
            # Otherwise it is an error, which Twisted will meet again and report.
            if isinstance(sent, int):
                data = data[sent:]
        return self._queue([data], on_drained)

    def write_all(
        self, pieces: Sequence[bytes], on_drained: Callable[[], None] | None = None
    ) -> int:
        """Write a few pieces like `write`, in one system call and without joining them."""
        if len(pieces) == 1:
            return self.write(pieces[0], on_drained)
        sent, rest = 0, []
        if self.is_drained:
            with suppress(OSError):  # Twisted will meet it again and report it.
                sent = self._connection.getHandle().sendmsg(pieces)
        for piece in pieces:
            if sent < len(piece):
                rest.append(piece[sent:])
            sent = max(0, sent - len(piece))
        return self._queue(rest, on_drained) if rest else 0

    def _queue(self, rest: list[bytes], on_drained: Callable[[], None] | None) -> int:
        """Leave bytes to Twisted, and return their number."""
        if self.is_drained:
            self._connection.registerProducer(self, streaming=False)
            self._is_queueing = True
        self._on_drained = on_drained
        self._connection.writeSequence(rest)
        return sum(map(len, rest))

    def resumeProducing(self) -> None:
        """Write directly again. Twisted also calls this when it registers the producer."""
        if self._is_queueing:
            self._is_queueing = False
            self._connection.unregisterProducer()
            on_drained, self._on_drained = self._on_drained, None
            if on_drained is not None:
                on_drained()

    def stopProducing(self) -> None:
        """Forget the caller, which hears of the end of the connection as its protocol."""
        self._on_drained = None
