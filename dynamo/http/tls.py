"""TLS between a TCP connection and a protocol, for the server and for connections to peers.

Twisted's `TLSMemoryBIOProtocol` passes each record of 16 KiB through all layers by itself, and lets
each write wait for two turns of the reactor. This layer moves bytes in large steps, and at once:

- All that one read of the socket brings is handed to the protocol in one call.
- A write is encrypted and sent step by step, as far as the kernel takes it. The rest stays plain
  until there is room. So a chunk that goes to several peers is in memory only once.

OpenSSL does the handshake and all checks, by the settings of the `SSL.Connection` that it is given.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from OpenSSL import SSL
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IAddress,
    IConsumer,
    IHalfCloseableProtocol,
    IProtocol,
    IPushProducer,
    ITransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.tcp import Connection
from twisted.python.failure import Failure
from zope.interface import alsoProvides, implementer

from dynamo.runtime.direct_write import DirectWriter

RECORD_BYTES = 16 * 1024
"""Bytes of the largest record (RFC 8446 §5.1). OpenSSL decrypts one in each call."""

STEP_BYTES = 64 * 1024
"""Bytes that OpenSSL is given at once. For each direction, it keeps a buffer of the largest size
that it was given, and nobody counts that."""

SEND_BYTES = 256 * 1024
"""Bytes that are encrypted for one system call. They still fit into the processor's cache."""

_OUTPUT_BYTES = STEP_BYTES + 4096
"""Room for one encrypted step, with the heads and tags of its records."""

_DATA_HEAD = b"\x17\x03\x03"
_HEAD_BYTES = 5
"""A record of application data begins with these bytes, and two for its length (RFC 8446 §5.1)."""

_PARTIAL_WRITES = 1
"""OpenSSL's `SSL_MODE_ENABLE_PARTIAL_WRITE`, for which pyOpenSSL has no name."""


def encrypt_in_steps(context: SSL.Context) -> None:
    """Let OpenSSL encrypt a whole step in one call. By default it returns after each record."""
    context.clear_mode(_PARTIAL_WRITES)


@implementer(ITransport, IConsumer, IPushProducer)
class TlsTransport(Protocol):
    """The transport of `protocol`, and the protocol of a TCP connection.

    `tls` has no socket, and is set to accept or to connect. If it refuses the other side or its
    bytes, the connection ends, and `protocol` gets the `SSL.Error` as the reason.
    """

    transport: Any

    def __init__(self, tls: SSL.Connection, protocol: IProtocol) -> None:
        self._tls, self._protocol = tls, protocol
        self._writer: DirectWriter | None = None
        """None if the transport below has no socket, as in the simulator."""
        self._unsent: deque[bytes | memoryview] = deque()
        """Plain bytes that wait for the end of the handshake, or for room in the kernel."""
        self._is_established = False
        self._is_full = False
        """True while the kernel takes no more bytes."""
        self._producer: IPushProducer | None = None
        self.disconnecting = False
        """True if no more bytes are accepted from either side."""
        self._is_closed = False
        """True if nothing more is sent either."""
        self._is_half_closed = False
        """True if the other side has sent close_notify, and may still read."""
        self._error: Failure | None = None

    # Events from the TCP connection.

    def connectionMade(self) -> None:
        if isinstance(self.transport, Connection):
            self._writer = DirectWriter(self.transport)
        self._protocol.makeConnection(self)
        if not self._is_closed:
            self._receive(b"")

    def dataReceived(self, data: bytes) -> None:
        if not (self._is_closed or self._is_half_closed):
            self._receive(data)

    def readConnectionLost(self) -> None:
        """Ignore the FIN that follows close_notify. The protocol has been told already."""

    def writeConnectionLost(self) -> None:
        """Do nothing, because this layer never closes only its own direction."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._error is not None:
            reason = self._error
        elif reason.check(ConnectionDone) and not (self.disconnecting or self._is_half_closed):
            # Without a goodbye in TLS, anybody on the network may have cut the connection.
            reason = Failure(ConnectionLost())
        self._stop_sending()
        protocol, self._producer = self._protocol, None
        del self._protocol, self._tls  # Otherwise they would wait for the garbage collector.
        protocol.connectionLost(reason)

    def _receive(self, data: bytes) -> None:
        """Hand the content of all complete records to the protocol. Then act on the others."""
        records: list[bytes] = []
        is_over = is_done = False
        try:
            if self._is_established and _is_one_record(data):
                is_done = self._decrypt_one(data, records)
            elif len(data) <= STEP_BYTES:
                self._decrypt(data, records)
            else:
                view = memoryview(data)
                for at in range(0, len(data), STEP_BYTES):
                    self._decrypt(view[at : at + STEP_BYTES], records)
        except SSL.ZeroReturnError:
            is_over = True
        except SSL.Error:
            self._error = Failure()
        if records and not self.disconnecting:
            self._protocol.dataReceived(b"".join(records))
        if self._is_closed:
            return
        if self._error is not None:
            self._close()
            return
        if not is_done:
            self._send(self._take_output())
        if is_over:
            self._end_input()
        elif self._unsent:
            self._flush()

    def _end_input(self) -> None:
        """Handle close_notify. Since TLS 1.3 it ends only one direction (RFC 8446 §6.1)."""
        protocol = IHalfCloseableProtocol(self._protocol, None)
        can_send = self._is_established and self._tls.get_protocol_version() >= SSL.TLS1_3_VERSION
        if protocol is None or not can_send:
            self.loseConnection()
            return
        self._is_half_closed = True
        # Only from now on: a FIN without close_notify may be forged, and ends the connection.
        alsoProvides(self, IHalfCloseableProtocol)
        protocol.readConnectionLost()
        self._flush()

    def _decrypt_one(self, data: bytes, records: list[bytes]) -> bool:
        """Add the content of one record. Return False if the record was a message of TLS itself.

        A small request is one record. `_decrypt` would ask for a second one, and `_take_output` for
        an answer of TLS. Each refusal is an exception, which costs more than the record.
        """
        self._tls.bio_write(data)
        try:
            records.append(self._tls.recv(RECORD_BYTES))
        except SSL.WantReadError:
            return False
        return True

    def _decrypt(self, data: bytes | memoryview, records: list[bytes]) -> None:
        """Go on with the handshake, and add the content of the complete records to `records`."""
        tls = self._tls
        if data:
            tls.bio_write(data)
        try:
            if not self._is_established:
                tls.do_handshake()
                self._is_established = True
            while True:
                records.append(tls.recv(RECORD_BYTES))
        except SSL.WantReadError:
            pass

    # Sending.

    def write(self, data: bytes) -> None:
        """Send bytes, at once if possible."""
        if data and not self.disconnecting:
            self._unsent.append(data)
            self._flush()

    def writeSequence(self, data: Iterable[bytes]) -> None:
        """Send several pieces without joining them."""
        if not self.disconnecting:
            self._unsent.extend(filter(None, data))
            self._flush()

    def _flush(self) -> None:
        """Send what waits, until the kernel takes no more. If that was all, end a closing."""
        try:
            while self._unsent and self._is_established and not self._is_full:
                if not self._send(self._encrypt()):
                    return
        except SSL.Error:
            self._error = Failure()
            self._close()
        if self.disconnecting and not self._unsent:
            self._close()

    def _encrypt(self) -> list[bytes]:
        """Encrypt about `SEND_BYTES` of the bytes that wait, and return their records."""
        unsent, size = self._unsent, 0
        output: list[bytes] = []
        while unsent and size < SEND_BYTES:
            data = unsent[0]
            try:
                taken = self._tls.send(memoryview(data)[:STEP_BYTES])
            except SSL.WantReadError:
                break  # The other side is in the middle of a new handshake.
            if taken < len(data):
                unsent[0] = memoryview(data)[taken:]
            else:
                unsent.popleft()
            size += taken
            output.append(self._tls.bio_read(_OUTPUT_BYTES))
            if len(output[-1]) == _OUTPUT_BYTES:
                output += self._take_output()  # The other side has asked for small records.
        return output

    def _take_output(self) -> list[bytes]:
        """Return all that OpenSSL wants to send, such as a part of the handshake."""
        output = []
        try:
            while True:
                output.append(self._tls.bio_read(RECORD_BYTES))
        except SSL.WantReadError:
            return output

    def _send(self, output: list[bytes]) -> bool:
        """Write encrypted bytes to the TCP connection. Return False if there are none."""
        if not output:
            return False
        if self._writer is None:
            self.transport.writeSequence(output)
        elif self._writer.write_all(output, self._send_on) and not self._is_full:
            self._is_full = True
            if self._producer is not None:
                self._producer.pauseProducing()
        return True

    def _send_on(self) -> None:
        """Go on, because the kernel has taken all that was encrypted."""
        self._is_full = False
        self._flush()
        if self._producer is not None and not (self._is_full or self.disconnecting):
            self._producer.resumeProducing()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Pause a push producer while the kernel takes no more bytes."""
        assert streaming, "only push producers are supported"
        if self._writer is None:
            self.transport.registerProducer(producer, True)
        else:
            self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None
        if self._writer is None:
            self.transport.unregisterProducer()

    # The end of the connection.

    def loseConnection(self) -> None:
        """Close the connection after everything that was written has been sent.

        This does not wait until the other side says goodbye as well, because many clients never do.
        """
        self.disconnecting = True
        if not self._is_established:
            self._unsent.clear()
        self._flush()

    def abortConnection(self) -> None:
        """Break off the connection without sending the rest."""
        self._stop_sending()
        self.transport.abortConnection()

    def _close(self) -> None:
        """Say goodbye, or tell the other side of the error. Then close the TCP connection."""
        if self._is_closed:
            return
        self._stop_sending()
        if self._is_established and self._error is None:
            with suppress(SSL.Error):
                self._tls.shutdown()
        self._send(self._take_output())
        self.transport.loseConnection()

    def _stop_sending(self) -> None:
        self.disconnecting = self._is_closed = True
        self._unsent.clear()

    # The TCP connection does the rest.

    def pauseProducing(self) -> None:
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        self.transport.resumeProducing()

    def stopProducing(self) -> None:
        self.loseConnection()

    def getPeer(self) -> IAddress:
        address: IAddress = self.transport.getPeer()
        return address

    def getHost(self) -> IAddress:
        address: IAddress = self.transport.getHost()
        return address


def _is_one_record(data: bytes) -> bool:
    """Return True if `data` is exactly one record of application data."""
    size = len(data) - _HEAD_BYTES
    return 0 < size < 1 << 16 and data.startswith(_DATA_HEAD + size.to_bytes(2))


def tcp_below(transport: Any) -> Any:
    """Return the transport of the TCP connection, which is `transport` itself without TLS."""
    return transport.transport if isinstance(transport, TlsTransport) else transport
