"""Writes to a TCP socket immediately, without waiting for the reactor.

Twisted's `write` first waits for writability, which costs two system calls and a reactor event,
although a small message nearly always fits into the socket buffer.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from twisted.internet.interfaces import IPullProducer
from twisted.internet.tcp import Connection
from zope.interface import implementer


@implementer(IPullProducer)
class DirectSocketWriter:
    """Writes directly to a socket, and passes any remainder to Twisted's write buffer.

    Later writes queue behind the remainder. This object registers as a pull producer to learn when
    the buffer has drained. It must be the connection's only writer.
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
        """Send data and return the number of bytes left buffered. `on_drained` fires once they are
        sent."""
        if self.is_drained:
            sent_bytes = self._connection.writeSomeData(data)
            if sent_bytes == len(data):
                return 0
            # A non-integer is an error, which Twisted's own write will report.
            if isinstance(sent_bytes, int):
                data = data[sent_bytes:]
        return self._queue([data], on_drained)

    def write_all(
        self, pieces: Sequence[bytes], on_drained: Callable[[], None] | None = None
    ) -> int:
        """Like `write`, but for several buffers in one vectored system call."""
        if len(pieces) == 1:
            return self.write(pieces[0], on_drained)
        sent_bytes = 0
        unsent_pieces = []
        if self.is_drained:
            with suppress(OSError):  # Twisted's own write will report the error.
                sent_bytes = self._connection.getHandle().sendmsg(pieces)
        for piece in pieces:
            if sent_bytes < len(piece):
                unsent_pieces.append(piece[sent_bytes:])
            sent_bytes = max(0, sent_bytes - len(piece))
        return self._queue(unsent_pieces, on_drained) if unsent_pieces else 0

    def _queue(self, unsent_pieces: list[bytes], on_drained: Callable[[], None] | None) -> int:
        """Append to Twisted's write buffer, and return the number of bytes added."""
        if self.is_drained:
            self._connection.registerProducer(self, streaming=False)
            self._is_queueing = True
        self._on_drained = on_drained
        self._connection.writeSequence(unsent_pieces)
        return sum(map(len, unsent_pieces))

    def resumeProducing(self) -> None:
        """Resume direct writes. Twisted also calls this when it registers the producer."""
        if self._is_queueing:
            self._is_queueing = False
            self._connection.unregisterProducer()
            on_drained, self._on_drained = self._on_drained, None
            if on_drained is not None:
                on_drained()

    def stopProducing(self) -> None:
        """Drop the callback; the protocol is notified through `connectionLost`."""
        self._on_drained = None
