"""The TLS layer on Twisted's real transport, with Python's `ssl` at the far end."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from random import Random
from typing import Any

import pytest
from OpenSSL import SSL
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IHalfCloseableProtocol
from twisted.internet.protocol import Protocol
from twisted.internet.tcp import Connection
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from zope.interface import alsoProvides

from dynamo.config.client_certificates import issue_server_certificate
from dynamo.http.certificates import SelfIssuedCertificate
from dynamo.http.tls import RECORD_BYTES, SEND_BYTES, TlsTransport

MIB = 1 << 20
CERTIFICATE = SelfIssuedCertificate(
    lambda: issue_server_certificate("secret", "demo", ["localhost"], 1e9), lambda: 0
)


class Inside(Protocol):
    """A protocol and a producer that notes what it is told."""

    def __init__(self) -> None:
        self.got: list[bytes] = []
        self.is_paused = self.has_input_ended = False
        self.reason: type[BaseException] | None = None

    def dataReceived(self, data: bytes) -> None:
        self.got.append(data)

    def connectionLost(self, reason: Any = None) -> None:
        self.reason = reason.type

    def readConnectionLost(self) -> None:
        self.has_input_ended = True

    def pauseProducing(self) -> None:
        self.is_paused = True

    def resumeProducing(self) -> None:
        self.is_paused = False


class Pair:
    """A server's connection, whose reactor and client the test plays."""

    def __init__(self, near: socket.socket, far: socket.socket, context: ssl.SSLContext) -> None:
        self.reactor, self.far, self.inside = MemoryReactorClock(), far, Inside()
        far.setblocking(False)
        accepting = SSL.Connection(CERTIFICATE.getContext(), None)
        accepting.set_accept_state()
        self.server = TlsTransport(accepting, self.inside)
        self.tcp = Connection(near, self.server, self.reactor)
        self.tcp.connected, self.tcp.bufferSize = True, MIB
        self.server.makeConnection(self.tcp)
        self.server.registerProducer(self.inside, True)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = context.wrap_bio(self.incoming, self.outgoing)
        self.got, self.has_heard_goodbye = b"", False

    def shake_hands(self) -> None:
        for _ in range(3):
            self.read()
            self.send(b"")

    def send(self, data: bytes) -> None:
        """Let the client send, and the server read once."""
        if data:
            self.client.write(data)
        self.far.sendall(self.outgoing.read())
        self._end_if(self.tcp.doRead())

    def read(self) -> None:
        """Let the client read all that is there."""
        with suppress(BlockingIOError):
            while data := self.far.recv(MIB):
                self.incoming.write(data)
        with suppress(ssl.SSLWantReadError):
            while data := self.client.read(MIB):
                self.got += data
            self.has_heard_goodbye = True

    def turn(self) -> None:
        """Let Twisted write, if it waits for that."""
        if self.reactor.getWriters():
            self._end_if(self.tcp.doWrite())

    def settle(self) -> None:
        self.read()
        while self.reactor.getWriters():
            self.turn()
            self.read()

    def _end_if(self, why: Any) -> None:
        if why is not None:
            self.tcp.connectionLost(Failure(why))


def trusting_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def new(request: pytest.FixtureRequest) -> Iterator[Pair]:
    context = trusting_context()
    context.maximum_version = request.param
    context.set_alpn_protocols(["h2", "http/1.1"])
    near, far = socket.socketpair()
    with near, far:
        yield Pair(near, far, context)


@pytest.fixture
def pair(new: Pair) -> Pair:
    new.shake_hands()
    return new


def test_a_small_response_needs_no_reactor_iteration(pair: Pair) -> None:
    assert pair.client.selected_alpn_protocol() == "http/1.1"
    pair.server.write(b"hello")
    pair.read()
    assert (pair.got, pair.reactor.getWriters()) == (b"hello", [])
    assert pair.reactor.getDelayedCalls() == []


def test_a_client_may_ask_for_http_1_0() -> None:
    context = trusting_context()
    context.set_alpn_protocols(["http/1.0"])
    near, far = socket.socketpair()
    with near, far:
        pair = Pair(near, far, context)
        pair.shake_hands()
        assert pair.client.selected_alpn_protocol() == "http/1.0"


def test_all_records_of_one_read_reach_the_protocol_in_one_call(pair: Pair) -> None:
    data = Random(1).randbytes(150_000)
    pair.send(data)
    assert pair.inside.got == [data]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("reads", [2, 22])
def test_each_record_arrives_as_soon_as_it_is_complete(pair: Pair, reads: int, seed: int) -> None:
    """A read may bring one whole record, a part of one, or the ends of several."""
    rng, sent, wire = Random(seed), b"", b""
    ends = {0: 0}
    for _ in range(60):
        content = rng.randbytes(rng.choice([1, 300, *[RECORD_BYTES] * (1 + 4 * seed)]))
        pair.client.write(content)
        sent, wire = sent + content, wire + pair.outgoing.read()
        ends[len(wire)] = len(sent)
    cuts = {end + rng.choice([0, 0, 0, -1, 3, 5]) for end in rng.sample(sorted(ends)[1:-1], reads)}
    for start, stop in pairwise([0, *sorted(cuts), len(wire)]):
        pair.server.dataReceived(wire[start:stop])
        assert b"".join(pair.inside.got) == sent[: ends[max(e for e in ends if e <= stop)]]


def test_a_changed_record_ends_the_connection(pair: Pair) -> None:
    pair.client.write(b"request")
    record = pair.outgoing.read()
    pair.server.dataReceived(record[:-1] + bytes([record[-1] ^ 1]))
    pair.turn()
    assert (pair.inside.got, pair.inside.reason) == ([], SSL.Error)


def test_bytes_that_are_written_before_the_handshake_follow_it(new: Pair) -> None:
    new.server.write(b"early")
    new.shake_hands()
    new.read()
    assert new.got == b"early"


@pytest.mark.parametrize("seed", range(3))
def test_writes_stay_in_order(pair: Pair, seed: int) -> None:
    rng, sent = Random(seed), b""
    for _ in range(20):
        pieces = [rng.randbytes(rng.choice([0, 1, 70_000, 300_000])) for _ in range(2)]
        pair.server.writeSequence(pieces)
        sent += b"".join(pieces)
        for step in rng.choices([pair.read, pair.turn, lambda: pair.send(b"x")], k=6):
            step()
    pair.settle()
    assert pair.got == sent


def test_a_client_that_does_not_read_pauses_the_producer_and_holds_one_step(pair: Pair) -> None:
    pair.server.write(bytes(2 * MIB))
    pair.turn()
    assert pair.inside.is_paused
    assert len(pair.tcp.dataBuffer) < SEND_BYTES * 1.01
    while len(pair.got) < 2 * MIB:
        assert pair.inside.is_paused
        pair.turn()
        pair.read()
    assert not pair.inside.is_paused


def test_connection_closes_after_last_byte_without_awaiting_close_notify(pair: Pair) -> None:
    pair.server.write(bytes(MIB))
    pair.server.loseConnection()
    pair.server.write(b"too late")
    pair.settle()
    assert (len(pair.got), pair.has_heard_goodbye) == (MIB, True)
    assert pair.inside.reason is ConnectionDone


def test_data_before_close_notify_is_delivered(pair: Pair) -> None:
    pair.client.write(b"last words")
    with suppress(ssl.SSLWantReadError):
        pair.client.unwrap()
    pair.send(b"")
    pair.turn()
    assert (pair.inside.got, pair.inside.reason) == ([b"last words"], ConnectionDone)


@pytest.mark.parametrize("new", [ssl.TLSVersion.TLSv1_3], indirect=True)
@pytest.mark.parametrize("with_fin", [False, True])
def test_close_notify_in_tls_1_3_leaves_the_response_open(pair: Pair, with_fin: bool) -> None:
    alsoProvides(pair.inside, IHalfCloseableProtocol)
    pair.client.write(b"request")
    with suppress(ssl.SSLWantReadError):
        pair.client.unwrap()
    pair.send(b"")
    if with_fin:
        pair.tcp.readConnectionLost(Failure(ConnectionDone()))
    assert (pair.inside.got, pair.inside.has_input_ended) == ([b"request"], True)
    pair.server.write(bytes(3 * MIB))
    pair.settle()
    assert len(pair.got) == 3 * MIB
    pair.server.loseConnection()
    pair.turn()
    assert pair.inside.reason is ConnectionDone


@pytest.mark.parametrize("new", [ssl.TLSVersion.TLSv1_2], indirect=True)
def test_close_notify_in_tls_1_2_ends_both_directions(pair: Pair) -> None:
    alsoProvides(pair.inside, IHalfCloseableProtocol)
    with suppress(ssl.SSLWantReadError):
        pair.client.unwrap()
    pair.send(b"")
    pair.turn()
    assert pair.inside.reason is ConnectionDone


def test_a_fin_without_close_notify_is_no_half_close(pair: Pair) -> None:
    alsoProvides(pair.inside, IHalfCloseableProtocol)
    pair.tcp.readConnectionLost(Failure(ConnectionDone()))
    assert (pair.inside.reason, pair.inside.has_input_ended) == (ConnectionLost, False)


def test_eof_without_close_notify_is_unclean(pair: Pair) -> None:
    pair.far.shutdown(socket.SHUT_WR)
    pair.tcp.connectionLost(Failure(pair.tcp.doRead()))
    assert pair.inside.reason is ConnectionLost


def test_a_changed_record_ends_the_connection_and_reaches_nobody(pair: Pair) -> None:
    pair.client.write(b"good")
    pair.client.write(b"changed")
    records = bytearray(pair.outgoing.read())
    records[-1] ^= 1
    pair.far.sendall(records)
    pair.send(b"behind it")
    pair.turn()
    assert (pair.inside.got, pair.inside.reason) == ([b"good"], SSL.Error)
    with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
        pair.read()
