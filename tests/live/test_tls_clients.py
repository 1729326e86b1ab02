"""Tests that clients with TLS cannot keep more connections than clients without."""

import os
import signal
import socket
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path
from select import select

import pytest
import pytest_twisted

from dynamo.config.client_certificates import derive_client_ca_pems, issue_server_certificate
from tests.support.http import Response, read_responses, request_bytes
from tests.support.processes import ASK_S, START_S, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long]

CONNECTIONS = 40
"""Connections that the node allows."""
PACKET_BYTES = 1400
PARTITIONS = 1 << 14
"""With so many, the response to `GET /v1/repair` is a megabyte, which the node writes at once."""
LAST = {"Connection": "close"}


class Tls:
    """A node whose clients need TLS."""

    def __init__(self, folder: Path) -> None:
        made = issue_server_certificate("secret", "live", ["127.0.0.1"], time.time())
        (folder / "cert.pem").write_bytes(made.certificate)
        (folder / "key.pem").write_bytes(made.key)
        settings = {
            "tls": {"cert": str(folder / "cert.pem"), "key": str(folder / "key.pem")},
            "advertise": {"names": ["node"]},
            "cluster": {"partitions": PARTITIONS},
            # A stop that waits for the grace period fails as a hang.
            "limits": {
                "connections": CONNECTIONS,
                "silence_timeout": 2,
                "shutdown_grace": 2 * START_S,
                "idle_timeout": 2 * START_S,
            },
        }
        self.cluster = Cluster(folder, ["n1"], settings, seeds=[])
        self.node = self.cluster["n1"]
        authority = derive_client_ca_pems(["secret"], "live").decode()
        self._context = ssl.create_default_context(cadata=authority)

    def dial(self) -> ssl.SSLSocket:
        client = socket.socket()
        client.settimeout(ASK_S)
        # With the large packets of the loopback, the kernel takes megabytes at once.
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, PACKET_BYTES)
        client.connect(("127.0.0.1", self.node.api))
        return self._context.wrap_socket(client, server_hostname="127.0.0.1")

    def ask(self, method: str, path: str, body: bytes | None = None) -> Response:
        """Send a request on a new connection, and return the response."""
        with self.dial() as client:
            client.sendall(request_bytes(method, path, body, LAST))
            return read_all(client)[0]

    def open_files(self) -> int:
        return len(os.listdir(f"/proc/{self.node.pid}/fd"))

    async def is_ready(self) -> bool:
        try:
            return self.ask("GET", "/readyz").status == 200
        except ConnectionError, ssl.SSLError:
            return False


def read_all(client: ssl.SSLSocket) -> list[Response]:
    """Read until the node closes the connection."""
    pieces = []
    while piece := client.recv(1 << 16):
        pieces.append(piece)
    return read_responses(b"".join(pieces))


@pytest_twisted.async_yield_fixture
async def tls(tmp_path: Path) -> AsyncIterator[Tls]:
    made = Tls(tmp_path)
    try:
        made.node.start()
        await until(made.is_ready, "n1 is ready")
        yield made
        assert made.cluster.tracebacks() == ""
    finally:
        await made.cluster.close()


@pytest.mark.parametrize("kind", ["silent", "idle", "answered"])
@pytest.mark.needs("linux")
@pytest_twisted.ensureDeferred
async def test_clients_that_never_close_their_connections_do_not_keep_others_out(
    tls: Tls, kind: str
) -> None:
    """Some never begin with TLS, and some keep a connection that the node has said goodbye on."""
    before = tls.open_files()
    with ExitStack() as stack:
        for _ in range(5 * CONNECTIONS):
            if kind == "silent":
                stack.enter_context(socket.create_connection(("127.0.0.1", tls.node.api)))
                continue
            client = stack.enter_context(tls.dial())
            if kind == "answered":
                client.sendall(request_bytes("GET", "/healthz", None, LAST))
        for number in range(5):
            assert tls.ask("PUT", f"/v1/buckets/b{number}").status == 201
        assert tls.open_files() - before <= CONNECTIONS + 1


@pytest_twisted.ensureDeferred
async def test_a_node_stops_immediately_although_a_client_is_connected(tls: Tls) -> None:
    with tls.dial() as client:
        client.sendall(request_bytes("GET", "/healthz"))
        assert client.recv(1 << 16)
        tls.node.send(signal.SIGTERM)
        await tls.node.ended()


@pytest_twisted.ensureDeferred
async def test_a_client_that_stops_within_a_body_is_told_so(tls: Tls) -> None:
    """Afterwards it says goodbye, which is no fault either."""
    assert tls.ask("PUT", "/v1/buckets/b").status == 201
    request = request_bytes("PUT", "/v1/buckets/b/objects/k", bytes(1 << 20))
    with tls.dial() as client:
        client.sendall(request[: 1 << 19])
        assert read_responses(client.recv(1 << 16))[0].status == 408
        client.unwrap().close()
    assert tls.ask("GET", "/v1/buckets").status == 200


@pytest_twisted.ensureDeferred
async def test_a_slow_client_gets_its_last_response_whole(tls: Tls) -> None:
    """The node wants to close long before the kernel has taken the response."""
    whole = tls.ask("GET", "/v1/repair").body
    assert len(whole) > 500_000
    with tls.dial() as client:
        client.sendall(request_bytes("GET", "/v1/repair", None, LAST))
        select([client], [], [], 10)
        for _ in range(10):  # Meanwhile the node writes all that it can.
            assert tls.ask("GET", "/healthz").status == 200
        assert read_all(client)[0].body == whole
