"""The connections to peers are kept, reused and closed."""

import gzip
from typing import Any

import pytest
import treq
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.protocol import Protocol
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure

from dynamo.kernel.peers.peer_agent import IDLE_MAX, IDLE_S, PeerAgent
from dynamo.kernel.peers.treq_client import peer_client, peer_url
from tests.support.logs import hearing

ADDRESS = "127.0.0.1:7001"
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab"


class Wire(StringTransport):
    """A connection to a peer that the test plays."""

    protocol: Protocol

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing, because nothing waits here."""

    def take(self) -> bytes:
        """Return what was sent since the last call."""
        sent = self.value()
        self.clear()
        return sent

    def end(self, why: Exception | None = None) -> None:
        """Tell this node that the connection is closed."""
        self.protocol.connectionLost(Failure(why or ConnectionDone()))


class Peers:
    """A client, and the connections that it has opened."""

    def __init__(self) -> None:
        self.reactor: Any = MemoryReactorClock()
        self.agent: PeerAgent
        self.http, self.agent = peer_client(self.reactor)
        self.wires: list[Wire] = []

    def ask(self, data: bytes = b"x") -> Deferred[Any]:
        """Begin a request. Open the connection if the client wants a new one."""
        asked = self.http.request(
            "POST", peer_url(ADDRESS, "/peer/ops"), data=data, reactor=self.reactor
        )
        while len(self.wires) < len(self.reactor.tcpClients):
            factory = self.reactor.tcpClients[len(self.wires)][2]
            wire = Wire()
            wire.protocol = factory.buildProtocol(None)
            wire.protocol.makeConnection(wire)
            self.wires.append(wire)
        return asked


@pytest.fixture
def peers() -> Peers:
    return Peers()


def test_one_connection_carries_many_requests(peers: Peers) -> None:
    """The answer may come in any pieces."""
    for _ in range(3):
        asked = peers.ask(b"body")
        sent = peers.wires[0].take()
        assert sent == (
            b"POST /peer/ops HTTP/1.1\r\nHost: 127.0.0.1:7001\r\nContent-Length: 4\r\n\r\nbody"
        )
        for place in range(len(ANSWER)):
            peers.wires[0].protocol.dataReceived(ANSWER[place : place + 1])
        response: Any = asked.result
        assert response.code == 200
        assert treq.content(response).result == b"ab"
    assert len(peers.wires) == 1


def test_an_error_response_keeps_only_the_headers_of_the_protocol(peers):
    asked = peers.ask()
    peers.wires[0].protocol.dataReceived(
        b"HTTP/1.1 401 Unauthorized\r\nContent-Encoding: gzip\r\nContent-Length: 2\r\n"
        b"X-Dynamo-Time: 5\r\n\r\nab"
    )
    assert asked.result.headers.getRawHeaders(b"X-Dynamo-Time") == [b"5"]
    assert treq.content(asked.result).result == b"ab"


def test_requests_at_the_same_time_have_connections_of_their_own(peers: Peers) -> None:
    """Only some of them are kept."""
    asked = [peers.ask() for _ in range(IDLE_MAX + 2)]
    assert len(peers.wires) == IDLE_MAX + 2
    for wire in peers.wires:
        wire.protocol.dataReceived(ANSWER)
    results: list[Any] = [one.result for one in asked]
    assert [response.code for response in results] == [200] * len(asked)
    assert sum(wire.disconnecting for wire in peers.wires) == 2


@pytest.mark.parametrize("last", [b"Connection: close\r\n", b""])
def test_a_connection_that_the_peer_closes_is_not_used_again(peers: Peers, last: bytes) -> None:
    """The peer says so in its answer, or closes the connection later."""
    peers.ask()
    first = peers.wires[0]
    first.protocol.dataReceived(b"HTTP/1.1 200 OK\r\n" + last + b"Content-Length: 0\r\n\r\n")
    if not last:
        first.end()
    peers.ask()
    assert len(peers.wires) == 2


@pytest.mark.parametrize("error", [ConnectionLost, ConnectionDone])
def test_a_peer_that_has_dropped_its_connections_breaks_only_one_request(peers, error) -> None:
    """After a power cut it has told nobody, and after a new secret the news is on its way."""
    for _ in range(5):
        peers.ask()
    for wire in peers.wires:
        wire.protocol.dataReceived(ANSWER)
    failed = peers.ask()
    peers.wires[4].end(error())
    failed.addErrback(lambda _: None)
    peers.ask()
    assert len(peers.wires) == 6


def test_unused_connections_are_closed(peers: Peers) -> None:
    """A connection that was used since the last look stays."""
    for _ in range(2):
        peers.ask()
    for wire in peers.wires:
        wire.protocol.dataReceived(ANSWER)
    for _ in range(3):
        peers.reactor.advance(IDLE_S)
        peers.ask()
        assert len(peers.wires) == 2
        peers.wires[1].protocol.dataReceived(ANSWER)
    assert [wire.disconnecting for wire in peers.wires] == [True, False]
    for wire in peers.wires:
        wire.end()
    peers.reactor.advance(IDLE_S)
    assert peers.reactor.getDelayedCalls() == []


def test_after_close_no_connection_is_kept(peers: Peers) -> None:
    for _ in range(2):
        peers.ask()
    peers.wires[0].protocol.dataReceived(ANSWER)
    peers.agent.close()
    assert [wire.disconnecting for wire in peers.wires] == [True, False]
    peers.wires[1].protocol.dataReceived(ANSWER)
    assert peers.wires[1].disconnecting
    assert peers.reactor.getDelayedCalls() == []


def test_after_a_new_start_requests_get_new_connections(peers: Peers) -> None:
    for _ in range(2):
        peers.ask()
    peers.wires[0].protocol.dataReceived(ANSWER)
    peers.agent.reset()
    peers.ask()
    peers.wires[1].protocol.dataReceived(ANSWER)
    assert [wire.disconnecting for wire in peers.wires] == [True, True, False]
    peers.wires[2].protocol.dataReceived(ANSWER)
    peers.ask()
    assert len(peers.wires) == 3


def test_bytes_that_answer_no_request_end_the_connection(peers: Peers) -> None:
    """They could otherwise be taken for the answer to the next one."""
    peers.ask()
    peers.wires[0].protocol.dataReceived(ANSWER)
    peers.wires[0].protocol.dataReceived(ANSWER)
    assert peers.wires[0].disconnecting
    peers.ask()
    assert len(peers.wires) == 2


def test_a_cancelled_request_breaks_its_connection(peers: Peers) -> None:
    asked = peers.ask()
    asked.cancel()
    failed: Any = asked.result
    assert failed.check(CancelledError)
    asked.addErrback(lambda _: None)
    assert peers.wires[0].disconnecting
    peers.wires[0].end()


def test_an_attempt_to_connect_is_not_logged(peers: Peers) -> None:
    """Each member that is away would otherwise get two lines every other second."""
    heard: list[Any] = []
    peers.ask()
    with hearing(heard.append):
        peers.reactor.tcpClients[0][2].doStart()
        peers.reactor.tcpClients[0][2].doStop()
    assert heard == []


def test_response_is_never_decompressed(peers: Peers) -> None:
    """treq would unpack it without a limit."""
    packed = gzip.compress(bytes(100_000))
    asked = peers.ask()
    head = b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: %d\r\n\r\n" % len(packed)
    peers.wires[0].protocol.dataReceived(head + packed)
    assert asked.result.content().result == packed
