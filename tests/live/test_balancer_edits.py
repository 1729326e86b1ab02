"""Each edit that the guide suggests for the files of nginx and HAProxy works, with scripted nodes.

The lines for TLS and `worker_connections` are edited by `tests.support.balancers`.
"""

import re
import socket
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Queue
from random import Random
from threading import Event, Thread

import pytest
import pytest_twisted

from dynamo.cli.balancers.upstreams import Upstream, Upstreams
from dynamo.cli.commands.connect import BALANCERS
from dynamo.http.forwarded import TrustedProxies
from tests.support.balancers import Balancer
from tests.support.processes import ASK_S, START_S, free_ports, until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux", "nginx", "haproxy")]

REST = 8080
S3 = 9080
FILE = "/v1/buckets/b/objects/k"
BODY = Random(1).randbytes(300_000)
STREAMING = ("\nserver {", "\nserver {\n    proxy_request_buffering off;")
SHORT_TIMEOUT = ("_timeout 12s", "_timeout 1s")


class BackloggedNode(BaseHTTPRequestHandler):
    """Returns each request that allows it, and echoes the others."""

    def respond(self):
        self.server.arrivals.put(self.headers)
        body = self.read_body()
        if self.headers["Frozen"] and self.headers["X-Backlog"] != "resent":
            self.server.released.wait(START_S)
        with suppress(OSError):
            self.send_response_only(425 if self.headers["X-Backlog"] == "return" else 200)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Client", self.headers["X-Forwarded-For"])
            self.send_header("Overload-Status", self.headers.get("X-Overload-Status", ""))
            self.end_headers()
            self.wfile.write(body)

    def read_body(self):
        if not self.headers["Transfer-Encoding"]:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    do_GET = do_PUT = do_POST = respond


class Site(ThreadingHTTPServer):
    """A balancer whose nodes are all this server."""

    def __init__(self, folder, stack):
        super().__init__(("127.0.0.1", 0), BackloggedNode)
        self.arrivals = Queue()
        self.released = Event()
        self._folder = folder
        self._stack = stack

    async def start(self, program, *edits, closed_ports=0):
        """Start the balancer. An edit is a pattern, which must occur, and its replacement."""
        ports = [*free_ports(closed_ports), *[self.server_port] * 3]
        nodes = [Upstream(f"n{n}", *[f"127.0.0.1:{port}"] * 2) for n, port in enumerate(ports)]
        text = BALANCERS[program](Upstreams(nodes, "localhost"))
        text = re.sub(r"default-server ssl .*", "", text).replace("https://dynamo", "http://dynamo")
        for pattern, replacement in edits:
            text, count = re.subn(pattern, replacement, text)
            assert count, pattern
        self.balancer = Balancer(program, self._folder)
        self._stack.callback(self.balancer.stop)
        await self.balancer.start(text)

    def connect(self, port):
        self.arrivals = Queue()
        connection = HTTPConnection("127.0.0.1", self.balancer.ports[port], ASK_S)
        return self._stack.enter_context(closing(connection))

    def ask(self, port, method="GET", path=FILE, body=None, **headers):
        connection = self.connect(port)
        connection.request(method, path, body, headers)
        return connection.getresponse()

    def upload_after_headers(self, port, path, body):
        """Send the body only after nginx has asked for it, so that it cannot arrive in one read."""
        connection = self.connect(port)
        headers = {"Content-Length": str(len(body)), "Expect": "100-continue"}
        connection.request("PUT", path, headers=headers)
        assert connection.sock.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 100"
        connection.send(body)
        return connection.getresponse()


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        server = stack.enter_context(Site(tmp_path, stack))
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.released.set()
        server.shutdown()


@pytest.mark.parametrize("edits", [(), (STREAMING,)], ids=["spooled", "streamed"])
@pytest_twisted.ensureDeferred
async def test_an_upload_that_meets_a_backlog_arrives_whole(site, edits):
    await site.start("nginx", *edits)
    for port in (REST, S3):
        for body in (BODY[:1], BODY[:99_999], BODY[:100_000], BODY):
            response = site.upload_after_headers(port, FILE, body)
            assert (response.status, response.read()) == (200, body)
            is_streamed = bool(edits) and len(body) >= 100_000
            assert site.arrivals.qsize() == (1 if is_streamed else 2)
            response = site.ask(port, "PUT", body=iter([body[:10], body[10:]]))
            assert (response.status, response.read()) == (200, body)
            assert response.headers["Overload-Status"] == "429"


@pytest_twisted.ensureDeferred
async def test_a_streamed_upload_reaches_the_node_before_its_end(site):
    await site.start("nginx", STREAMING)
    other_routes = [(REST, FILE.replace("objects", name)) for name in ("uploads", "parts")]
    for port, path in ((REST, FILE), (S3, FILE), *other_routes):
        connection = site.connect(port)
        connection.request("PUT", path, BODY[:10], {"Content-Length": str(len(BODY))})
        assert site.arrivals.get(timeout=ASK_S)["X-Backlog"] is None
        connection.send(BODY[10:])
        assert connection.getresponse().read() == BODY


@pytest.mark.parametrize(("edits", "status"), [((), 200), ((STREAMING,), 504)])
@pytest_twisted.ensureDeferred
async def test_only_a_spooled_upload_is_resent_after_a_timeout(site, edits, status):
    await site.start("nginx", SHORT_TIMEOUT, ("_timeout 24s", "_timeout 1s"), *edits)
    response = site.ask(S3, "PUT", body=BODY, Frozen="yes", Expect="100-continue")
    assert (response.status, response.read() == BODY) == (status, status == 200)
    assert (site.arrivals.qsize() > 1) == (status == 200)


@pytest_twisted.ensureDeferred
async def test_an_administrative_change_skips_a_stopped_node_while_uploads_are_streamed(site):
    await site.start("nginx", STREAMING, (" backup;", " down;"), closed_ports=3)
    for _ in range(6):
        response = site.upload_after_headers(REST, "/v1/keys/k/policy", BODY)
        assert (response.status, response.read()) == (200, BODY)
        assert (site.arrivals.qsize(), response.headers["Overload-Status"]) == (1, "")


@pytest_twisted.ensureDeferred
async def test_both_servers_of_nginx_can_share_a_port(site):
    await site.start(
        "nginx",
        ("listen 127.0.0.1:9080 backlog=4096;", "listen 127.0.0.1:8080; server_name s3.test;"),
        ("listen 9443 ssl backlog=4096;", "listen 443 ssl;"),
    )
    # Only the REST server takes this for an administrative change.
    for host, overload_status in (("s3.test", "429"), ("store.test", "")):
        response = site.ask(REST, "POST", "/v1/keys", Host=host)
        assert (response.status, response.headers["Overload-Status"]) == (200, overload_status)


@pytest.mark.parametrize(
    ("program", "edit"),
    [
        (
            "nginx",
            ("\nserver {", r"\g<0> set_real_ip_from 127.0.0.1; real_ip_header X-Forwarded-For;"),
        ),
        (
            "haproxy",
            (
                "\nfrontend .*",
                r"\g<0>\n    http-request set-src req.hdr_ip(X-Forwarded-For) if { src 127.0.0.1 }",
            ),
        ),
    ],
)
@pytest_twisted.ensureDeferred
async def test_the_address_of_a_client_can_come_from_another_proxy(site, program, edit):
    await site.start(program, edit)
    for port in (REST, S3):
        response = site.ask(port, **{"X-Forwarded-For": "192.0.2.1, 192.0.2.7"})
        assert (response.status, response.headers["Client"]) == (200, "192.0.2.7")


@pytest.mark.parametrize("program", BALANCERS)
@pytest_twisted.ensureDeferred
async def test_a_node_learns_for_how_long_an_upload_was_buffered(site, program):
    async def has_waited():
        return time.monotonic() > began_at + 0.1

    await site.start(program)
    headers = {"Content-Length": "4", "Expect": "100-continue", "X-Forwarded-For": "::1%age=999s"}
    for port, method in ((REST, "PUT"), (S3, "PUT"), (S3, "POST")):
        connection = site.connect(port)
        connection.request(method, FILE, headers=headers)
        assert connection.sock.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 100"
        began_at = time.monotonic()
        await until(has_waited, "the request has aged")
        connection.send(b"body")
        fields = {b"x-forwarded-for": connection.getresponse().headers["Client"].encode()}
        source = TrustedProxies(["10.0.0.1"]).find_source("10.0.0.1", False, fields)
        assert source.address == "127.0.0.1"
        assert 0.05 < source.buffered_s < 999


LIMITS = {
    "nginx": (
        ("client_max_body_size 5121m", "client_max_body_size 10241m"),
        ("keepalive 32", "keepalive 512"),
        ("_timeout 12s", "_timeout 36s"),
        ("_timeout 24s", "_timeout 72s"),
        ("_timeout 75s", "_timeout 225s"),
    ),
    "haproxy": (
        (r"(acl is_full .*) \d+", r"\1 500"),
        ("default-server maxconn 32", "default-server maxconn 128"),
        ("DYNAMO_MAXCONN 9000", "DYNAMO_MAXCONN 1000"),
        ("timeout server 12s", "timeout server 36s"),
        ("timeout server 75s", "timeout server 225s"),
    ),
}


@pytest.mark.parametrize("program", LIMITS)
@pytest_twisted.ensureDeferred
async def test_limits_and_timeouts_can_be_changed(site, program):
    await site.start(program, *LIMITS[program])
    for port in (REST, S3):
        response = site.ask(port, "PUT", body=BODY)
        assert (response.status, response.read()) == (200, BODY)
