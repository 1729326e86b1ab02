"""The front door of the demo: it passes each request to a node that answers."""

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.error import ConnectionDone, ConnectionRefusedError
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from dynamo.demo.load_balancer import (
    HEAD_SECONDS,
    RETRY_BYTES_MAX,
    ClientConnection,
    DemoLoadBalancer,
)
from dynamo.features.console.api import ConsoleApi
from dynamo.http.site import site
from tests.support.http import Response, Wire, read_responses, request_bytes

ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nmeow"
GET = request_bytes("GET", "/v1/buckets")


class ClientWire(Wire):
    """A client's transport. The front door may put another protocol on it."""

    protocol: Any = None


class House:
    """A front door with the nodes n1 and n2 behind it, and one client."""

    def __init__(self) -> None:
        self.reactor: Any = MemoryReactorClock()
        self.nodes: Any = [SimpleNamespace(name=f"n{i}", address=("node", i)) for i in (1, 2)]
        pages = site(
            ConsoleApi("demo", "demo").app,
            reactor=self.reactor,
            wall_clock=lambda: 0.0,
            body_limit=100,
        )
        self.door = DemoLoadBalancer(self.reactor, pages, self._choose)
        self.wire = ClientWire()
        self.visitor: ClientConnection = self.door.buildProtocol(None)  # type: ignore[assignment]
        self.wire.protocol = self.visitor
        self.visitor.makeConnection(self.wire)

    def _choose(self, tried: Collection[Any]) -> Any:
        return next((node for node in self.nodes if node not in tried), None)

    def send(self, data: bytes) -> None:
        self.wire.protocol.dataReceived(data)

    def connect(self) -> tuple[int, Any, Wire]:
        """Accept the latest connection to a node. Return the node's number and both ends."""
        _, port, factory, _, _ = self.reactor.tcpClients[-1]
        link, wire = factory.buildProtocol(None), Wire()
        link.makeConnection(wire)
        return port, link, wire

    def refuse(self) -> None:
        """Refuse the latest connection to a node."""
        factory = self.reactor.tcpClients[-1][2]
        factory.clientConnectionFailed(None, Failure(ConnectionRefusedError()))

    def answers(self) -> list[Response]:
        return read_responses(self.wire.value(), ["GET"])


def lose(link: Any) -> None:
    link.connectionLost(Failure(ConnectionDone()))


def test_request_and_its_response_pass_unchanged_but_for_the_connection_header() -> None:
    house = House()
    house.send(GET[:10])
    assert not house.reactor.tcpClients
    house.send(GET[10:])
    number, link, wire = house.connect()
    assert number == 1
    assert wire.value() == GET[:-2] + b"Connection: close\r\n\r\n"
    link.dataReceived(ANSWER)
    lose(link)
    assert house.wire.value() == ANSWER
    assert house.wire.half_closed


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_if_a_node_does_not_run_another_one_gets_the_request(method: str) -> None:
    house = House()
    house.send(request_bytes(method, "/v1/buckets/b", b"{}" if method == "PUT" else None))
    house.refuse()
    number, link, wire = house.connect()
    assert number == 2
    assert wire.value().startswith(method.encode())
    link.dataReceived(ANSWER)
    assert house.wire.value() == ANSWER


def test_if_a_node_dies_before_its_response_a_read_is_sent_again() -> None:
    house = House()
    house.send(GET)
    lose(house.connect()[1])
    number, _, wire = house.connect()
    assert number == 2
    assert wire.value().startswith(GET[:20])


def test_if_a_node_dies_a_write_that_it_had_is_not_sent_again() -> None:
    """It could replace what somebody else wrote since."""
    house = House()
    house.send(request_bytes("PUT", "/v1/buckets/b/objects/k", b"meow"))
    lose(house.connect()[1])
    assert len(house.reactor.tcpClients) == 1
    (answer,) = house.answers()
    assert answer.status == 503
    assert "n1 failed before it responded" in answer.json()["detail"]


def test_a_long_request_is_not_kept_in_memory() -> None:
    house = House()
    house.send(b"PUT /v1/buckets/b/objects/k HTTP/1.1\r\nHost: h\r\nContent-Length: 900000\r\n\r\n")
    _, _, wire = house.connect()
    for _ in range(20):
        house.send(bytes(RETRY_BYTES_MAX // 4))
    assert len(wire.value()) > 5 * RETRY_BYTES_MAX
    assert not house.visitor.can_retry


def test_a_paused_node_is_abandoned() -> None:
    house = House()
    house.send(GET)
    _, link, wire = house.connect()
    house.door.abandon(house.nodes[0])
    assert wire.aborted
    lose(link)
    assert house.connect()[0] == 2


def test_without_any_node_the_client_is_told_what_to_do() -> None:
    house = House()
    house.nodes = []
    house.send(GET)
    (answer,) = house.answers()
    assert answer.status == 503
    assert "press s in the demo" in answer.json()["detail"]
    assert house.wire.half_closed


def test_a_slow_client_slows_the_node_down() -> None:
    house = House()
    house.send(GET)
    _, link, wire = house.connect()
    house.wire.always_full = True
    link.dataReceived(ANSWER)
    assert wire.paused


def test_a_browser_gets_the_console_without_any_node() -> None:
    house = House()
    house.nodes = []
    house.send(request_bytes("GET", "/", headers={"Accept": "text/html"}))
    (answer,) = house.answers()
    assert answer.status == 200
    assert b"<html" in answer.body
    assert not house.reactor.tcpClients


def test_idle_client_is_disconnected() -> None:
    house = House()
    house.send(GET[:10])
    house.reactor.advance(HEAD_SECONDS + 1)
    assert house.wire.aborted
