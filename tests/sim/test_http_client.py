"""Tests of the simulated clients' HTTP client: reading responses and reporting failures."""

from random import Random
from typing import Any

import pytest
from twisted.internet.protocol import Factory, Protocol

from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.world import tcp_pipe
from sim.world.network import Network
from sim.world.reactor import Reactor
from sim.world.schedule import VirtualTimeScheduler
from sim.world.trace import TraceRecorder
from sim.world.world import API_PORT, World
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

GET = request_bytes(b"GET", b"/", [])
HELLO = b"HTTP/1.1 200 OK\r\nX-A: b\r\nContent-Length: 5\r\n\r\nhello"


class Server:
    """A server that answers each request with the next entry of `script`.

    An empty entry closes the connection. The pieces of a tuple are written one after another, with
    short pauses. `got` holds what was received.
    """

    def __init__(self, *script: bytes | tuple[bytes, ...], listen: bool = True) -> None:
        self.schedule = VirtualTimeScheduler()
        trace = TraceRecorder(self.schedule.seconds, None, on=False)
        self.network = Network(self.schedule, Random(1), trace)
        self.machine = self.network.add_machine("s", "10.0.0.1")
        self.script = list(script)
        self.connections = 0
        self.got = b""
        self.caller = HttpClient(Reactor(self.network.add_machine("c", "10.0.0.2")))
        if listen:
            factory = Factory.forProtocol(_Scripted)
            factory.server = self  # type: ignore[attr-defined]
            self.reactor = Reactor(self.machine)
            self.reactor.listenTCP(80, factory)

    def ask(self, request: bytes = GET, *, head: bool = False, seconds: float = 5.0) -> Response:
        got: list[Response] = []
        asked = self.caller.send(("10.0.0.1", 80), request, head=head, timeout_s=seconds)
        asked.addCallback(got.append)
        self.schedule.run_until(self.schedule.now + seconds + 1)
        assert len(got) == 1
        return got[0]


class _Scripted(Protocol):
    factory: Any

    def connectionMade(self) -> None:
        self.server: Server = self.factory.server
        self.server.connections += 1

    def dataReceived(self, data: bytes) -> None:
        self.server.got += data
        if not self.server.script:
            return
        answer = self.server.script.pop(0)
        for number, piece in enumerate(answer if isinstance(answer, tuple) else (answer,)):
            self.server.schedule.callLater(0.01 * number, self.say, piece)

    def say(self, piece: bytes) -> None:
        assert self.transport is not None
        if piece:
            self.transport.write(piece)
        else:
            self.transport.loseConnection()


def test_three_requests_use_one_connection() -> None:
    server = Server(HELLO, HELLO, HELLO)
    for _ in range(3):
        answer = server.ask()
        assert (answer.status, answer.body, answer.failed) == (200, b"hello", "")
        assert answer.header(b"x-a") == "b"
    assert server.connections == 1
    assert server.got == GET * 3


@pytest.mark.parametrize("cut", range(1, len(HELLO), 7))
def test_a_response_that_arrives_in_pieces_is_read_whole(
    cut: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each piece is cut in two again on its way."""
    monkeypatch.setattr(tcp_pipe, "SPLIT_ODDS", 1.0)
    server = Server((HELLO[:cut], HELLO[cut:]))
    assert server.ask().body == b"hello"


def test_the_response_to_a_head_request_has_no_body() -> None:
    """Its Content-Length must not make the client take the next response for a body."""
    server = Server(HELLO.removesuffix(b"hello"), HELLO)
    first = server.ask(head=True)
    assert (first.status, first.header(b"content-length"), first.body) == (200, "5", b"")
    assert server.ask().body == b"hello"
    assert server.connections == 1


def test_a_connection_that_closes_during_a_response_is_reported_as_lost() -> None:
    """The next request uses a new connection."""
    server = Server((HELLO[:-2], b""), HELLO)
    answer = server.ask()
    assert (answer.failed, answer.sent) == ("lost", True)
    assert server.ask().body == b"hello"
    assert server.connections == 2


def test_a_connection_that_was_closed_while_idle_is_not_used_again() -> None:
    """Servers close idle connections after a while."""
    server = Server((HELLO, b""), HELLO)
    assert server.ask().status == 200
    assert server.ask().status == 200
    assert server.connections == 2


def test_a_request_lost_on_a_reused_connection_is_marked_as_stale() -> None:
    """The node was restarted, so its machine does not know the connection any more."""
    server = Server(HELLO, HELLO)
    assert server.ask().status == 200
    for end in list(server.machine.endpoints):
        end.discard()
    answer = server.ask()
    assert (answer.failed, answer.sent, answer.stale) == ("lost", True, True)
    assert server.ask().status == 200
    assert not Server((HELLO[:-2], b"")).ask().stale


def test_a_connection_is_not_reused_after_connection_close() -> None:
    """The server may not have closed it yet."""
    server = Server(HELLO.replace(b"X-A: b", b"Connection: close"), HELLO)
    assert server.ask().status == 200
    assert server.ask().status == 200
    assert server.connections == 2


def test_a_second_response_to_one_request_ends_the_connection() -> None:
    """Otherwise the next request would get it."""
    server = Server((HELLO, HELLO.replace(b"hello", b"other")), HELLO)
    assert server.ask().body == b"hello"
    assert server.ask().body == b"hello"
    assert server.connections == 2


def test_a_response_that_is_not_http_is_reported_as_lost() -> None:
    assert Server(b"220 smtp ready\r\n").ask().failed == "lost"


def test_a_refused_connection_is_reported_as_refused_and_not_sent() -> None:
    answer = Server(listen=False).ask()
    assert (answer.failed, answer.sent) == ("refused", False)


def test_a_request_without_a_response_is_reported_as_sent_and_timed_out() -> None:
    """The server may have executed it. The connection is not used again."""
    server = Server()
    answer = server.ask(seconds=2.0)
    assert (answer.failed, answer.sent) == ("timeout", True)
    assert server.got == GET
    server.script.append(HELLO)
    assert server.ask().status == 200
    assert server.connections == 2


def test_a_request_that_gets_no_connection_is_reported_as_not_sent() -> None:
    """So the server has certainly not executed it."""
    server = Server()
    server.machine.up = False
    answer = server.ask(seconds=2.0)
    assert (answer.failed, answer.sent) == ("timeout", False)


def test_a_real_node_answers_the_client() -> None:
    """The node serves its production APIs on the simulated reactor."""
    world = World(1, 2, settings={"log": {"level": "critical"}})
    caller = HttpClient(Reactor(world.client_machine("c1", 1)))
    for name in world.names:
        world.start(name)
    world.run_for(8)
    place = (world.hosts["n1"].machine.ip, API_PORT)
    got: list[Response] = []

    def ask(method: bytes, target: bytes, body: bytes = b"", *, head: bool = False) -> Response:
        request = request_bytes(method, target, [], body)
        caller.send(place, request, head=head, timeout_s=5).addCallback(got.append)
        world.run_for(1)
        return got.pop()

    assert ask(b"PUT", b"/v1/buckets/b").status == 201
    large = b"x" * 100_000
    for body in (b"small", large):
        assert ask(b"PUT", b"/v1/buckets/b/objects/k", body).status == 200
        assert ask(b"GET", b"/v1/buckets/b/objects/k").body == body
        assert ask(b"HEAD", b"/v1/buckets/b/objects/k", head=True).status == 200
    assert ask(b"GET", b"/v1/buckets/b/objects/none").status == 404
