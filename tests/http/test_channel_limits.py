"""Tests of the HTTP server with slow clients: bodies that end early or late, and back-pressure."""

import pytest
from twisted.internet.defer import Deferred

from dynamo.http.errors import HttpResponse
from dynamo.http.request_body import UNREAD_MAX
from dynamo.http.site import Site
from tests.http import test_channel
from tests.http.test_channel import LARGE, Echo, make_site
from tests.support.http import Client, Clock, chunked, read_responses, request_bytes

clock, echo = test_channel.clock, test_channel.echo
faces, client = test_channel.faces, test_channel.client


# Bodies that are cut off, late or too long.


@pytest.mark.parametrize("size", [100, LARGE])
@pytest.mark.parametrize("coding", ["length", "chunked"])
def test_a_half_close_within_a_body_is_an_incomplete_body(
    client: Client, size: int, coding: str
) -> None:
    if coding == "length":
        data = request_bytes("POST", "/echo", b"x" * size)
    else:
        data = request_bytes("POST", "/echo", None, {"Transfer-Encoding": "chunked"})
        data += chunked(b"x" * size)
    client.send(data[:-3])
    client.half_close()
    [response] = client.responses()
    assert (response.status, response.json()["error"]) == (400, "incomplete_body")
    assert client.closed


@pytest.mark.parametrize("size", [100, LARGE])
def test_stalled_body_times_out(client: Client, clock: Clock, size: int) -> None:
    data = request_bytes("POST", "/echo", b"x" * size)
    client.send(data[: len(data) // 2])
    clock.advance(19)
    client.send(data[len(data) // 2 : -1])
    clock.advance(19)
    assert client.responses() == []
    clock.advance(1)
    [response] = client.responses()
    assert (response.status, response.json()["error"]) == (408, "request_timeout")
    assert response.headers["connection"] == "close"
    clock.advance(5)
    assert client.closed


def test_headers_that_arrive_too_slowly_end_in_a_time_out(client: Client, clock: Clock) -> None:
    for byte in b"GET /path/aaaaaaaaaaaaaaaa":
        client.send(bytes([byte]))
        clock.advance(1)
    assert [r.status for r in client.responses()] == [408]


def test_an_idle_connection_is_closed(client: Client, clock: Clock) -> None:
    client.ask("GET", "/echo")
    clock.advance(59)
    assert not client.closed
    client.ask("GET", "/echo")
    clock.advance(59)
    assert not client.closed
    clock.advance(1)
    assert client.closed
    assert len(client.responses()) == 2


def test_a_slow_handler_does_not_time_out(client: Client, clock: Clock, echo: Echo) -> None:
    client.send(request_bytes("GET", "/hold"))
    clock.advance(1000)
    assert echo.held is not None
    echo.held.callback(HttpResponse(200, [], b"late"))
    assert client.responses()[0].body == b"late"


@pytest.mark.parametrize("size", [100, LARGE])
def test_a_connection_lost_within_a_body_gets_no_response(
    client: Client, echo: Echo, size: int
) -> None:
    client.send(request_bytes("POST", "/echo", b"x" * size)[:-3])
    client.vanish()
    assert client.responses() == []
    assert echo.ended == (["incomplete_body"] if size == LARGE else [])


def test_a_lost_connection_cancels_its_handler(client: Client, echo: Echo) -> None:
    client.send(request_bytes("GET", "/hold"))
    client.vanish()
    assert echo.cancelled == 1


@pytest.mark.parametrize("path", ["/echo", "/hold"])
def test_a_request_before_a_half_close_is_answered(client: Client, echo: Echo, path: str) -> None:
    client.send(request_bytes("GET", path))
    client.half_close()
    if echo.held is not None:
        echo.held.callback(HttpResponse(200, [], b""))
    assert [r.status for r in client.responses()] == [200]
    assert client.closed


def test_pipelined_requests_before_a_half_close_are_all_answered(
    client: Client, echo: Echo
) -> None:
    client.send(request_bytes("GET", "/hold") + request_bytes("GET", "/path/2"))
    client.half_close()
    assert echo.held is not None
    echo.held.callback(HttpResponse(200, [], b"1"))
    assert [r.body for r in client.responses()] == [b"1", b"2"]
    assert client.closed


@pytest.mark.parametrize("surplus", [b"surplus", b"\x00\x01", b"SURPLUS\r\n\r\n"])
@pytest.mark.parametrize("size", [10, LARGE])
def test_bytes_after_the_announced_body_are_a_bad_next_request(
    client: Client, surplus: bytes, size: int
) -> None:
    client.send(request_bytes("POST", "/echo", b"x" * size) + surplus)
    first, second = client.responses()
    assert (first.status, first.body) == (200, b"x" * size)
    assert second.status == 400
    client.half_close()
    assert client.closed


# Back-pressure.


def test_the_sender_is_paused_while_the_handler_does_not_read(
    client: Client, echo: Echo, clock: Clock
) -> None:
    """Unread data is limited. The pause does not count as silence, and the whole body arrives."""
    reading = echo.reading = Deferred[None]()
    body = bytes(range(250)) * 8000
    client.send(request_bytes("POST", "/echo", body)[: -len(body)])
    at = client.send_until_paused(body, 16_384)
    assert UNREAD_MAX <= at <= UNREAD_MAX + 16_384
    clock.advance(1000)

    echo.reading = None
    reading.callback(None)
    while at < len(body):
        assert not client.wire.paused
        client.send(body[at : at + 16_384])
        at += 16_384

    assert client.responses()[0].body == body


def test_a_stream_pauses_while_the_client_does_not_read(client: Client, echo: Echo) -> None:
    client.wire.always_full = True
    client.send(request_bytes("GET", "/stream"))
    for resumed in range(10):
        assert echo.pieces == resumed
        client.channel.resumeProducing()
    assert client.responses()[0].body == b"x" * 100_000


def test_a_client_that_never_reads_is_disconnected(
    client: Client, clock: Clock, echo: Echo
) -> None:
    client.send(request_bytes("GET", "/hold"))
    client.channel.pauseProducing()
    clock.advance(60)
    assert client.wire.aborted
    client.vanish()
    assert echo.cancelled == 1


def test_a_lost_connection_stops_a_stream(client: Client, echo: Echo) -> None:
    client.channel.pauseProducing()
    client.send(request_bytes("GET", "/stream"))
    client.vanish()
    assert echo.pieces == 0


def test_a_failed_stream_aborts_the_connection(client: Client) -> None:
    """Otherwise the client could take a part of the body for the whole."""
    client.send(request_bytes("GET", "/broken"))
    assert client.wire.aborted
    assert read_responses(client.wire.value()) == []


def test_the_date_header_follows_the_wall_clock(clock: Clock, echo: Echo) -> None:
    """The reactor's clock cannot be used, because it is monotonic and knows no date."""
    wall = [784_111_777.0]
    client = Client(make_site(clock, echo, wall_clock=lambda: wall[0]))
    client.ask("GET", "/path/x")
    wall[0] -= 3600.0
    client.ask("GET", "/path/x")
    dates = [response.headers["date"] for response in client.responses()]
    assert dates == ["Sun, 06 Nov 1994 08:49:37 GMT", "Sun, 06 Nov 1994 07:49:37 GMT"]


def test_every_response_is_reported_to_the_observer(clock: Clock, echo: Echo) -> None:
    seen: list[tuple[str, str, int, float]] = []
    client = Client(make_site(clock, echo, observe=lambda *facts: seen.append(facts[:4])))
    client.ask("GET", "/path/x")
    client.ask("GET", "/nowhere")
    client.send(request_bytes("GET", "/hold"))
    clock.advance(2.5)
    assert echo.held is not None
    echo.held.callback(HttpResponse(200, [], b""))
    assert seen == [
        ("/path/<rest:rest>", "GET", 200, 0.0),
        ("none", "GET", 404, 0.0),
        ("/hold", "GET", 200, 2.5),
    ]


# Shutdown.


def test_a_stopping_node_answers_the_requests_in_flight(faces: Site, echo: Echo) -> None:
    idle, busy = Client(faces), Client(faces)
    idle.ask("GET", "/echo")
    busy.send(request_bytes("GET", "/hold"))
    finished: list[None] = []
    assert busy.channel.is_busy

    faces.finish().addCallback(finished.append)

    assert idle.closed
    idle.close()
    assert (busy.closed, finished) == (False, [])
    assert echo.held is not None
    echo.held.callback(HttpResponse(200, [], b"done"))
    [response] = busy.responses()
    assert (response.body, response.headers["connection"]) == (b"done", "close")
    assert (busy.closed, busy.channel.is_busy) == (True, False)
    busy.close()
    assert finished == [None]


def test_a_request_that_has_begun_to_arrive_is_the_last_if_connections_are_renewed(
    faces: Site,
) -> None:
    slow = Client(faces)
    request = request_bytes("GET", "/echo")
    slow.send(request[:-2])
    faces.close_connections()
    assert not slow.closed
    slow.send(request[-2:])
    assert (slow.responses()[0].headers["connection"], slow.closed) == ("close", True)
    assert Client(faces).ask("GET", "/echo").status == 200


def test_a_stopping_node_can_abort_its_connections(faces: Site, echo: Echo) -> None:
    busy = Client(faces)
    busy.send(request_bytes("GET", "/hold"))
    finished: list[None] = []
    faces.finish().addCallback(finished.append)

    faces.abort()
    busy.vanish()

    assert busy.wire.aborted
    assert echo.cancelled == 1
    assert finished == [None]


def test_a_node_without_connections_stops_immediately(faces: Site) -> None:
    finished: list[None] = []
    faces.finish().addCallback(finished.append)
    assert finished == [None]


def test_new_front_end_serves_existing_connections(clock: Clock, echo: Echo) -> None:
    served, seen = make_site(clock, echo), []
    client = Client(served)
    client.ask("GET", "/path/before")
    served.interceptor = seen.append
    client.send(request_bytes("GET", "/path/after"))
    assert [request.path for request in seen] == [b"/path/after"]
