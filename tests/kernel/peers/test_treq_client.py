"""The HTTP client makes URLs from the addresses of peers."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.web.client import URI

from dynamo.kernel.peers.treq_client import peer_client, peer_url


@pytest.mark.parametrize(
    ("address", "host", "port"),
    [
        ("127.0.0.1:7001", "127.0.0.1", 7001),
        ("node_1:7001", "node_1", 7001),
        ("localhost:7001", "localhost", 7001),
        ("[::1]:7001", "::1", 7001),
        ("h\u00f6st.example:7001", "xn--hst-sna.example", 7001),
    ],
)
def test_treq_sends_to_every_kind_of_address(address: str, host: str, port: int) -> None:
    reactor = MemoryReactorClock()
    http, agent = peer_client(reactor)
    asked = []
    agent.request = lambda method, uri, *_: asked.append(uri) or Deferred()
    http.get(peer_url(address, "/peer/hello?for=n1%2F2"), reactor=reactor)
    uri = URI.fromBytes(asked[0])
    assert (uri.host, uri.port) == (host.encode(), port)
    assert uri.originForm == b"/peer/hello?for=n1%2F2"
