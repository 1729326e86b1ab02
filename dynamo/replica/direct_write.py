"""Writes to a TCP connection without a detour through the reactor.

Twisted's `write` waits until the reactor reports that the socket is writable. That costs two system
calls and one event of the reactor, although a socket nearly always has room for a small message.
"""

from __future__ import annotations

from twisted.internet.tcp import Connection


def is_drained(connection: Connection) -> bool:
    """Return True if the connection is open, and Twisted has no bytes in its queue."""
    is_open = connection.connected and not connection.disconnecting
    return bool(is_open) and not (connection._tempDataLen or connection.dataBuffer)


def write_now(connection: Connection, data: bytes) -> bytes:
    """Write what the kernel takes at once, and return the rest.

    The caller gives the rest to `connection.write`, which also notices if the connection is broken.
    Nothing is written while Twisted still has earlier bytes in its queue, because these bytes would
    overtake them.
    """
    if not is_drained(connection):
        return data
    sent = connection.writeSomeData(data)
    return data[sent:] if isinstance(sent, int) else data
