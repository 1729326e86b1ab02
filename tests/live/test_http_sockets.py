"""Tests of the HTTP server on real sockets: half-closes, resets, full buffers, early responses."""

import hashlib
import socket
import struct
from collections.abc import AsyncIterator

import pytest
import pytest_twisted

from tests.support.http import Response, multipart, read_responses, request_bytes
from tests.support.processes import ASK_S, Cluster

pytestmark = [pytest.mark.live, pytest.mark.long]

LARGE = hashlib.sha256(b"seed").digest() * 250_000
PATH = "/v1/buckets/b/objects/k"


@pytest_twisted.async_yield_fixture(scope="module")
async def port(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[int]:
    limits = {"silence_timeout": 1.0, "max_object_bytes": 1 << 25}
    settings = {"limits": limits, "advertise": {"names": ["node"]}}
    cluster = Cluster(tmp_path_factory.mktemp("sockets"), ["n1"], settings)
    node = cluster["n1"]
    try:
        await cluster.start()
        assert (await cluster.client.ask("PUT", f"{node.url}/v1/buckets/b")).status == 201
        yield node.api
        assert "Traceback" not in node.log.read_text()
    finally:
        node.kill()
        await cluster.client.close()


LAST = {"Connection": "close"}
"""Headers of the last request on a connection."""


def dial(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), timeout=ASK_S)


def read_all(client: socket.socket, step: int = 1 << 20) -> list[Response]:
    """Read at most `step` bytes at a time until the node closes. Return the responses."""
    pieces = []
    while piece := client.recv(step):
        pieces.append(piece)
    return read_responses(b"".join(pieces))


def exchange(port: int, data: bytes, half_close: bool = True) -> list[Response]:
    """Send requests and return the responses.

    A half-close tells the node that no request follows. It also takes back a change that the node
    has not made yet, so requests for changes end with `LAST` instead.
    """
    with dial(port) as client:
        client.sendall(data)
        if half_close:
            client.shutdown(socket.SHUT_WR)
        return read_all(client)


def test_large_bodies_arrive_complete_in_both_directions(port: int) -> None:
    """The node writes directly while the socket takes data, and uses a queue otherwise.

    The order must not change.
    """
    put, get, again = exchange(
        port,
        request_bytes("PUT", PATH, LARGE)
        + request_bytes("GET", PATH)
        + request_bytes("GET", PATH, headers=LAST),
        half_close=False,
    )
    assert put.status == 200
    assert get.body == again.body == LARGE


def test_a_slow_reader_gets_the_whole_body(port: int) -> None:
    """Its buffer is small, so the node has to wait for it again and again."""
    put = request_bytes("PUT", PATH, LARGE, LAST)
    assert exchange(port, put, half_close=False)[0].status == 200
    with dial(port) as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        client.sendall(request_bytes("GET", PATH))
        client.shutdown(socket.SHUT_WR)
        [response] = read_all(client, step=1024)
    assert response.body == LARGE


def test_a_large_file_in_a_form_arrives_complete(port: int) -> None:
    body, kind = multipart(("name", b"f", None), ("bucket", b"b", None), ("file", LARGE, "x"))
    data = request_bytes("POST", "/create/file/", body, {"Content-Type": kind})
    data += request_bytes("GET", "/file/b/f", headers=LAST)
    made, got = exchange(port, data, half_close=False)
    assert made.status == 200
    assert got.body == LARGE


@pytest.mark.parametrize(
    ("data", "statuses"),
    [
        (request_bytes("GET", "/status"), [200]),
        (request_bytes("PUT", PATH, b"x" * 10)[:-1], [400]),
        (request_bytes("PUT", PATH, LARGE)[:-1], [400]),
        (request_bytes("GET", "/status") + b"surplus", [200, 400]),
        (request_bytes("PUT", "/v1/buckets/none/objects/k", LARGE[: 1 << 21]), [404]),
        (request_bytes("PUT", PATH, b"x" * ((1 << 26) + 1))[: 1 << 21], [413]),
        (b"\x16\x03\x01\x02\x00", [400]),
    ],
    ids=range(7),
)
def test_a_client_can_read_a_response_that_was_sent_during_its_upload(
    port: int, data: bytes, statuses: list[int]
) -> None:
    """Without care, the kernel would reset the connection and discard the response."""
    assert [response.status for response in exchange(port, data)] == statuses


@pytest.mark.parametrize("size", [10, len(LARGE)])
def test_a_client_that_stops_sending_gets_status_408(port: int, size: int) -> None:
    data = request_bytes("PUT", PATH, LARGE[:size])[:-1]
    assert [response.status for response in exchange(port, data, half_close=False)] == [408]


@pytest.mark.parametrize(
    "data", [request_bytes("PUT", PATH, LARGE)[:-1], request_bytes("GET", PATH)]
)
def test_a_connection_reset_by_a_client_does_no_harm(port: int, data: bytes) -> None:
    """The `port` fixture checks that no traceback was logged."""
    with dial(port) as client:
        client.sendall(data)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    assert exchange(port, request_bytes("GET", "/status"))[0].status == 200
