"""Tests of which requests nginx and HAProxy send again, with scripted servers in place of nodes."""

from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Semaphore, Thread

import pytest
import pytest_twisted

from dynamo.cli.balancers.haproxy import UNQUEUED_PER_NODE
from dynamo.cli.balancers.upstreams import Upstream, Upstreams
from dynamo.cli.commands.connect import BALANCERS
from dynamo.errors import Overloaded
from dynamo.features.s3.error_responses import describe_error
from dynamo.http.errors import error_response
from tests.support.balancers import PROGRAMS, Balancer
from tests.support.processes import ASK_S, START_S, free_ports

pytestmark = [pytest.mark.live, pytest.mark.long]

REST = 8080
S3 = 9080
ALLOWED = "Access-Control-Allow-Origin"


class Handler(BaseHTTPRequestHandler):
    """Treats the first attempt of a request as its header `Fault` says."""

    def respond(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        keys = self.server.attempts[f"{self.command} {self.path}"]
        keys.append(self.headers["Idempotency-Key"])
        fault = self.headers["Fault"] if len(keys) == 1 else None
        if self.headers["Fault"] == "backlog":
            fault = "425" if self.headers["X-Backlog"] == "return" else "silence"
        if fault in ("425", "overload"):
            self.refuse(425 if fault == "425" else int(self.headers["X-Overload-Status"] or 503))
            return
        if fault == "silence":
            self.server.silenced.release()
            self.server.released.wait(START_S)
        if fault != "close" and "crash" not in self.path:
            with suppress(OSError):
                self.send_response_only(503 if fault == "503" or "busy" in self.path else 200)
                self.send_header("Content-Length", "0")
                self.send_header("Scripted", "yes")
                self.end_headers()

    def refuse(self, status):
        describe = describe_error if self.path.startswith("/b/") else error_response
        answer = describe(Overloaded("request queue"), self.path.encode())
        self.send_response_only(status)
        self.send_header(ALLOWED, "https://app.example")
        for name, value in (*answer.headers, (b"X-Dynamo-Outcome", b"rejected")):
            self.send_header(name.decode(), value.decode())
        self.end_headers()
        self.wfile.write(answer.body)

    do_GET = do_PUT = do_PATCH = do_POST = do_DELETE = respond


class Scene(ThreadingHTTPServer):
    """A balancer whose nodes are all this server."""

    request_queue_size = 128

    def __init__(self, balancer, stack):
        super().__init__(("127.0.0.1", 0), Handler)
        self.balancer = balancer
        self.attempts = defaultdict(list)
        """The idempotency keys of all attempts, by request line."""
        self.released = Event()
        self.silenced = Semaphore(0)
        self._stack = stack

    async def start(self, closed_ports=0):
        ports = [*free_ports(closed_ports), *[self.server_port] * 3]
        nodes = [Upstream(f"n{n}", *[f"127.0.0.1:{port}"] * 2) for n, port in enumerate(ports)]
        text = BALANCERS[self.balancer.program](Upstreams(nodes))
        # This lets the timeout for headers pass while a silent node is awaited.
        await self.balancer.start(text.replace("http-request 20s", "http-request 10s"))

    def send(self, port, line, fault="", headers=None):
        connection = HTTPConnection("127.0.0.1", self.balancer.ports[port], ASK_S)
        self._stack.enter_context(closing(connection))
        connection.request(*line.split(), b"body", {"Fault": fault, **(headers or {})})
        return connection


@pytest.fixture(params=PROGRAMS)
def scene(request, tmp_path):
    with ExitStack() as stack:
        made = stack.enter_context(Scene(Balancer(request.param, tmp_path), stack))
        Thread(target=made.serve_forever, args=(0.05,), daemon=True).start()
        yield made
        made.released.set()
        made.balancer.stop()
        made.shutdown()


@pytest_twisted.ensureDeferred
async def test_a_write_is_sent_again_with_the_same_key(scene):
    await scene.start()
    for port, route in (
        (REST, "POST /update/file/"),
        (REST, "POST /v1/links"),
        (REST, "PUT /v1/buckets/b"),
        (REST, "PATCH /v1/buckets/b"),
        (REST, "PUT /v1/buckets/b/objects/../../../keys"),
        (REST, "DELETE /v1/buckets/b/objects/k"),
        (REST, "DELETE /v1/buckets/b/objects"),
        (REST, "PUT /v1/buckets/b/uploads/k"),
        (REST, "PUT /v1/buckets/b/parts/k"),
        (REST, "POST /v1/buckets/b/parts/k"),
        (REST, "POST /v1/buckets/b/move/k"),
        (S3, "PUT /b/k"),
        (S3, "POST /v1/keys"),
    ):
        for fault in ("close", "503"):
            line = f"{route}?{fault}&keepalive=true"
            assert scene.send(port, line, fault).getresponse().status == 200, line
            first, second = scene.attempts[line]
            assert first == second
            assert first.startswith("balancer-")


@pytest_twisted.ensureDeferred
async def test_an_administrative_change_skips_a_stopped_node_but_is_sent_only_once(scene):
    await scene.start(closed_ports=1)
    for route in (
        "POST /v1/keys/k/rotate",
        "POST /v1/cluster/remove",
        "POST /v1/buckets/objects/restore",
        "POST /v1/buckets/b/copy/without-keepalive",
        "PUT /v1/token",
        "DELETE /v1/keys/k",
    ):
        for fault, status in (("", 200), ("close", 502), ("503", 503)):
            line = f"{route}?{fault}"
            assert scene.send(REST, line, fault).getresponse().status == status, line
            assert len(scene.attempts[line]) == 1


@pytest_twisted.ensureDeferred
async def test_a_web_page_can_read_that_all_nodes_have_failed(scene):
    await scene.start()
    for port, line in ((REST, "PUT /v1/buckets/b/objects/crash"), (S3, "PUT /b/crash")):
        response = scene.send(port, line, headers={"Origin": "https://app.example"}).getresponse()
        assert response.status == 502
        assert response.headers.get_all(ALLOWED) == ["https://app.example"]


@pytest_twisted.ensureDeferred
async def test_an_error_of_all_nodes_reaches_the_client_and_disables_none(scene):
    await scene.start()
    for _ in range(2):
        response = scene.send(REST, "GET /file/b/busy", "", {"Origin": "null"}).getresponse()
        assert (response.status, response.headers["Scripted"]) == (503, "yes")
        assert ALLOWED not in response.headers
    assert scene.send(REST, "GET /file/b/k").getresponse().status == 200


@pytest_twisted.ensureDeferred
async def test_a_silent_node_is_left_while_slow_requests_continue(scene):
    await scene.start()
    slow = {
        line: scene.send(port, line, "silence", headers)
        for port, line, headers in (
            (REST, "GET /v1/buckets/b/changes?wait=60", {}),
            (REST, "GET /v1/events", {}),
            (REST, "POST /v1/backup/verify", {}),
            (S3, "PUT /b/copy", {"x-amz-copy-source": "b/k"}),
            (S3, "POST /b/k?uploadId=1", {}),
            (S3, "POST /b?delete", {}),
        )
    }
    uploads = {
        size: scene.send(S3, f"PUT /b/{size}", "", {"Content-Length": str(size + len(b"body"))})
        for size in (980_000, 3_000_000)
    }
    for fast in [scene.send(port, f"GET /file/b/{port}", "silence") for port in (REST, S3)]:
        assert fast.getresponse().status == 200
    scene.released.set()
    for size, upload in uploads.items():
        upload.send(bytes(size))
        assert upload.getresponse().status == 200
    for line, connection in slow.items():
        assert connection.getresponse().status == 200
        assert len(scene.attempts[line]) == 1, line


@pytest_twisted.ensureDeferred
async def test_an_overload_refusal_reaches_the_client_without_a_retry(scene):
    await scene.start()
    for port, line, media_type, code in (
        (REST, "GET /v1/buckets/b/objects/k.html", "problem+json", b'"code":"overloaded"'),
        (REST, "POST /v1/buckets/b/restore", "problem+json", b'"code":"overloaded"'),
        (REST, "POST /update/file/", "json", b'"error":"overloaded"'),
        (S3, "PUT /b/k", "xml", b"<Code>SlowDown</Code>"),
    ):
        response = scene.send(port, line, "overload").getresponse()
        assert (response.status, response.headers["Retry-After"]) == (503, "1")
        assert response.headers.get_all("Content-Type") == [f"application/{media_type}"]
        assert response.headers["X-Dynamo-Outcome"] == "rejected"
        assert response.headers.get_all(ALLOWED) == ["https://app.example"]
        assert code in response.read()
        assert len(scene.attempts[line]) == 1


@pytest_twisted.ensureDeferred
async def test_a_request_in_a_backlog_outlasts_the_timeout_for_a_silent_node(scene):
    await scene.start()

    def send_and_hold(port, line, fault):
        connection = scene.send(port, line, fault)
        assert scene.silenced.acquire(timeout=ASK_S)
        return connection

    crowd = [
        send_and_hold(REST, f"GET /v1/buckets/b{number}/zip", "silence")
        for number in range(3 * UNQUEUED_PER_NODE)
    ]
    queued = {
        port: send_and_hold(port, f"PUT /v1/buckets/{port}", "backlog") for port in (REST, S3)
    }
    # Health checks never queue, so this one is resent after the short timeout.
    assert send_and_hold(REST, "GET /healthz", "silence").getresponse().status == 200
    scene.released.set()
    assert {connection.getresponse().status for connection in (*crowd, *queued.values())} == {200}
    for port in queued:
        first, *others = scene.attempts[f"PUT /v1/buckets/{port}"]
        assert others == ([first] if scene.balancer.program == "nginx" else [])


@pytest_twisted.ensureDeferred
async def test_the_balancer_starts_although_a_host_name_does_not_resolve(scene):
    vanished = f"{'n' * 64}.invalid:1"  # The label is too long for any DNS query.
    address = f"127.0.0.1:{scene.server_port}"
    nodes = [Upstream("n1", vanished, vanished), Upstream("n2", address, address)]
    text = BALANCERS[scene.balancer.program](Upstreams(nodes, resolved={}))
    text = text.replace("parse-resolv-conf", f"nameserver silent {address}")
    await scene.balancer.start(text.replace(f"{vanished} resolvers", "n1.invalid:1 resolvers"))
    for port in (REST, S3):
        assert scene.send(port, "GET /b/k").getresponse().status == 200


@pytest.mark.parametrize("scene", [PROGRAMS[0]], indirect=True)
@pytest_twisted.ensureDeferred
async def test_s3_clients_get_503_although_the_last_node_that_nginx_tries_is_down(scene):
    ports = [*free_ports(2), scene.server_port]
    nodes = [Upstream(f"n{n}", *[f"127.0.0.1:{port}"] * 2) for n, port in enumerate(ports)]
    await scene.balancer.start(BALANCERS["nginx"](Upstreams(nodes)))
    responses = [scene.send(S3, f"{method} /b/busy").getresponse() for method in ("GET", "PUT") * 7]
    assert {response.status for response in responses} == {503}
    own_bodies = {response.read() for response in responses if not response.headers["Scripted"]}
    assert [b"<Code>SlowDown</Code>" in body for body in own_bodies] == [True]
