"""An HTTP connection handles valid, invalid and interrupted requests correctly, however their bytes
are split."""

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred

from dynamo.errors import NoSuchBucket, Overloaded
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes, Site, site
from tests.support.http import Client, Clock, Errors, chunked, logged_errors, request_bytes

__all__ = ["logged_errors"]

LIMIT = 10_000_000
LARGE = 200_000


class Echo:
    """Routes that read, refuse, hold, stream and fail."""

    app = ApiRoutes()

    def __init__(self) -> None:
        self.reading: Deferred[None] | None = None
        self.ended: list[str] = []
        self.held: Deferred[HttpResponse] | None = None
        self.cancelled = 0
        self.pieces = 0

    @app.route("/echo", methods=["GET", "POST"])
    async def echo(self, request: Request) -> HttpResponse:
        pieces = []
        try:
            while True:
                if self.reading is not None:
                    await self.reading
                piece = await request.body.read(50_000)
                self.pieces += 1
                pieces.append(piece)
                if len(piece) < 50_000:
                    break
        except Exception as error:
            self.ended.append(getattr(error, "code", type(error).__name__))
            raise
        return HttpResponse(200, [], b"".join(pieces))

    @app.route("/exact", methods=["POST"])
    async def exact(self, request: Request) -> HttpResponse:
        assert request.body.length is not None
        return HttpResponse(200, [], b"%d" % len(await request.body.read(request.body.length)))

    @app.route("/refuse", methods=["POST"])
    async def refuse(self, request: Request) -> HttpResponse:
        raise NoSuchBucket("b")

    @app.route("/busy", methods=["GET"])
    async def busy(self, request: Request) -> HttpResponse:
        raise Overloaded("queue")

    @app.route("/crash", methods=["GET"])
    async def crash(self, request: Request) -> HttpResponse:
        raise RuntimeError("a mistake with a secret in it")

    @app.route("/hold", methods=["GET", "POST"])
    async def hold(self, request: Request) -> HttpResponse:
        self.held = Deferred()
        try:
            return await self.held
        except BaseException:
            self.cancelled += 1
            raise

    @app.route("/stream", methods=["GET"])
    async def stream(self, request: Request) -> None:
        request.begin(200, [(b"Content-Length", b"100000")])
        for _ in range(10):
            await request.send(b"x" * 10_000)
            self.pieces += 1

    @app.route("/broken", methods=["GET"])
    async def broken(self, request: Request) -> None:
        request.begin(200, [(b"Content-Length", b"100000")])
        await request.send(b"x" * 10_000)
        raise Overloaded("disk")

    @app.route("/classic", methods=["GET"])
    def classic(self, request: Any) -> bytes:
        request.setHeader(b"X-Client", request.getHeader(b"user-agent") or b"")
        request.setResponseCode(202)
        return b",".join(request.args.get(b"a", []))

    @app.route("/path/<rest:rest>", methods=["GET"])
    async def path(self, request: Request, rest: str) -> HttpResponse:
        return HttpResponse(200, [], rest.encode())


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def echo() -> Echo:
    return Echo()


@pytest.fixture
def faces(clock: Clock, echo: Echo) -> Site:
    return make_site(clock, echo)


def make_site(clock: Clock, echo: Echo, **options: Any) -> Site:
    settings = {"body_limit": LIMIT, "silence": 20.0, "idle": 60.0, "drain_seconds": 5.0}
    return site(echo.app, **{"reactor": clock, "wall_clock": lambda: 0.0, **settings, **options})


@pytest.fixture
def client(faces: Site) -> Client:
    return Client(faces)


# Valid requests.


@pytest.mark.parametrize("size", [0, 1, 4096, 65536, 65537, LARGE])
@pytest.mark.parametrize("coding", ["length", "chunked"])
def test_a_body_of_any_size_arrives(client: Client, size: int, coding: str) -> None:
    body = bytes(range(256)) * (size // 256) + b"x" * (size % 256)
    if coding == "length":
        data = request_bytes("POST", "/echo", body)
    else:
        data = request_bytes("POST", "/echo", None, {"Transfer-Encoding": "chunked"})
        data += chunked(body)

    client.send(data)

    [response] = client.responses()
    assert (response.status, response.body) == (200, body)
    assert not client.closed


@given(
    cuts=st.lists(st.integers(0, 160_000), max_size=12),
    sizes=st.lists(st.sampled_from([0, 1, 700, 65_530, 66_000]), min_size=1, max_size=4),
    coding=st.booleans(),
)
def test_requests_are_read_correctly_however_they_are_split(
    cuts: list[int], sizes: list[int], coding: bool
) -> None:
    """Pipelined requests are answered in order and in full."""
    client = Client(make_site(Clock(), Echo()))
    bodies = [bytes([65 + at]) * size for at, size in enumerate(sizes)]
    data = b"".join(
        request_bytes("POST", "/echo", None, {"Transfer-Encoding": "chunked"}) + chunked(body, 999)
        if coding
        else request_bytes("POST", "/echo", body)
        for body in bodies
    )

    edges = sorted({0, len(data), *(cut for cut in cuts if cut < len(data))})
    for start, stop in pairwise(edges):
        client.send(data[start:stop])

    assert [r.body for r in client.responses()] == bodies
    assert not client.closed


@given(noise=st.binary(max_size=300), cut=st.integers(0, 300))
def test_random_bytes_are_rejected_without_an_exception(noise: bytes, cut: int) -> None:
    """The connection closes in the end."""
    clock = Clock()
    client = Client(make_site(clock, Echo()))

    client.send(noise[:cut])
    client.send(noise[cut:])
    client.half_close()

    assert client.closed
    assert all(r.status in (400, 404, 405, 408, 413, 431) for r in client.responses())


def test_a_connection_serves_several_requests(client: Client) -> None:
    for _ in range(5):
        assert client.ask("GET", "/echo").status == 200
    assert not client.closed
    assert client.wire.pauses == 0


def test_pipelined_requests_are_answered_in_order(client: Client, echo: Echo) -> None:
    client.send(request_bytes("GET", "/hold") + request_bytes("POST", "/echo", b"next"))
    assert client.responses() == []

    assert echo.held is not None
    echo.held.callback(HttpResponse(200, [], b"first"))

    assert [r.body for r in client.responses()] == [b"first", b"next"]


def test_too_many_pipelined_requests_pause_the_connection(client: Client, echo: Echo) -> None:
    client.send(request_bytes("GET", "/hold"))
    while not client.wire.paused:
        client.send(request_bytes("GET", "/echo") * 10)
        assert client.wire.pauses < 2

    assert echo.held is not None
    echo.held.callback(HttpResponse(200, [], b"first"))

    assert all(r.status == 200 for r in client.responses())
    assert not client.wire.paused


def test_a_handler_in_the_style_of_twisted_web_works(client: Client) -> None:
    response = client.ask("GET", "/classic?a=1&a=2", headers={"User-Agent": "t"})
    assert (response.status, response.body) == (202, b"1,2")
    assert response.headers["x-client"] == "t"
    assert "date" in response.headers


def test_a_head_response_has_a_length_and_no_body(client: Client) -> None:
    response = client.ask("HEAD", "/path/abc")
    assert (response.status, response.headers["content-length"], response.body) == (200, "3", b"")
    assert client.ask("GET", "/path/abc").body == b"abc"


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"GET /echo HTTP/1.0\r\n\r\n", 200),
        (b"GET /echo HTTP/1.1\r\nHost: n\r\nConnection: Close\r\n\r\n", 200),
        (b"GET /echo HTTP/1.1\r\nHost: n\r\nConnection: x, close\r\n\r\n", 200),
    ],
)
def test_the_connection_closes_if_the_client_asks_for_it(
    client: Client, data: bytes, status: int
) -> None:
    client.send(data)
    [response] = client.responses()
    assert (response.status, response.headers["connection"]) == (status, "close")
    assert client.closed


@pytest.mark.parametrize("host", ["", "..", "a" * 300, "xn--a", "[::1]:80"])
def test_a_strange_host_header_does_no_harm(client: Client, host: str) -> None:
    """Klein passes the header to an IDNA encoder, which raises an exception for most of these."""
    client.send(b"GET /path/a HTTP/1.1\r\nHost: " + host.encode() + b"\r\n\r\n")
    assert client.responses()[0].status == 200


@pytest.mark.parametrize(
    "path",
    [
        "",
        "a//b",
        "/",
        "//",
        "a/",
        "..",
        "../..",
        "./.",
        "a%2Fb",
        "%2e%2e",
        "a%00b",
        "%ff",
        "a;b=c",
        "*",
    ],
)
def test_a_path_reaches_the_handler_as_it_was_sent(client: Client, path: str) -> None:
    response = client.ask("GET", f"/path/{path}")
    assert (response.status, response.body) == (200, path.encode())


def test_raw_bytes_in_a_path_are_escaped(client: Client) -> None:
    assert client.ask("GET", "/path/é%41".encode()).body == b"%C3%A9%41"


def test_a_request_line_may_contain_a_whole_url(client: Client) -> None:
    assert client.ask("GET", "http://elsewhere:80/path/x").body == b"x"


def test_an_empty_line_before_a_request_is_ignored(client: Client) -> None:
    client.send(b"\r\n" + request_bytes("GET", "/echo"))
    assert client.responses()[0].status == 200


# Refused requests.


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"nonsense\r\n\r\n", 400),
        (b"lower case\r\n", 400),
        (b"get /echo HTTP/1.1\r\n\r\n", 400),
        (b"GET /echo\r\n\r\n", 400),
        (b"GET /echo HTTP/2.0\r\n\r\n", 400),
        (b"GET /echo HTTP/1.1\nHost: n\n\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost n\r\n\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost : n\r\n\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost: n\r\nA: b\r\n folded\r\n\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost: n\r\nA: b\x00c\r\n\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost: n\r\nA: b\rc\r\n\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nContent-Length: -1\r\n\r\n", 400),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nContent-Length: +1\r\n\r\n", 400),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nContent-Length: 1_0\r\n\r\n", 400),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nContent-Length: " + b"9" * 5000 + b"\r\n\r\n", 400),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\n", 400),
        (
            b"POST /echo HTTP/1.1\r\nHost: n\r\nContent-Length: 1\r\n"
            b"Transfer-Encoding: chunked\r\n\r\n",
            400,
        ),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: gzip\r\n\r\n", 400),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", 400),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\n-1\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost: n\r\n" + b"A: b\r\n" * 300 + b"\r\n", 431),
        (b"GET /echo HTTP/1.1\r\nHost: n\r\nA: " + b"b" * 40_000, 431),
        (b"POST /echo HTTP/1.1\r\nHost: n\r\nContent-Length: 10000001\r\n\r\n", 413),
    ],
)
def test_an_invalid_or_oversized_request_is_rejected(
    client: Client, data: bytes, status: int
) -> None:
    client.send(data)
    [response] = client.responses()
    assert (response.status, response.headers["connection"]) == (status, "close")
    assert response.json()["status"] == "Failure"
    assert client.wire.half_closed
    client.half_close()
    assert client.closed


def test_an_invalid_request_to_the_v1_api_gets_a_problem_document(client: Client) -> None:
    """Every error under /v1 has this format."""
    client.send(b"PUT /v1/buckets/b HTTP/1.1\r\nHost: n\r\nContent-Length: -1\r\n\r\n")
    [response] = client.responses()
    assert response.status == 400
    assert response.headers["content-type"] == "application/problem+json"
    assert response.json()["code"] == "bad_request"


def test_a_405_response_lists_the_allowed_methods(client: Client) -> None:
    response = client.ask("DELETE", "/echo")
    assert (response.status, response.headers["allow"]) == (405, "GET, HEAD, POST")
    assert client.ask("GET", "/nowhere").status == 404
    assert not client.closed


def test_an_unexpected_exception_is_logged_once_and_hidden_from_the_client(
    client: Client, logged_errors: Errors
) -> None:
    response = client.ask("GET", "/crash")
    assert (response.status, response.json()["error"]) == (500, "internal")
    assert b"secret" not in response.body
    [event] = logged_errors
    assert "a mistake with a secret" in str(event["log_failure"])
    logged_errors.clear()


def test_an_overloaded_node_tells_the_client_when_to_retry(client: Client) -> None:
    response = client.ask("GET", "/busy")
    assert (response.status, response.headers["retry-after"]) == (503, "1")


def test_a_chunked_body_above_the_limit_is_rejected(clock: Clock, echo: Echo) -> None:
    client = Client(make_site(clock, echo, body_limit=100_000))
    client.send(request_bytes("POST", "/echo", None, {"Transfer-Encoding": "chunked"}))
    client.send(chunked(b"x" * 150_000, 10_000)[:-5])
    assert [r.status for r in client.responses()] == [413]
    assert echo.ended == ["too_large"]


# Answers that are sent before the whole body has arrived.


def test_after_an_early_response_the_rest_of_the_body_is_discarded(client: Client) -> None:
    """Many clients read the answer only after they have sent the body. The connection
    closes after that."""
    data = request_bytes("POST", "/refuse", b"x" * LARGE)

    client.send(data[:1000])

    [response] = client.responses()
    assert (response.status, response.headers["connection"]) == (404, "close")
    assert client.wire.half_closed
    assert not client.closed
    client.send(data[1000:50_000])
    assert not client.closed
    client.send(data[50_000:])
    assert client.closed


def test_discarding_a_body_stops_after_a_number_of_bytes(clock: Clock, echo: Echo) -> None:
    client = Client(make_site(clock, echo, drain_bytes=100_000))
    client.send(request_bytes("POST", "/refuse", b"x" * 5_000_000)[:1000])
    for _ in range(11):
        assert not client.closed
        client.send(b"x" * 10_000)
    assert client.closed


def test_a_client_can_send_the_rest_of_a_large_file_before_it_reads(client: Client) -> None:
    data = request_bytes("POST", "/refuse", b"x" * 16_000_000)
    client.send(data[:1000])
    client.send(data[1000:-1])
    assert not client.closed


def test_discarding_a_body_stops_after_some_time(client: Client, clock: Clock) -> None:
    client.send(request_bytes("POST", "/refuse", b"x" * LARGE)[:1000])
    for _ in range(5):
        assert not client.closed
        client.send(b"x" * 100)
        clock.advance(1)
    assert client.closed


def test_an_error_keeps_the_connection_if_the_body_has_arrived(client: Client) -> None:
    client.send(request_bytes("POST", "/refuse", b"x" * 1000))
    assert client.ask("GET", "/echo").status == 200


def test_the_connection_stays_open_if_a_handler_reads_exactly_the_length(
    client: Client,
) -> None:
    client.send(request_bytes("POST", "/exact", b"x" * LARGE))
    assert client.responses()[0].body == b"%d" % LARGE
    assert client.ask("GET", "/echo").status == 200


# Expect: 100-continue.


@pytest.mark.parametrize("size", [5, LARGE])
def test_the_server_sends_100_continue_if_it_wants_the_body(client: Client, size: int) -> None:
    data = request_bytes("POST", "/echo", b"x" * size, {"Expect": "100-continue"})
    client.send(data[:-size])
    assert client.wire.value() == b"HTTP/1.1 100 Continue\r\n\r\n"

    client.send(data[-size:])

    assert client.responses()[0].body == b"x" * size
    assert client.wire.value().count(b"100 Continue") == 1


@pytest.mark.parametrize(
    ("path", "size", "status"),
    [("/refuse", LARGE, 404), ("/refuse", 5, 404), ("/echo", LIMIT + 1, 413), ("/none", 5, 404)],
)
def test_a_rejection_is_not_preceded_by_100_continue(
    client: Client, path: str, size: int, status: int
) -> None:
    head = b"POST %s HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\nExpect: 100-continue\r\n\r\n"
    client.send(head % (path.encode(), size))
    assert b"100 Continue" not in client.wire.value()
    assert client.responses()[0].status == status


@pytest.mark.parametrize(("path", "status"), [("/echo", 200), ("/refuse", 404)])
def test_an_empty_body_gets_100_continue_too(client: Client, path: str, status: int) -> None:
    """Without it, the next upload of boto3 on this connection hangs."""
    client.send(request_bytes("POST", path, b"", {"Expect": "100-continue"}))
    assert client.wire.value().startswith(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 %d" % status)


def test_no_100_continue_is_sent_if_the_body_is_already_there(client: Client) -> None:
    client.send(request_bytes("POST", "/echo", b"x" * 5, {"Expect": "100-continue"}))
    assert b"100 Continue" not in client.wire.value()
    assert client.responses()[0].body == b"xxxxx"
