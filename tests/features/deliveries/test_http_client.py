"""Tests that no target can harm a node, and that no node calls a port of its cluster."""

import gzip
from ipaddress import ip_address
from urllib.parse import quote

import pytest
from treq.client import HTTPClient
from twisted.internet.address import IPv4Address
from twisted.internet.defer import CancelledError, Deferred

from dynamo.features.deliveries.http_client.client import (
    RESPONSE_BYTES_MAX,
    TIMEOUT_S,
    HttpClientFactory,
)
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.addresses import can_reach, parse_ip_literal
from dynamo.text.urls import parse_url
from sim.world.reactor import MachineResolver
from tests.support.cluster import GossipCluster, body_of
from tests.support.receiver import IP, PORT, URL, Receiver

OK = b"HTTP/1.1 200 OK\r\n"


class Scene:
    def __init__(self) -> None:
        self.time = GossipCluster()
        self.receiver, self.own = Receiver(self.time.network), []
        self.http = HttpClientFactory(self.time.clock, self.own)
        self.client = self.http.make_client(URL)

    def ask(self, method=b"POST", body=b"{}", **more):
        return self.time.run(self.client.request(method, b"/", {}, body, **more), 600)

    def answer_with(self, first: bytes, again: bytes = b"", every_s: float = 1.0) -> list[int]:
        """Let the receiver send `first`, and then `again` for ever. Return the sizes sent."""
        sent = []

        def write(transport, data: bytes) -> None:
            transport.write(data)
            sent.append(len(data))
            if again and self.receiver.open:
                self.receiver.reactor.callLater(every_s, write, transport, again)

        self.receiver.answer = lambda posted: write(posted.transport, first)
        return sent


@pytest.fixture
def scene() -> Scene:
    return Scene()


def test_requests_share_a_connection_until_it_is_idle(scene: Scene) -> None:
    assert [scene.ask().status for _ in range(3)] == [200] * 3
    scene.answer_with(OK + b"Content-Length: 99\r\n\r\n")
    assert scene.ask(b"HEAD", b"").headers == {b"content-length": b"99"}
    scene.answer_with(b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 2\r\n\r\nhi")
    assert scene.ask()[::2] == (200, b"hi")
    assert scene.receiver.connections == 1
    scene.time.pass_time(40)
    assert scene.receiver.open == 0


def test_a_connection_that_the_target_has_just_closed_costs_no_failure(scene: Scene) -> None:
    scene.ask()
    scene.receiver.posted[0].transport.loseConnection()
    assert scene.ask().status == 200


@pytest.mark.parametrize(
    ("first", "again", "every_s", "why"),
    [
        (b"", b"", 1, "No response within 10 seconds"),
        (OK + b"X: ", b"x", 1, "No response within 10 seconds"),
        (b"", b"HTTP/1.1 102 Processing\r\n\r\n", 1, "No response within 10 seconds"),
        (OK, b"X: y\r\n" * 5000, 0.01, "headers are too large"),
        (b"SSH-2.0\r\n", b"", 1, "not HTTP"),
    ],
    ids=["stalls", "drips", "puts off", "endless headers", "no HTTP"],
)
def test_unresponsive_target_times_out(scene: Scene, first, again, every_s, why) -> None:
    scene.answer_with(first, again, every_s)
    began = scene.time.schedule.now
    with pytest.raises(DeliveryFailed, match=why):
        scene.ask()
    assert scene.time.schedule.now - began <= TIMEOUT_S + 0.1
    scene.time.until(lambda: not scene.receiver.open, "the connection is closed", 2)


@pytest.mark.parametrize(
    ("piece", "every_s"), [(b"x", 1), (bytes(30_000), 0.01)], ids=["slow", "fast"]
)
def test_endless_body_is_truncated_and_its_status_is_used(scene: Scene, piece, every_s) -> None:
    sent = scene.answer_with(OK + b"Content-Length: 5000000000\r\n\r\n", piece, every_s)
    answer = scene.ask()
    assert (answer.status, answer.is_truncated) == (200, True)
    scene.time.until(lambda: not scene.receiver.open, "the connection is closed", 2)
    assert len(answer.body) <= RESPONSE_BYTES_MAX
    assert sum(sent) < 4 * RESPONSE_BYTES_MAX


def test_a_long_body_is_read_only_as_fast_as_the_target_takes_it(scene: Scene) -> None:
    piece, taken = body_of(300_000), []

    async def pieces(count: int):
        for _ in range(count):
            taken.append(1)
            yield piece

    scene.ask(b"PUT", pieces(3), length=3 * len(piece))
    assert scene.receiver.posted[0].body == 3 * piece
    scene.receiver.posted[0].transport.pauseProducing()
    with pytest.raises(DeliveryFailed, match="No response"):
        scene.ask(b"PUT", pieces(1000), length=1000 * len(piece))
    assert len(taken) < 30


def test_treq_sends_a_path_byte_for_byte(scene: Scene, monkeypatch) -> None:
    calls, request = [], HTTPClient.request
    monkeypatch.setattr(HTTPClient, "request", lambda *a, **k: calls.append(1) or request(*a, **k))
    every = quote("".join(map(chr, range(300))))
    paths = ["/b/a/../c/./", "//b//", "/b/%2F%3b;x?a=&b=%20%2B+&c", f"/{every}?k={every}"]
    for path in paths:
        scene.time.run(scene.client.request(b"GET", path.encode(), {}))
    assert [posted.path.decode() for posted in scene.receiver.posted] == paths
    assert len(calls) == len(paths)


@pytest.mark.parametrize("host", ["my_receiver", "ab--c", f"[::ffff:{IP}]"])
def test_a_host_that_treq_would_reject_is_called(scene: Scene, host: str) -> None:
    scene.time.network.names[host] = IP
    scene.client = scene.http.make_client(f"http://{host}:{PORT}/")
    assert scene.ask().status == 200
    assert scene.receiver.posted[0].headers[b"host"] == f"{host}:{PORT}".encode()


def test_gzip_cookies_and_redirects_are_left_alone(scene: Scene) -> None:
    packed = gzip.compress(bytes(10_000_000))
    head = b"HTTP/1.1 307 X\r\nLocation: /other\r\nSet-Cookie: a=\xff\r\nContent-Encoding: gzip"
    scene.answer_with(b"%b\r\nContent-Length: %d\r\n\r\n%b" % (head, len(packed), packed))
    for _ in range(2):
        status, headers, body, is_truncated = scene.ask(b"GET", b"")
        assert (status, headers[b"content-encoding"], body, is_truncated) == (
            307,
            b"gzip",
            packed,
            False,
        )
    _, second = scene.receiver.posted
    assert second.headers.keys() == {b"host", b"accept-encoding", b"x-dynamo-delivery"}
    assert second.headers[b"accept-encoding"] == b"identity"


def test_a_rejection_in_the_middle_of_an_upload_is_read(scene: Scene) -> None:
    scene.ask()
    far = scene.receiver.posted[0].transport
    far.pauseProducing()
    scene.receiver.reactor.callLater(1, far.write, b"HTTP/1.1 403 X\r\nContent-Length: 2\r\n\r\n")
    scene.receiver.reactor.callLater(2, far.write, b"no")
    assert scene.ask(b"PUT", bytes(20_000_000))[::2] == (403, b"no")
    assert scene.ask().status == 200


def test_body_error_propagates_and_body_time_is_not_counted(scene: Scene) -> None:
    async def pieces():
        yield b"a"
        slow = Deferred()
        scene.time.clock.callLater(5 * TIMEOUT_S, slow.callback, None)
        await slow
        raise KeyError("gone")

    with pytest.raises(KeyError, match="gone"):
        scene.ask(b"PUT", pieces(), length=2)
    scene.time.until(lambda: not scene.receiver.open, "the connection is closed", 2)


@pytest.mark.parametrize("after_s", [0, 1])
@pytest.mark.parametrize("error", [CancelledError, DeliveryFailed])
def test_a_request_ends_with_its_caller_or_its_node(scene: Scene, after_s, error) -> None:
    scene.receiver.answer, failures = lambda posted: None, []
    asking = Deferred.fromCoroutine(scene.client.request(b"PUT", b"/", {}, b"x"))
    asking.addErrback(failures.append)
    if after_s:
        scene.time.pass_time(after_s)
    asking.cancel() if error is CancelledError else scene.http.close()
    scene.time.pass_time(1)
    assert ([each.type for each in failures], scene.receiver.open) == ([error], 0)


def test_connection_with_unsolicited_bytes_is_not_reused(scene: Scene) -> None:
    scene.ask()
    scene.receiver.posted[0].transport.write(b"HTTP/1.1 408 X\r\n\r\n")
    scene.time.pass_time(1)
    assert (scene.ask().status, scene.receiver.connections) == (200, 2)


def test_header_injection_is_prevented(scene: Scene) -> None:
    with pytest.raises(DeliveryFailed, match="line break"):
        scene.time.run(scene.client.request(b"PUT", b"/", {b"A": b"b\nC: d"}))


@pytest.mark.parametrize("own", [IP, "receiver"])
@pytest.mark.parametrize("host", [IP, "receiver", f"[::ffff:{IP}]"])
def test_a_port_of_the_cluster_is_not_called_by_any_name(scene: Scene, own, host) -> None:
    scene.own[:] = [(own, PORT)]
    scene.client = scene.http.make_client(f"http://{host}:{PORT}/")
    with pytest.raises(DeliveryFailed, match="is a port of this cluster"):
        scene.ask()
    assert scene.receiver.connections == 0
    scene.own[:] = [(own, PORT + 1), ("10.0.0.1", PORT), ("0.0.0.0", PORT)]
    assert scene.ask().status == 200


def test_a_name_server_that_hangs_is_asked_once(scene: Scene, monkeypatch) -> None:
    asked = []
    monkeypatch.setattr(MachineResolver, "resolveHostName", lambda *a: asked.append(a))
    scene.client = scene.http.make_client(f"http://receiver:{PORT}/")
    for _ in range(3):
        with pytest.raises(DeliveryFailed, match="cannot be resolved"):
            scene.ask()
    ((_, look_up, _),) = asked
    look_up.addressResolved(IPv4Address("TCP", IP, 0))
    look_up.resolutionComplete()
    assert scene.ask().status == 200


def test_a_listener_on_all_interfaces_has_every_address_of_its_machine() -> None:
    everywhere, here = ip_address("0.0.0.0"), ip_address("192.0.2.1")
    assert can_reach(everywhere, here, here)
    assert can_reach(everywhere, parse_ip_literal("127.9.9.9"), parse_ip_literal("127.0.0.1"))
    assert not can_reach(everywhere, parse_ip_literal("192.0.2.2"), here)


def test_a_url_is_shown_without_its_path() -> None:
    url = parse_url("https://Bücher.example/ä/b?token=x%20y")
    assert (url.origin, url.path) == ("https://xn--bcher-kva.example", "/%C3%A4/b?token=x%20y")
