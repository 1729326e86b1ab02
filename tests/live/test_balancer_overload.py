"""Tests of HAProxy's limits and errors, with a scripted TLS server in place of nodes."""

import ssl
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Semaphore, Thread
from xml.etree import ElementTree

import pytest
import pytest_twisted

from dynamo.cli.balancers import haproxy
from dynamo.cli.balancers.upstreams import Upstream, Upstreams
from tests.support.balancers import Balancer
from tests.support.processes import ASK_S, START_S, free_ports

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux", "haproxy")]

REST = 8080
S3 = 9080
LIMIT = 5
SITE = "https://app.example"
ALLOWED = "Access-Control-Allow-Origin"


class StallingHandler(BaseHTTPRequestHandler):
    """Stalls before the part of the response that the header `Stall` names."""

    def do_GET(self):
        if self.path == "/b/k":
            self.server.backlog_marks.append(self.headers["X-Backlog"])
        if self.path == "/b/crash":
            return
        if self.path == "/b/freeze":
            self.server.released.wait(START_S)
        with suppress(OSError):
            self.stall("headers")
            self.send_response_only(200)
            self.send_header("Content-Length", "1")
            self.end_headers()
            self.stall("body")
            self.wfile.write(b"x")

    def stall(self, part):
        if self.headers["Stall"] == part:
            self.server.stalled.release()
            self.server.released.wait(START_S)


class StallingServer(ThreadingHTTPServer):
    def __init__(self, balancer, stack):
        super().__init__(("127.0.0.1", 0), StallingHandler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(balancer.folder / "balancer.pem")
        self.socket = context.wrap_socket(self.socket, True, do_handshake_on_connect=False)
        self.balancer = balancer
        self.backlog_marks = []
        self.stalled = Semaphore(0)
        self.released = Event()
        self._stack = stack

    def send(self, port, path="/b/k", stall=""):
        connection = HTTPConnection("127.0.0.1", self.balancer.ports[port], ASK_S)
        self._stack.enter_context(closing(connection))
        connection.request("GET", path, headers={"Stall": stall, "Origin": SITE})
        assert not stall or self.stalled.acquire(timeout=ASK_S)
        return connection


@pytest.fixture
def server(tmp_path):
    with ExitStack() as stack:
        made = stack.enter_context(StallingServer(Balancer("haproxy", tmp_path), stack))
        Thread(target=made.serve_forever, args=(0.05,), daemon=True).start()
        yield made
        made.released.set()
        made.balancer.stop()
        made.shutdown()


def read_error_code(response):
    assert response.headers["Content-Type"] == "application/xml"
    return ElementTree.fromstring(response.read()).findtext("Code")


@pytest.mark.parametrize("port", [REST, S3])
@pytest.mark.parametrize(("burst_s", "excess"), [(0, (503, "1")), (600, (200, None))])
@pytest_twisted.ensureDeferred
async def test_waiting_requests_are_limited_only_in_a_lasting_overload(
    server, monkeypatch, port, burst_s, excess
):
    monkeypatch.setattr(haproxy, "WAITING_PER_NODE", LIMIT)
    monkeypatch.setattr(haproxy, "REQUEST_S", 0)
    monkeypatch.setattr(haproxy, "BALANCER_BURST_S", burst_s)
    address = f"127.0.0.1:{server.server_port}"
    await server.balancer.start(
        haproxy.render_config(Upstreams([Upstream("n1", address, address)], "localhost"))
    )
    downloads = []
    for _ in range(LIMIT - 1):
        downloads.append(server.send(port, stall="body").getresponse())
        server.send(REST, "/v1/buckets/b/changes?wait=60", "headers")
    waiting = [server.send(port, stall="headers") for _ in range(LIMIT)]

    response = server.send(port).getresponse()
    assert (response.status, response.headers["Retry-After"]) == excess
    assert response.headers[ALLOWED] == (SITE if response.status == 503 else None)
    if (port, response.status) == (S3, 503):
        assert read_error_code(response) == "SlowDown"
    for exempt in ((REST, "/readyz"), (REST, "/v1/cluster"), (S3, "/minio/health/live")):
        assert server.send(*exempt).getresponse().status == 200

    server.released.set()
    assert {each.read() for each in downloads + [each.getresponse() for each in waiting]} == {b"x"}
    assert server.send(port).getresponse().status == 200


@pytest.mark.parametrize("port", [REST, S3])
@pytest_twisted.ensureDeferred
async def test_only_waiting_requests_near_maxconn_are_an_overload(server, monkeypatch, port):
    monkeypatch.setattr(StallingHandler, "protocol_version", "HTTP/1.1")
    address = f"127.0.0.1:{server.server_port}"
    config = haproxy.render_config(Upstreams([Upstream("n1", address, address)], "localhost"))
    await server.balancer.start(config.replace("DYNAMO_MAXCONN 9000", "DYNAMO_MAXCONN 25"))
    idle = []
    for _ in range(22):
        idle.append(server.send(port))
        response = idle[-1].getresponse()
        assert response.read() == b"x"
    assert (response.headers["Connection"], set(server.backlog_marks)) == ("close", {None})
    for connection in idle:
        connection.close()

    waiting = [server.send(port, stall="headers") for _ in range(22)]
    assert server.backlog_marks[-2:] == [None, "full"]
    response = server.send(port).getresponse()
    assert (response.status, response.headers["Retry-After"]) == (503, "1")
    assert server.send(REST, "/v1/cluster").getresponse().status == 200
    server.released.set()
    assert {each.getresponse().read() for each in waiting} == {b"x"}


@pytest.mark.parametrize(("fault", "status"), [("crash", 502), ("down", 503), ("freeze", 504)])
@pytest_twisted.ensureDeferred
async def test_s3_clients_get_slow_down_if_no_node_responds(server, fault, status):
    s3_port = free_ports(1)[0] if fault == "down" else server.server_port
    node = Upstream("n1", f"127.0.0.1:{server.server_port}", f"127.0.0.1:{s3_port}")
    settings = "    retries 0\n" + "    timeout server 100ms\n" * (fault == "freeze")
    config = haproxy.render_config(Upstreams([node], "localhost"))
    await server.balancer.start(config.replace("\nbackend s3\n", f"\nbackend s3\n{settings}"))
    response = server.send(S3, f"/b/{fault}").getresponse()
    assert (response.status, response.headers["Retry-After"]) == (status, "1")
    assert response.headers[ALLOWED] == SITE
    assert read_error_code(response) == "SlowDown"
