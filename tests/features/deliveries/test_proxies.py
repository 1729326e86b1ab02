"""Tests of the way to a target through a proxy, on a simulated network."""

import pytest

from dynamo.config.schema import Proxies
from dynamo.features.deliveries.http_client.client import HttpClientFactory
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.proxies import find_proxy
from dynamo.text.urls import parse_url
from sim.world.reactor import Reactor
from tests.support.cluster import GossipCluster, body_of
from tests.support.proxy import ProxyServer, with_tls
from tests.support.receiver import IP, PORT, Receiver

PROXY = "http://me:p%40ss@proxy:3128"
LOGIN = b"Proxy-Authorization: Basic bWU6cEBzcw=="


class Scene:
    """The name `far.example` is one that only the proxy can find."""

    def __init__(self, scheme: str, proxy: str = PROXY) -> None:
        self.time, self.own = GossipCluster(), []
        self.receiver = Receiver(self.time.network)
        secure, self.ca = with_tls(self.receiver, "far.example", self.receiver.reactor)
        self.receiver.reactor.listenTCP(443, secure)
        reactor = Reactor(self.time.network.add_machine("proxy", "10.0.3.1"))
        self.proxy = ProxyServer(reactor, (IP, 443 if scheme == "https" else PORT))
        reactor.listenTCP(3128, self.proxy)
        proxies = Proxies.read({f"{scheme}_proxy": proxy})
        self.http = HttpClientFactory(self.time.clock, self.own, proxies)
        self.scheme = scheme

    def ask(self, host="far.example", body=b"{}", times=1):
        client = self.http.make_client(f"{self.scheme}://{host}", ca=self.ca)
        for _ in range(times):
            answer = self.time.run(client.request(b"PUT", b"/a//b?c=%20", {}, body), 600)
        return answer


def test_a_plain_request_goes_to_the_proxy_with_its_whole_url() -> None:
    scene = Scene("http")
    assert scene.ask(times=2).status == 200
    (head,) = scene.proxy.heads
    assert head.startswith(b"PUT http://far.example/a//b?c=%20 HTTP/1.1\r\n")
    assert {LOGIN, b"Host: far.example", b"X-Dynamo-Delivery: 1"} <= set(head.split(b"\r\n"))


def test_https_goes_through_a_tunnel_and_the_target_never_sees_the_password() -> None:
    scene, body = Scene("https"), body_of(700_000)
    assert scene.ask(body=body, times=2).status == 200
    assert scene.proxy.heads == [
        b"CONNECT far.example:443 HTTP/1.1\r\nHost: far.example:443\r\n" + LOGIN
    ]
    posted = scene.receiver.posted[1]
    assert (posted.path, posted.body) == (b"/a//b?c=%20", body)
    assert b"proxy-authorization" not in posted.headers


@pytest.mark.parametrize("size", [2, 700_000])
def test_a_proxy_cannot_lead_to_another_host(size: int) -> None:
    scene = Scene("https")
    with pytest.raises(DeliveryFailed, match="certificate is not valid"):
        scene.ask("other.example", bytes(size))
    assert scene.receiver.posted == []


@pytest.mark.parametrize(
    ("scheme", "refusal", "why"),
    [
        ("http", b"HTTP/1.1 407 X\r\nContent-Length: 0\r\n\r\n", "rejected the credentials"),
        ("https", b"HTTP/1.1 407 X\r\n\r\n", "rejected the credentials"),
        ("https", b"HTTP/1.1 403 X\r\n\r\n", "returned 403 when asked for far.example"),
        ("https", b"", "did not respond"),
        ("https", b"x" * 70_000, "did not respond"),
    ],
    ids=["407", "407 for a tunnel", "403", "silent", "endless"],
)
def test_proxy_rejection_is_reported_without_the_password(scheme, refusal, why) -> None:
    scene = Scene(scheme)
    scene.proxy.refusal = refusal
    with pytest.raises(DeliveryFailed, match=f"The proxy proxy:3128 {why}") as raised:
        scene.ask()
    assert raised.value.is_down
    assert "p%40ss" not in str(raised.value)


@pytest.mark.parametrize(
    ("proxy", "why"),
    [
        ("proxy:1", "http_proxy cannot be used. Connection refused"),
        ("socks5://a:b@proxy", "must have the form"),
    ],
)
def test_invalid_proxy_is_not_bypassed(proxy: str, why: str) -> None:
    scene = Scene("http", proxy)
    with pytest.raises(DeliveryFailed, match=why):
        scene.ask(f"{IP}:{PORT}")
    assert scene.receiver.connections == 0


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("own", [(IP, PORT), ("proxy", 3128)])
def test_neither_the_target_nor_the_proxy_may_be_a_port_of_the_cluster(scheme, own) -> None:
    scene = Scene(scheme)
    scene.own.append(own)
    with pytest.raises(DeliveryFailed, match="is a port of this cluster"):
        scene.ask(f"receiver:{PORT}")
    assert scene.proxy.heads == []


@pytest.mark.parametrize(
    ("no_proxy", "direct", "proxied"),
    [
        ("example.com", "a.Example.com.", "badexample.com"),
        ("x, .example.com", "example.com", "example.com.org"),
        ("*.example.com", "a.b.example.com", "com"),
        ("a.example:81", "a.example:81", "a.example"),
        ("10.0.0.0/8 192.0.2.1", "10.1.2.3", "192.0.2.10"),
        ("[2001:db8::1]:80,2001:db8::2", "[2001:db8::1]", "[2001:db8::1]:81"),
        ("2001:db8::/64", "[2001:db8::2]", "0.1"),
        ("", "localhost:9000", "a.example"),
        (".", "127.0.0.2", "a.example"),
    ],
)
def test_no_proxy_variable_matches_domains_addresses_and_networks(
    no_proxy, direct, proxied
) -> None:
    proxies = Proxies.read({"HTTP_PROXY": "proxy:3128", "NO_PROXY": no_proxy})
    assert find_proxy(proxies, parse_url(f"http://{direct}")) is None
    assert find_proxy(proxies, parse_url(f"http://{proxied}")).url.authority == "proxy:3128"


def test_each_scheme_has_its_variable_and_lowercase_wins() -> None:
    plain, secure = parse_url("http://localhost"), parse_url("https://localhost")
    environ = {"http_proxy": "", "HTTP_PROXY": "127.0.0.1:1", "HTTPS_PROXY": "127.0.0.1:2"}
    assert find_proxy(Proxies.read(environ), plain) is None
    assert find_proxy(Proxies.read(environ), secure).url.port == 2
    assert find_proxy(Proxies.read({**environ, "no_proxy": "*"}), secure) is None
