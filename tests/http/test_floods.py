"""A few clients cannot stop a node, neither by many requests nor by slow or unfinished ones."""

import socket
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.ssl import CertificateOptions

from dynamo.features.access.credentials import Principal
from dynamo.features.access.key_limits import KeyLimits
from dynamo.http import request_head as heads
from dynamo.http.client_progress import BYTES_PER_S_MIN, READER_PAUSE_S
from dynamo.http.connections import GUESTS_MAX, STALLED_S, ConnectionTracker
from dynamo.http.errors import HttpResponse
from dynamo.http.optional_tls import OptionalTlsFactory
from dynamo.http.request import Request
from dynamo.http.response_channel import AHEAD_BYTES
from dynamo.http.site import ApiRoutes, Site, site
from dynamo.http.tls import TlsAcceptor
from dynamo.rest.forms.multipart import MultipartFormReader
from dynamo.runtime.memory_budget import MemoryBudget
from tests.support.http import Client, Clock, Wire, logged_errors, read_responses, request_bytes

__all__ = ["logged_errors"]

MIB = 1 << 20


class Store:
    """Routes that answer at once, answer late, or read the body."""

    app = ApiRoutes()

    def __init__(self) -> None:
        self.asked = 0
        self.held: list[Deferred[HttpResponse]] = []
        self.clock: Any = None
        self.now_takes_s = 0.0

    @app.route("/now", methods=["GET"])
    @app.route("/healthz", methods=["GET"])
    async def now(self, request: Request) -> HttpResponse:
        self.asked += 1
        self.clock.rightNow += self.now_takes_s
        return HttpResponse(200, [])

    @app.route("/late", methods=["GET", "POST"])
    async def late(self, request: Request) -> HttpResponse:
        self.held.append(Deferred())
        return await self.held[-1]

    @app.route("/take", methods=["POST"])
    async def take(self, request: Request) -> HttpResponse:
        size = 0
        while piece := await request.body.read(MIB):
            size += len(piece)
        return HttpResponse(200, [], b"%d" % size)

    @app.route("/form", methods=["POST"])
    async def form(self, request: Request) -> HttpResponse:
        async for part in MultipartFormReader(request.body, "B").parts():
            await part.read(MIB)
        return HttpResponse(200, [])


class Port:
    """A server port with its own limits, to which test clients connect."""

    def __init__(self, *, memory: int = 4 * MIB, connections: int = 100) -> None:
        self.clock = Clock()
        self.store = Store()
        self.store.clock = self.clock
        self.budget = MemoryBudget(self.clock, memory)
        self.connections = ConnectionTracker(self.clock, connections)
        self.site: Site = site(
            self.store.app,
            reactor=self.clock,
            wall_clock=lambda: 0.0,
            body_limit=1 << 30,
            budget=self.budget,
            connections=self.connections,
            gate=self,
        )

    def check(self, request: Request, arguments: object) -> None:
        """Let the clients of an access key, whose id is in the query, use half of everything."""
        key_id = request.head.query.decode()
        if key_id:
            KeyLimits(None, 0.5).charge(request, Principal("key", key_id))

    def client(self) -> Client:
        return Client(self.site)

    def turn(self) -> None:
        """Run one turn of the reactor: the calls that are due now, but not those that
        they schedule."""
        for call in [c for c in self.clock.calls if c.getTime() <= self.clock.seconds()]:
            self.clock.calls.remove(call)
            call.called = 1
            call.func(*call.args, **call.kw)


# Requests.


@pytest.mark.long
def test_a_connection_starts_only_one_request_in_a_reactor_iteration() -> None:
    port = Port()
    first, second = port.client(), port.client()
    first.send(request_bytes("GET", "/now") * 10)
    assert port.store.asked == 1
    second.send(request_bytes("GET", "/now"))
    assert port.store.asked == 2
    for asked in range(3, 12):
        port.turn()
        assert port.store.asked == asked
    port.turn()
    assert (port.store.asked, len(first.responses())) == (11, 10)


def test_pipelining_gains_no_extra_reactor_iterations() -> None:
    """New requests wait behind earlier ones, and only a limited number of bytes is read
    in advance."""
    port = Port()
    client = port.client()
    client.send(request_bytes("GET", "/now") * 10)
    for _ in range(5):
        client.send(request_bytes("GET", "/now"))
    assert port.store.asked == 1
    while not client.wire.paused:
        client.send(request_bytes("GET", "/now") * 100)
        assert port.budget.used < 100_000
    asked = len(client.responses())
    assert asked == port.store.asked
    assert not client.wire.paused
    assert port.budget.used == 0


def test_no_request_is_started_for_a_client_that_does_not_read() -> None:
    port = Port()
    client = port.client()
    client.send(request_bytes("GET", "/late") + request_bytes("GET", "/now") * 5)
    client.channel.pauseProducing()
    port.store.held[0].callback(HttpResponse(200, []))
    port.clock.advance(0)
    client.send(request_bytes("GET", "/now"))
    port.clock.advance(0)
    assert port.store.asked == 0
    client.channel.resumeProducing()
    port.clock.advance(0)
    assert port.store.asked >= 5


@pytest.mark.parametrize("piece", [1, 7, 1000])
def test_each_header_byte_is_parsed_at_most_twice(
    monkeypatch: pytest.MonkeyPatch, piece: int
) -> None:
    """It is parsed once on arrival, to refuse bad headers early, and once when all
    headers are there."""
    parsed = 0
    feed = heads.feed_parser

    def count(parser: Any, data: bytes) -> None:
        nonlocal parsed
        parsed += len(data)
        feed(parser, data)

    monkeypatch.setattr(heads, "feed_parser", count)
    client = Port().client()
    fields = b"".join(b"a%d:b\r\n" % number for number in range(190))
    data = b"GET /now HTTP/1.1\r\nHost: n\r\n" + fields + b"b:" + b"c" * 20_000 + b"\r\n\r\n"
    client.send_pieces(data, piece)
    assert [answer.status for answer in client.responses()] == [200]
    assert parsed <= 2 * len(data)


def test_too_many_header_fields_are_rejected_before_the_rest_is_parsed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The size limit alone would allow eight thousand fields."""
    seen: list[heads.HeadCollector] = []
    monkeypatch.setattr(
        heads, "HeadCollector", lambda made=heads.HeadCollector: seen.append(made()) or seen[-1]
    )
    for end in (b"", b"\r\n"):
        client = Port().client()
        client.send(b"GET /now HTTP/1.1\r\nHost: n\r\n" + b"a:b\r\n" * 6000 + end)
        assert [answer.status for answer in client.responses()] == [431]
        assert seen[-1].line_count == heads.FIELDS_MAX + 1


def test_a_flood_of_empty_lines_is_rejected() -> None:
    client = Port().client()
    client.send(b"\r\n" * 30_000)
    assert [answer.status for answer in client.responses()] == [400]


# Memory.


def stall(port: Port, method: str = "POST", path: str = "/take", size: int = 100 * MIB) -> Client:
    """Return a client that has sent the beginning of a body, and then nothing."""
    client = port.client()
    head = f"{method} {path} HTTP/1.1\r\nHost: n\r\nContent-Length: {size}\r\n\r\n"
    client.send(head.encode() + b"x" * min(1000, size - 1))
    return client


def test_stalled_uploads_make_room_for_others() -> None:
    port = Port()
    stalled = [stall(port) for _ in range(20)]
    port.clock.advance(STALLED_S + 1000 / BYTES_PER_S_MIN)
    body = b"x" * (MIB + 1)
    good = port.client()
    good.send(request_bytes("POST", "/take", body))
    for _ in range(20):
        port.clock.advance(0.25)
    assert [answer.status for answer in good.responses()] == [200]
    told = [answer for client in stalled for answer in client.responses()]
    assert {answer.status for answer in told} == {503}
    assert all(answer.headers["retry-after"] for answer in told)
    assert port.budget.used <= port.budget.limit


@pytest.mark.parametrize(("unread", "is_broken_off"), [(1, True), (AHEAD_BYTES, False)])
def test_an_upload_does_not_stall_if_its_bytes_wait_for_a_busy_node(
    unread: int, is_broken_off: bool
) -> None:
    port, (here, there) = Port(), socket.socketpair()
    with here, there:
        client = stall(port)
        client.wire.getHandle = lambda: here  # type: ignore[attr-defined]
        there.sendall(bytes(unread))
        port.clock.advance(READER_PAUSE_S + STALLED_S)
        port.connections.free_memory(MIB)
        assert port.connections.evicted_count == is_broken_off


@pytest.mark.parametrize("has_read", [False, True])
def test_a_download_does_not_stall_if_its_client_waits_for_a_busy_node(has_read: bool) -> None:
    port, (here, there) = Port(), socket.socketpair()
    with here, there:
        client = port.client()
        client.wire.getHandle = lambda: here  # type: ignore[attr-defined]
        here.setblocking(False)
        sent = here.send(bytes(4 * MIB))
        client.channel.pauseProducing()
        there.recv(sent * has_read, socket.MSG_WAITALL)
        port.clock.advance(READER_PAUSE_S + STALLED_S)
        port.connections.free_memory(MIB)
        assert client.wire.aborted != has_read


def test_connection_memory_is_accounted_and_released() -> None:
    port = Port()
    clients = [
        stall(port),
        stall(port, size=60_000),
        port.client(),
        port.client(),
    ]
    clients[2].send(b"GET /now HTTP/1.1\r\nA: " + b"b" * 5000)
    clients[3].send(request_bytes("POST", "/late", b"x" * 50_000) + b"y" * 3000)
    assert port.budget.used > MIB + 60_000 + 5000 + 53_000
    for client in clients:
        client.vanish()
    assert port.budget.used == 0


def test_a_node_with_full_memory_rejects_bodies_but_answers_other_requests() -> None:
    port = Port(memory=MIB)
    while port.budget.used + 60_000 <= MIB:
        port.client().send(request_bytes("POST", "/late", b"x" * 60_000))
    refused = port.client().ask("POST", "/late", b"x" * 60_000)
    assert (refused.status, refused.headers["retry-after"]) == (503, "1")
    assert port.client().ask("GET", "/now").status == 200
    for held in port.store.held:
        held.callback(HttpResponse(200, []))
    assert port.budget.used == 0


def test_a_node_above_its_memory_limit_answers_only_health_checks() -> None:
    port = Port(memory=MIB)
    room = port.budget.hold(2 * MIB)
    refused = port.client().ask("GET", "/now")
    assert (refused.status, refused.headers["retry-after"]) == (503, "1")
    assert port.client().ask("GET", "/healthz").status == 200
    room.free()
    assert port.client().ask("GET", "/now").status == 200


# Connections.


def test_the_longest_idle_connection_is_closed_for_a_new_one() -> None:
    port = Port(connections=3)
    clients = []
    for _ in range(3):
        clients.append(port.client())
        port.clock.advance(1)
    assert clients[0].ask("GET", "/now").status == 200
    newcomer = port.client()
    assert [client.closed for client in clients] == [False, True, False]
    assert newcomer.ask("GET", "/now").status == 200


def test_a_new_connection_gets_only_health_checks_if_all_others_are_busy() -> None:
    port = Port(connections=3)
    for _ in range(3):
        port.client().send(request_bytes("GET", "/late"))
    asks, wants = port.client(), port.client()
    assert asks.ask("GET", "/healthz").status == 200
    refused = wants.ask("GET", "/now")
    assert (refused.status, refused.headers["retry-after"]) == (503, "1")
    assert asks.closed
    assert wants.closed


def test_clients_that_got_their_last_response_make_room_for_others() -> None:
    """The node still discards what such a client may send, but only while nobody else waits."""
    port = Port(connections=3)
    refused = [port.client() for _ in range(3)]
    for client in refused:
        client.send(b"noise\r\n\r\n")
        assert (client.responses()[0].status, client.closed) == (400, False)
    assert port.client().ask("GET", "/now").status == 503
    port.clock.advance(STALLED_S)
    assert port.client().ask("GET", "/now").status == 200
    assert [client.closed for client in refused] == [True, False, False]


def test_each_of_two_ports_that_share_a_limit_notices_that_all_connections_are_closed() -> None:
    """Otherwise a node with two ports would wait for its whole grace period when it stops."""
    port, ended = Port(), list[str]()
    other = site(
        port.store.app,
        reactor=port.clock,
        wall_clock=lambda: 0.0,
        body_limit=1,
        connections=port.connections,
    )
    clients = [port.client(), Client(other)]
    port.site.finish().addCallback(lambda _: ended.append("one"))
    other.finish().addCallback(lambda _: ended.append("other"))
    for client in clients:
        assert (client.closed, ended) == (True, [])
        client.close()
    assert ended == ["one", "other"]


def connect(port: Port, count: int) -> list[Any]:
    """Open connections to the port as one that also accepts TLS. The clients are silent yet."""
    tls, together = TlsAcceptor(CertificateOptions()), port.connections
    listener = OptionalTlsFactory(port.site, tls, port.clock, lambda: True, together)
    wires: list[Any] = [Wire() for _ in range(count)]
    for wire in wires:
        wire.protocol = listener.buildProtocol(None)
        wire.protocol.makeConnection(wire)
    return wires


def test_new_clients_that_may_use_tls_keep_their_connections_while_older_ones_are_idle() -> None:
    """Many may come in one turn of the reactor, before it reads the first byte of any."""
    port = Port(connections=3)
    idle = [port.client() for _ in range(3)]
    port.clock.advance(1)
    wires = connect(port, 3)
    assert [client.closed for client in idle] == [True] * 3
    assert [wire.aborted for wire in wires] == [False] * 3


def test_new_optional_tls_client_evicts_a_stalled_one() -> None:
    port = Port(connections=2)
    stalled = [stall(port), stall(port)]
    port.clock.advance(STALLED_S + 1000 / BYTES_PER_S_MIN)
    [wire] = connect(port, 1)
    wire.protocol.dataReceived(request_bytes("GET", "/now"))
    assert read_responses(wire.value())[0].status == 200
    assert [len(client.responses()) for client in stalled] == [1, 0]


def test_new_optional_tls_client_counts_once_at_the_connection_limit() -> None:
    port = Port(connections=1)
    port.client().send(request_bytes("GET", "/late"))
    [wire] = connect(port, 1)
    wire.protocol.dataReceived(request_bytes("GET", "/now"))
    assert read_responses(wire.value())[0].status == 503
    assert port.connections.rejected_count == 1


def test_the_number_of_extra_connections_for_health_checks_is_limited() -> None:
    port = Port(connections=3)
    for _ in range(3):
        port.client().send(request_bytes("GET", "/late"))
    crowd = [port.client() for _ in range(GUESTS_MAX + 5)]
    assert [client.wire.aborted for client in crowd] == [False] * GUESTS_MAX + [True] * 5


# Reactor turns.


def test_slower_actions_mean_fewer_starts_per_reactor_iteration() -> None:
    """This leaves time for work that does not wait for a turn."""
    port = Port()
    begun: list[int] = []

    def act() -> None:
        begun[-1] += 1
        port.clock.rightNow += 0.004

    for _ in range(200):
        port.site.fair_queue.run_later(act)
    while sum(begun) < 200:
        begun.append(0)
        port.turn()
        port.clock.rightNow += 0.001
        assert len(begun) < 200
    assert max(begun[8:]) <= 4
    assert min(begun) >= 1


def test_expensive_connection_is_paused_for_one_reactor_iteration() -> None:
    port = Port()
    client = port.client()
    port.store.now_takes_s = 0.02
    client.send(request_bytes("GET", "/now"))
    assert client.wire.paused
    port.turn()
    assert not client.wire.paused


def test_the_clients_of_one_key_cannot_use_up_all_connections() -> None:
    """If one of their connections is idle, it is closed. Otherwise they are refused."""
    port = Port(connections=8)
    busy = [port.client() for _ in range(3)]
    for client in busy:
        client.send(request_bytes("GET", "/late?greedy"))
    idle, newer = port.client(), port.client()
    assert idle.ask("GET", "/now?greedy").status == 200
    newer.send(request_bytes("GET", "/late?greedy"))
    assert (idle.closed, newer.closed) == (True, False)
    assert port.client().ask("GET", "/now?greedy").status == 503
    assert port.client().ask("GET", "/now?modest").status == 200


def test_the_clients_of_one_key_cannot_use_up_all_memory() -> None:
    port = Port(memory=8 * MIB)
    for _ in range(5):
        stall(port, path="/take?greedy").send(bytes(MIB))
    assert port.budget.used > 4 * MIB
    assert port.client().ask("POST", "/take?greedy", b"x").status == 503
    assert port.client().ask("POST", "/take?modest", b"x").status == 200


def test_files_in_forms_count_against_the_memory_limit() -> None:
    """A file in a form can be as large as any other."""
    port = Port(memory=8 * MIB)
    boundary = "POST /form HTTP/1.1\r\nHost: n\r\nContent-Type: multipart/form-data; boundary=B\r\n"
    head = f"{boundary}Content-Length: {100 * MIB}\r\n\r\n--B\r\n"
    part = 'Content-Disposition: form-data; name="file"; filename="f"\r\n\r\n'
    for _ in range(3):
        client = port.client()
        client.send((head + part).encode())
        client.send(bytes(100_000))
    assert port.budget.used > 3 * MIB
