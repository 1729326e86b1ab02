"""Tests of invalid requests to a real node: each gets the right error.

The last test looks at what all of them left behind: a node that works, an empty bucket, and a log
without a traceback.
"""

import socket
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random

import pytest
import pytest_twisted

from tests.support.http import Response, read_responses
from tests.support.processes import Cluster

pytestmark = [pytest.mark.live, pytest.mark.long]

HOST = b"Host: n1\r\n"
FORM = HOST + b"Content-Type: multipart/form-data; boundary=B\r\n"
URLENCODED = HOST + b"Content-Type: application/x-www-form-urlencoded\r\n"
OBJECTS = b"/v1/buckets/b/objects"
OBJECT_BYTES_MAX = 1 << 20
SILENCE_S = 15.0
RETRY_S = 0.9
"""Less than a second, because the kernel tries again after a second if a node's backlog is full."""


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """One node alone, with a small limit for objects."""
    settings = {"limits": {"max_object_bytes": OBJECT_BYTES_MAX}}
    made = Cluster(tmp_path_factory.mktemp("bad"), ["n1"], settings, seeds=[])
    try:
        await made.start()
        assert (await made.ask("n1", "PUT", "/v1/buckets/b")).status == 201
        yield made
    finally:
        await made.close()


def talk(port: int, data: bytes, awaited: int = 0) -> list[Response]:
    """Send all of the data. Return the responses until the node closes.

    This side is closed after `awaited` responses. A node refuses the change of a client that has
    closed its side, so the responses to changes have to be awaited.
    """
    with socket.create_connection(("127.0.0.1", port), timeout=SILENCE_S) as connection:
        connection.sendall(data)
        got = b""
        while len(read_responses(got)) < awaited:
            piece = connection.recv(65536)
            assert piece, got
            got += piece
        if not awaited and data.startswith((b"PUT", b"POST")):
            talk(port, request(b"GET /healthz"))  # After that, the node has begun this request.
        connection.shutdown(socket.SHUT_WR)
        while piece := connection.recv(65536):
            got += piece
    return read_responses(got)


def request(line: bytes, fields: bytes = HOST, body: bytes = b"") -> bytes:
    """Return a request with the right Content-Length."""
    length = b"Content-Length: %d\r\n" % len(body) if body else b""
    return line + b" HTTP/1.1\r\n" + fields + length + b"\r\n" + body


def short(line: bytes, size: int, fields: bytes = HOST) -> bytes:
    """Return a request that announces `size` bytes and sends half of them."""
    head = line + b" HTTP/1.1\r\n" + fields + b"Content-Length: %d\r\n\r\n" % size
    return head + bytes(size // 2)


def part(disposition: bytes, value: bytes = b"x") -> bytes:
    return b'--B\r\nContent-Disposition: form-data; name="' + disposition + b"\r\n\r\n" + value


FILE = part(b'bucket"', b"b") + b"\r\n" + part(b'file"; filename="f"', b"bytes")
CREATE = b"POST /create/file/"

CASES: dict[str, tuple[bytes, int, str]] = {
    # Invalid HTTP.
    "tls": (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(40), 400, "bad_request"),
    "http2": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400, "bad_request"),
    "noise": (b"\x00\xff\x80\r\n\r\n", 400, "bad_request"),
    "no version": (b"GET /healthz\r\n\r\n", 400, "bad_request"),
    "half a head": (b"GET /healthz HTTP/1.1\r\nHost: n1\r\nX", 400, "bad_request"),
    "bare newlines": (b"GET /healthz HTTP/1.1\nHost: n1\n\n", 400, "bad_request"),
    "no colon": (request(b"GET /healthz", HOST + b"oops\r\n"), 400, "bad_request"),
    "a folded field": (request(b"GET /healthz", HOST + b"X: a\r\n b\r\n"), 400, "bad_request"),
    "a huge field": (
        request(b"GET /healthz", HOST + b"X: " + b"x" * 40_000 + b"\r\n"),
        431,
        "headers_too_large",
    ),
    "a huge target": (request(b"GET /" + b"x" * 40_000), 414, "uri_too_long"),
    "many fields": (request(b"GET /healthz", HOST + b"X: y\r\n" * 300), 431, "headers_too_large"),
    # Bodies that differ from their headers.
    "short body": (short(b"PUT " + OBJECTS + b"/short", 1000), 400, "incomplete_body"),
    "short large body": (short(b"PUT " + OBJECTS + b"/short", 300_000), 400, "incomplete_body"),
    "short form": (short(CREATE, 1000, FORM), 400, "incomplete_body"),
    "two lengths": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"Content-Length: 3\r\n", b"abc"),
        400,
        "bad_request",
    ),
    "length and chunks": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"Transfer-Encoding: chunked\r\n", b"0\r\n\r\n"),
        400,
        "bad_request",
    ),
    "a strange length": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"Content-Length: -1\r\n"),
        400,
        "bad_request",
    ),
    "broken chunks": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"Transfer-Encoding: chunked\r\n") + b"zz\r\n",
        400,
        "bad_chunking",
    ),
    "unfinished chunks": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"Transfer-Encoding: chunked\r\n") + b"5\r\nab",
        400,
        "incomplete_body",
    ),
    "another encoding": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"Transfer-Encoding: gzip\r\n"),
        400,
        "bad_request",
    ),
    "too large": (
        b"PUT " + OBJECTS + b"/x HTTP/1.1\r\nHost: n1\r\nContent-Length: 1048577\r\n\r\nabc",
        413,
        "too_large",
    ),
    "far too large": (
        b"PUT " + OBJECTS + b"/x HTTP/1.1\r\nHost: n1\r\nContent-Length: 99999999999\r\n\r\nabc",
        413,
        "too_large",
    ),
    "a wrong digest": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"Content-MD5: " + b"A" * 22 + b"==\r\n", b"abc"),
        400,
        "digest_mismatch",
    ),
    "no digest": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"X-Dynamo-SHA256: zz\r\n", b"abc"),
        400,
        "bad_digest",
    ),
    # Forms.
    "no boundary": (
        request(CREATE, HOST + b"Content-Type: multipart/form-data\r\n", b"x"),
        400,
        "bad_form",
    ),
    "another boundary": (request(CREATE, FORM, FILE.replace(b"--B", b"--C")), 400, "bad_form"),
    "no end": (request(CREATE, FORM, FILE), 400, "bad_form"),
    "cut in a part's head": (request(CREATE, FORM, FILE[:90]), 400, "bad_form"),
    "not a form": (request(CREATE, HOST + b"Content-Type: text/plain\r\n", b"x"), 400, "bad_form"),
    "no fields": (request(b"POST /create/bucket/"), 400, "missing_field"),
    "an empty field": (
        request(b"POST /create/bucket/", URLENCODED, b"name="),
        400,
        "missing_field",
    ),
    "no file": (request(CREATE, URLENCODED, b"name=x&bucket=b"), 400, "missing_field"),
    "no name": (request(CREATE, FORM, FILE + b"\r\n--B--\r\n"), 400, "missing_field"),
    "a field twice": (
        request(b"POST /create/bucket/", URLENCODED, b"name=x&name=y"),
        400,
        "bad_form",
    ),
    "a huge field of a form": (
        request(CREATE, FORM, part(b'name"', b"x" * 40_000) + b"\r\n" + FILE + b"\r\n--B--\r\n"),
        413,
        "too_large",
    ),
    "many parts": (
        request(CREATE, FORM, (part(b'z"') + b"\r\n") * 100 + b"--B--\r\n"),
        400,
        "bad_form",
    ),
    # Names.
    "a bucket that is not UTF-8": (request(b"PUT /v1/buckets/%ff"), 400, "bad_name"),
    "a form's bucket that is not UTF-8": (
        request(b"POST /create/bucket/", URLENCODED, b"name=%ff"),
        400,
        "bad_name",
    ),
    "a raw byte in the path": (request(b"PUT " + OBJECTS + b"/\xff", HOST, b"x"), 400, "bad_name"),
    "half an escape": (request(b"GET " + OBJECTS + b"/%4"), 400, "bad_name"),
    "a slash in a bucket": (request(b"PUT /v1/buckets/..%2Fevil"), 400, "bad_name"),
    "a newline in a bucket": (request(b"PUT /v1/buckets/a%0Ab"), 400, "bad_name"),
    "a long bucket": (request(b"PUT /v1/buckets/" + b"x" * 256), 400, "bad_name"),
    "a NUL in a key": (request(b"PUT " + OBJECTS + b"/a%00b", HOST, b"x"), 400, "bad_name"),
    "a long key": (request(b"PUT " + OBJECTS + b"/" + b"x" * 1025, HOST, b"x"), 400, "bad_name"),
    "a path out of the store": (request(b"GET /file/../../etc/passwd"), 404, "no_such_bucket"),
    "an absolute path": (request(b"GET /file//etc/passwd"), 404, "no_such_route"),
    # Paths, methods and parameters.
    "nothing there": (request(b"GET /nothing/here"), 404, "no_such_route"),
    "no such bucket": (request(b"GET /v1/buckets/none/objects/x"), 404, "no_such_bucket"),
    "no such key": (request(b"GET " + OBJECTS + b"/none"), 404, "no_such_file"),
    "an unknown parameter": (request(b"GET " + OBJECTS + b"/x?R=1"), 400, "bad_parameter"),
    "a parameter twice": (request(b"GET " + OBJECTS + b"/x?r=1&r=2"), 400, "bad_parameter"),
    "no number": (request(b"PUT " + OBJECTS + b"/x?w=two", HOST, b"x"), 400, "bad_parameter"),
    "zero": (request(b"GET " + OBJECTS + b"/x?r=0"), 400, "bad_parameter"),
    "too many": (request(b"GET " + OBJECTS + b"/x?r=9"), 503, "quorum_not_met"),
    "no context": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"X-Dynamo-Context: zz\r\n", b"x"),
        400,
        "bad_context",
    ),
    "a condition": (
        request(b"PUT " + OBJECTS + b"/x", HOST + b"If-None-Match: *\r\n", b"x"),
        501,
        "not_implemented",
    ),
    "bad properties": (
        request(b"PUT /v1/buckets/c", HOST, b'{"n": "many"}'),
        400,
        "bad_properties",
    ),
    "no JSON": (request(b"PUT /v1/buckets/c", HOST, b"\xff{"), 400, "bad_properties"),
    # Requests that a browser sends for a page of another site.
    "another name": (request(b"GET /healthz", b"Host: evil.example\r\n"), 421, "misdirected"),
    "another site": (
        request(b"POST /v1/cluster/leave", HOST + b"Origin: http://evil.example\r\n"),
        403,
        "other_site",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_an_invalid_request_gets_the_documented_error(cluster: Cluster, case: str) -> None:
    """Both APIs for clients have their own format for it.

    The error must not reveal paths of the server.
    """
    data, status, code = CASES[case]
    is_cut = code == "incomplete_body" or case == "half a head"
    answers = talk(cluster["n1"].api, data, awaited=int(not is_cut))
    assert answers, "the node said nothing"
    told = answers[0].json()
    is_problem = answers[0].headers["content-type"] == "application/problem+json"
    assert (answers[0].status, told["code" if is_problem else "error"]) == (status, code)
    if code != "bad_request":  # without a valid head, the node knows no path
        assert is_problem == (b" /v1/" in data.partition(b"\r\n")[0])
    assert told["detail"]
    assert str(cluster["n1"].data_dir) not in answers[0].body.decode()


def test_the_cluster_port_rejects_requests_of_web_pages(cluster: Cluster) -> None:
    """Otherwise a page could store and delete data by /peer/ops if the cluster has no secret."""
    line, port = b"POST /peer/ops", cluster["n1"].cluster
    [refused] = talk(port, request(line, HOST + b"Origin: null\r\n", b"x"))
    assert (refused.status, refused.json()["error"]) == (403, "other_site")
    [told] = talk(port, request(b"GET /peer/hello"))
    assert told.status == 200


@pytest.mark.parametrize(
    ("line", "allowed"),
    [
        (b"GET /create/bucket/", "POST"),
        (b"DELETE /create/file/", "POST"),
        (b"POST /file/b/x", "GET, HEAD"),
        (b"POST /v1/buckets/b/objects/x", "DELETE, GET, HEAD, PUT"),
        (b"POST /v1/buckets/b", "DELETE, GET, HEAD, PATCH, PUT"),
        (b"POST /metrics", "GET, HEAD"),
    ],
)
def test_a_wrong_method_gets_status_405_with_the_allowed_methods(
    cluster: Cluster, line: bytes, allowed: str
) -> None:
    [refused] = talk(cluster["n1"].api, request(line))
    assert (refused.status, refused.headers["allow"]) == (405, allowed)


def test_bytes_after_the_announced_body_are_not_stored(cluster: Cluster) -> None:
    """The node takes them for the next request, which is invalid."""
    head = b"PUT " + OBJECTS + b"/long HTTP/1.1\r\nHost: n1\r\nContent-Length: 3\r\n\r\n"
    stored, refused = talk(cluster["n1"].api, head + b"abcdef\r\n\r\n", awaited=2)
    assert (stored.status, refused.status) == (200, 400)
    got, deleted = talk(
        cluster["n1"].api,
        request(b"GET " + OBJECTS + b"/long") + request(b"DELETE " + OBJECTS + b"/long"),
        awaited=2,
    )
    assert (got.status, got.body, deleted.status) == (200, b"abc", 204)


def test_object_names_are_never_used_as_paths(cluster: Cluster) -> None:
    """No file called `escaped` appears anywhere on the disk."""
    for name in (b"../../escaped", b"/tmp/escaped", b"..", b"a/../../escaped"):
        field = part(b'name"', name) + b"\r\n" + FILE + b"\r\n--B--\r\n"
        [made] = talk(cluster["n1"].api, request(CREATE, FORM, field), awaited=1)
        assert (made.status, made.json()["status"]) == (200, "Success")
        fields = b"bucket=b&name=" + b"".join(b"%%%02x" % byte for byte in name)
        read, deleted = talk(
            cluster["n1"].api,
            request(b"POST /read/file/", URLENCODED, fields)
            + request(b"POST /delete/file/", URLENCODED, fields),
            awaited=2,
        )
        assert (read.status, deleted.status) == (200, 200)
    folder = cluster["n1"].conf.parent
    assert not list(folder.parent.rglob("*escaped*"))
    assert not Path("/tmp/escaped").exists()


def test_200_idle_connections_do_not_stop_other_clients(cluster: Cluster) -> None:
    """Each has sent half a head."""
    address = ("127.0.0.1", cluster["n1"].api)
    idle = [socket.create_connection(address, timeout=RETRY_S) for _ in range(200)]
    try:
        for connection in idle:
            connection.sendall(b"GET / HT")
        [answer] = talk(cluster["n1"].api, request(b"GET /healthz"))
        assert answer.status == 200
    finally:
        for connection in idle:
            connection.close()


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (request(b"POST /peer/ops", HOST, b"\x01noise"), 400),
        (request(b"POST /peer/ops", HOST, b"\xff" * 1000), 400),
        (request(b"POST /peer/ops", HOST), 400),
        (short(b"POST /peer/ops", 1000), 400),
        (request(b"PUT /peer/chunks/" + b"0" * 64, HOST, b"other bytes"), 400),
        (request(b"PUT /peer/chunks/00", HOST, b"x"), 400),
        (request(b"PUT /peer/chunks/zz", HOST, b"x"), 400),
        (request(b"GET /peer/chunks/zz"), 404),
        (request(b"GET /peer/chunks/..%2f..%2fstore"), 404),
        (request(b"GET /peer/chunks/" + b"0" * 64), 404),
    ],
)
def test_invalid_peer_requests_are_rejected(cluster: Cluster, data: bytes, status: int) -> None:
    assert talk(cluster["n1"].cluster, data)[0].status == status


def test_random_datagrams_are_ignored(cluster: Cluster) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as gossip:
        for size in (0, 1, 100, 1400, 60_000):
            gossip.sendto(Random(size).randbytes(size), ("127.0.0.1", cluster["n1"].cluster))
    [ready] = talk(cluster["n1"].api, request(b"GET /readyz"))
    assert ready.status == 200


def test_the_invalid_requests_left_nothing_behind(cluster: Cluster) -> None:
    ready, listed = talk(cluster["n1"].api, request(b"GET /readyz") + request(b"GET " + OBJECTS))
    assert ready.status == 200
    assert listed.json()["objects"] == []
    chunks = (cluster["n1"].data_dir / "chunks").rglob("*")
    assert [path for path in chunks if path.is_file()] == []
    assert cluster.tracebacks() == ""
    assert " error " not in cluster["n1"].log_text()
