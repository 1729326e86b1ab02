"""Tests of connections whose requests wait for a busy node."""

import os
import select
import socket
from contextlib import ExitStack, closing
from math import inf
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.tcp import Port, Server
from twisted.internet.testing import MemoryReactor

from dynamo.features.multicore.forwarding.client_socket import ClientSocket
from dynamo.features.multicore.forwarding.receiver import ForwarderConnection
from dynamo.features.multicore.forwarding.sender import ForwardingClient
from dynamo.http.admission_queue import DIRECT_MAX, AdmissionQueue
from dynamo.http.client_ports import ClientPorts
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.site import ApiRoutes, site
from dynamo.timeouts import IDLE_S, PROXIED_READER_S, SHORT_QUEUE_S, SILENCE_S
from sim.world.schedule import VirtualTimeScheduler
from tests.support.http import Client, read_responses, request_bytes

SOCKET_TIMEOUT_S = 60


class BusyNode:
    """Admits no request until `admit` is called."""

    app = ApiRoutes()

    def __init__(self):
        self.clock = VirtualTimeScheduler()
        self.events = []
        self.queue = AdmissionQueue(self.clock, range(DIRECT_MAX), 10, float, lambda: inf)
        self.queue.limit.count_free_slots = lambda now: 0
        self.site = site(
            self.app, reactor=self.clock, queue=self.queue, wall_clock=float, body_limit=99
        )

    def run(self, seconds):
        self.clock.run_until(self.clock.now + seconds)

    def admit(self):
        del self.queue.limit.count_free_slots
        self.run(0.1)

    def send(self, method, path, headers=None):
        client = Client(self.site)
        client.send(request_bytes(method, path, None, headers))
        return client

    @app.route("/")
    @app.route("/status/")
    @app.route("/v1/access")
    @app.route("/v1/codes")
    @describe("Node", needs="greeting", balancing="repeat", responses={200: ResponseSpec()})
    def greet(self, request):
        return b"hello"

    @app.route("/slow")
    def wait(self, request):
        return Deferred(lambda _: self.events.append("cancelled"))

    @app.route("/download")
    async def download(self, request):
        await request.send(b"x", request.make_head(200, [(b"Content-Length", b"2")]))

    @app.route("/<rest:path>")
    async def echo(self, request, path):
        self.events.append(path)
        return HttpResponse(200, [], await request.body.read(99))


@pytest.fixture
def node():
    return BusyNode()


@pytest.fixture
def connection(node):
    """Yield a client's socket, and a function that lets the node process what has arrived."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname(), SOCKET_TIMEOUT_S) as client,
        listener.accept()[0] as accepted,
    ):
        reactor = MemoryReactor()
        reactor.callLater = node.clock.callLater
        channel = node.site.buildProtocol(None)
        channel.makeConnection(Server(accepted, channel, client.getsockname(), None, 0, reactor))

        def receive():
            assert select.select([accepted], [], [], SOCKET_TIMEOUT_S)[0]
            if channel.transport.doRead():
                channel.readConnectionLost()

        yield client, receive


def statuses(client):
    return [response.status for response in client.responses()]


@pytest.mark.parametrize(("delay_s", "status"), [(SILENCE_S - 1, 200), (SILENCE_S + 1, 408)])
def test_the_timeout_for_a_body_starts_with_the_invitation(node, delay_s, status):
    client = node.send("PUT", "/file", {"Expect": "100-continue", "Content-Length": "4"})
    node.run(2 * SILENCE_S)
    node.admit()
    node.run(delay_s)
    client.send(b"body")
    assert statuses(client) == [status]


@pytest.mark.needs("linux")
@pytest.mark.parametrize(("is_running", "events"), [(False, []), (True, ["cancelled"])])
def test_a_read_ends_when_its_client_has_left(node, connection, is_running, events):
    client, receive = connection
    client.sendall(request_bytes("GET", "/slow" if is_running else "/file"))
    receive()
    if is_running:
        node.admit()
    client.shutdown(socket.SHUT_WR)
    receive()
    node.run(1)
    (channel,) = node.site.connections.open
    hang_up = select.poll()
    hang_up.register(channel.find_socket(), 0)
    client.close()
    assert hang_up.poll(1000 * SOCKET_TIMEOUT_S)
    node.run(1)
    if not is_running:
        node.admit()
    assert node.events == events


@pytest.mark.needs("linux")
@pytest.mark.parametrize(("wait_s", "events"), [(0, []), (0.1, [])])
@pytest.mark.parametrize("has_fin", [True, False])
def test_a_delayed_write_is_dropped_if_its_client_has_left(
    node, connection, has_fin, wait_s, events
):
    client, receive = connection
    client.sendall(request_bytes("DELETE", "/file"))
    receive()
    (channel,) = node.site.connections.open
    if has_fin:
        client.shutdown(socket.SHUT_WR)
        receive()
    else:  # As after a TLS close_notify.
        channel._is_secure = True  # noqa: SLF001
        channel.readConnectionLost()
    with closing(ClientSocket(os.dup(channel.find_socket().fileno()), node.clock)) as forwarded:
        assert forwarded.has_client_left()
    node.run(wait_s)
    node.admit()
    assert node.events == events


@pytest.mark.needs("linux")
@pytest.mark.parametrize(("link_s", "queue_s", "events"), [(0, 0, []), (0.1, 0, [])])
def test_the_wait_for_another_process_delays_a_write_too(node, connection, link_s, queue_s, events):
    client, receive = connection
    reactor = MemoryReactor()
    node.clock.addReader = node.clock.removeReader = reactor.removeReader
    node.clock.addWriter = node.clock.removeWriter = reactor.removeWriter
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("")
        listener.listen()
        sender = ForwardingClient(listener.getsockname(), node.clock, node.site.budget, bool)
        sender.connect()
        receiver = ForwarderConnection(listener.accept()[0], [node.site])
    with patch.object(node.site.router, "serve", lambda request: sender.send(request, 0, id, id)):
        client.sendall(request_bytes("DELETE", "/file"))
        receive()
    client.shutdown(socket.SHUT_WR)
    receive()
    node.run(link_s)
    receiver.link.doRead()
    node.run(queue_s)
    node.admit()
    assert node.events == events


def test_a_client_that_has_only_half_closed_gets_its_response(node, connection):
    client, receive = connection
    client.sendall(request_bytes("GET", "/file"))
    receive()
    client.shutdown(socket.SHUT_WR)
    receive()
    node.run(30)
    assert client.recv(999) == b"H"
    node.admit()
    assert read_responses(b"H" + client.recv(999))[0].status == 200


@pytest.mark.parametrize("is_memory_full", [False, True])
@pytest.mark.parametrize(
    "path",
    [
        "/",
        "/status/",
        "/v1/access",
        "/v1/codes",
        "/minio/health/cluster",
        "/minio/health/cluster/read/",
    ],
)
def test_probes_and_health_checks_do_not_wait(node, path, is_memory_full):
    node.site.budget.add(2 * node.site.budget.limit * is_memory_full)
    assert statuses(node.send("GET", path)) == [200]


def test_a_backlog_returns_requests_to_a_balancer_with_a_short_timeout(node):
    early = node.send("GET", "/early", {"X-Backlog": "return"})
    node.send("GET", "/direct")
    node.run(SHORT_QUEUE_S - 0.5)
    admitted = node.send("GET", "/admitted", {"X-Backlog": "return"})
    assert statuses(early) == []
    node.run(1)
    late = node.send("GET", "/late", {"X-Backlog": "return"})
    assert statuses(early) == statuses(late) == [425]
    assert (len(node.queue.waiting), node.queue.wait_s) == (2, SHORT_QUEUE_S + 0.5)
    node.admit()
    assert statuses(admitted) == [200]
    assert node.events == ["direct", "admitted"]
    assert node.queue.wait_s == node.queue.refused_count == 0


@pytest.mark.parametrize(
    ("headers", "timeout_s"), [({}, IDLE_S), ({"X-Forwarded-For": "192.0.2.1"}, PROXIED_READER_S)]
)
def test_a_proxy_may_pause_a_download_for_longer(node, headers, timeout_s):
    client = node.send("GET", "/download", headers)
    client.wire.always_full = True
    node.admit()
    node.run(timeout_s - 1)
    assert not client.wire.aborted
    node.run(2)
    assert client.wire.aborted


def test_a_quiet_port_accepts_a_burst_in_one_iteration(node):
    def listen(_, address, factory, backlog):
        ports.append(Port(address[1], factory, backlog, address[0], MemoryReactor()))
        ports[0].startListening()
        return ports[0]

    ports = []
    ClientPorts(node.clock, [(("127.0.0.1", 0), node.site)], lambda site: site).open(listen)
    (port,) = ports
    with ExitStack() as stack, port.socket:
        port.doRead()
        for _ in range(50):
            stack.enter_context(socket.create_connection(port.socket.getsockname()))
        port.doRead()
        for channel in node.site.connections.open:
            stack.enter_context(channel.find_socket())
        assert len(node.site.connections.open) > 25
