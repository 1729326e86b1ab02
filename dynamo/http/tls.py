"""A TLS transport for the server and for outgoing peer connections.

Twisted's `TLSMemoryBIOProtocol` processes each 16 KiB record separately, and delays each write by
two reactor iterations. This transport batches records and writes immediately:

- All plaintext from one socket read is delivered in one call.
- Writes are encrypted only as fast as the socket accepts them, so a chunk sent to several peers is
  held in memory only once.

OpenSSL performs the handshake and all verification, as configured in the given `SSL.Connection`.
"""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from typing import Any

from OpenSSL import SSL
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IAddress,
    IConsumer,
    IHalfCloseableProtocol,
    IOpenSSLContextFactory,
    IProtocol,
    IPushProducer,
    ITransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.tcp import Connection
from twisted.python.failure import Failure
from zope.interface import alsoProvides, implementer

from dynamo.runtime.direct_write import DirectSocketWriter

RECORD_BYTES = 16 * 1024
"""Maximum TLS record size (RFC 8446 §5.1). OpenSSL decrypts one record per call."""

STEP_BYTES = 64 * 1024
"""Maximum bytes per OpenSSL call. Bounds OpenSSL's buffers, which never shrink and are not charged
to the memory budget."""

SEND_BYTES = 256 * 1024
"""Bytes encrypted per system call; small enough for the CPU cache."""

_OUTPUT_BYTES = STEP_BYTES + 4096
"""Ciphertext size for `STEP_BYTES` of plaintext, including record headers and tags."""

_DATA_HEAD = b"\x17\x03\x03"
_HEAD_BYTES = 5
"""Size of a TLS record header: type, version and length (RFC 8446 §5.1)."""

_PARTIAL_WRITES = 1
"""OpenSSL's `SSL_MODE_ENABLE_PARTIAL_WRITE`, for which pyOpenSSL has no name."""


def disable_partial_writes(context: SSL.Context) -> None:
    """Disable partial writes, so that OpenSSL encrypts several records per call."""
    context.clear_mode(_PARTIAL_WRITES)


@implementer(ITransport, IConsumer, IPushProducer)
class TlsTransport(Protocol):
    """The TLS layer between a TCP connection and `protocol`.

    `tls` must use memory BIOs and be in the accept or connect state. A TLS error closes the
    connection, and `protocol` receives the `SSL.Error` as the reason.
    """

    transport: Any

    def __init__(self, tls: SSL.Connection, protocol: IProtocol) -> None:
        self._tls = tls
        self._protocol = protocol
        self._writer: DirectSocketWriter | None = None
        """None if the transport below has no socket, as in the simulator."""
        self._unsent: deque[bytes | memoryview] = deque()
        """Plaintext waiting for the handshake or for socket buffer space."""
        self._is_established = False
        self._is_full = False
        """True while the socket's send buffer is full."""
        self._producer: IPushProducer | None = None
        self.disconnecting = False
        """True if no more bytes are accepted from either side."""
        self._is_closed = False
        """True once sending has stopped."""
        self._is_half_closed = False
        """True if the other side has sent close_notify, and may still read."""
        self._error: Failure | None = None

    @cached_property
    def version(self) -> str:
        """The negotiated version, such as "1.3". Read it only after the handshake."""
        return self._tls.get_protocol_version_name().removeprefix("TLSv")

    # Events from the TCP connection.

    def connectionMade(self) -> None:
        if isinstance(self.transport, Connection):
            self._writer = DirectSocketWriter(self.transport)
        self._protocol.makeConnection(self)
        if not self._is_closed:
            self._receive(b"")

    def dataReceived(self, data: bytes) -> None:
        if not (self._is_closed or self._is_half_closed):
            self._receive(data)

    def readConnectionLost(self) -> None:
        """Ignore the FIN after close_notify; the protocol has already been notified."""

    def writeConnectionLost(self) -> None:
        """Do nothing: this transport never initiates a half-close."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._error is not None:
            reason = self._error
        elif reason.check(ConnectionDone) and not (self.disconnecting or self._is_half_closed):
            # A FIN without close_notify may be a truncation attack.
            reason = Failure(ConnectionLost())
        self._stop_sending()
        protocol = self._protocol
        self._producer = None
        del self._protocol, self._tls  # Break reference cycles.
        protocol.connectionLost(reason)

    def _receive(self, data: bytes) -> None:
        """Deliver the plaintext of all complete records, then handle TLS alerts and errors."""
        records: list[bytes] = []
        has_close_notify = is_plain_record = False
        try:
            if self._is_established and _is_one_record(data):
                is_plain_record = self._decrypt_record(data, records)
            elif len(data) <= STEP_BYTES:
                self._decrypt(data, records)
            else:
                view = memoryview(data)
                for offset in range(0, len(data), STEP_BYTES):
                    stop = offset + STEP_BYTES
                    self._decrypt(view[offset:stop], records, is_last=stop >= len(data))
        except SSL.ZeroReturnError:
            has_close_notify = True
        except SSL.Error:
            self._error = Failure()
        if records and not self.disconnecting:
            self._protocol.dataReceived(b"".join(records))
        if self._is_closed:
            return
        if self._error is not None:
            self._close()
            return
        if not is_plain_record:
            self._send(self._take_output())
        if has_close_notify:
            self._handle_close_notify()
        elif self._unsent:
            self._flush()

    def _handle_close_notify(self) -> None:
        """Handle close_notify. Since TLS 1.3 it ends only one direction (RFC 8446 §6.1)."""
        protocol = IHalfCloseableProtocol(self._protocol, None)
        can_send = self._is_established and self._tls.get_protocol_version() >= SSL.TLS1_3_VERSION
        if protocol is None or not can_send:
            self.loseConnection()
            return
        self._is_half_closed = True
        # Allow half-close only now: a FIN without close_notify may be forged.
        alsoProvides(self, IHalfCloseableProtocol)
        protocol.readConnectionLost()
        self._flush()

    def _decrypt_record(self, data: bytes, records: list[bytes]) -> bool:
        """Decrypt a single record into `records`. Return False if it was a TLS control message.

        This fast path for small requests avoids two `WantReadError`s, which each cost more than
        decrypting the record.
        """
        self._tls.bio_write(data)
        try:
            records.append(self._tls.recv(RECORD_BYTES))
        except SSL.WantReadError:
            return False
        return True

    def _decrypt(
        self, data: bytes | memoryview, records: list[bytes], *, is_last: bool = True
    ) -> None:
        """Advance the handshake, and append the plaintext of complete records to `records`.

        If more data follows, stop once OpenSSL holds less than before, to save a `WantReadError`.
        """
        tls = self._tls
        added_bytes = len(data)
        if data:
            tls.bio_write(data)
        try:
            if not self._is_established:
                self.advance_handshake(tls)
                self._is_established = True
            while is_last or added_bytes > 0:
                records.append(record := tls.recv(RECORD_BYTES))
                added_bytes -= len(record)
        except SSL.WantReadError:
            pass

    def advance_handshake(self, tls: SSL.Connection) -> None:
        """Continue the handshake. No plaintext is sent or delivered until this returns.

        Raise `SSL.WantReadError` to wait for more input, or another `SSL.Error` to reject the peer.
        """
        tls.do_handshake()

    # Sending.

    def write(self, data: bytes) -> None:
        if data and not self.disconnecting:
            self._unsent.append(data)
            self._flush()

    def writeSequence(self, data: Iterable[bytes]) -> None:
        if not self.disconnecting:
            self._unsent.extend(filter(None, data))
            self._flush()

    def _flush(self) -> None:
        """Send queued data until the socket is full. Complete a pending close once all is sent."""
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
        """Encrypt about `SEND_BYTES` of queued plaintext, and return the records."""
        unsent = self._unsent
        size = 0
        output: list[bytes] = []
        while unsent and size < SEND_BYTES:
            data = unsent[0]
            try:
                accepted_bytes = self._tls.send(memoryview(data)[:STEP_BYTES])
            except SSL.WantReadError:
                break  # The peer is renegotiating.
            if accepted_bytes < len(data):
                unsent[0] = memoryview(data)[accepted_bytes:]
            else:
                unsent.popleft()
            size += accepted_bytes
            output.append(self._tls.bio_read(_OUTPUT_BYTES))
            if len(output[-1]) == _OUTPUT_BYTES:
                output += self._take_output()  # The peer negotiated small records.
        return output

    def _take_output(self) -> list[bytes]:
        """Return OpenSSL's pending output, such as handshake messages."""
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
        elif self._writer.write_all(output, self._resume_sending) and not self._is_full:
            self._is_full = True
            if self._producer is not None:
                self._producer.pauseProducing()
        return True

    def _resume_sending(self) -> None:
        """Resume sending after the write buffer has drained."""
        self._is_full = False
        self._flush()
        if self._producer is not None and not (self._is_full or self.disconnecting):
            self._producer.resumeProducing()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Register a push producer, which is paused while the socket is full."""
        assert streaming, "only push producers are supported"
        if self._writer is None:
            self.transport.registerProducer(producer, True)
        else:
            self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None
        if self._writer is None:
            self.transport.unregisterProducer()

    # Closing.

    def loseConnection(self) -> None:
        """Flush and close, without awaiting the peer's close_notify, which many clients omit."""
        self.disconnecting = True
        if not self._is_established:
            self._unsent.clear()
        self._flush()

    def abortConnection(self) -> None:
        self._stop_sending()
        self.transport.abortConnection()

    def _close(self) -> None:
        """Send close_notify or an error alert, then close the TCP connection."""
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

    # Delegated to the TCP transport.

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


class TlsAcceptor:
    """Creates the TLS layer of incoming connections."""

    def __init__(self, certificate: IOpenSSLContextFactory) -> None:
        self.certificate = certificate

    def accept(self, protocol: IProtocol) -> TlsTransport:
        tls = SSL.Connection(self.certificate.getContext(), None)
        tls.set_accept_state()
        return TlsTransport(tls, protocol)


def _is_one_record(data: bytes) -> bool:
    """Return True if `data` is exactly one record of application data."""
    size = len(data) - _HEAD_BYTES
    return 0 < size < 1 << 16 and data.startswith(_DATA_HEAD + size.to_bytes(2))


def unwrap_tls(transport: Any) -> Any:
    """Return the underlying TCP transport, unwrapping TLS if present."""
    return transport.transport if isinstance(transport, TlsTransport) else transport
