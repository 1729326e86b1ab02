"""The port for operators and the limits for the clients of one key."""

from twisted.internet.defer import Deferred

from dynamo.http.errors import HttpResponse
from dynamo.http.gate import NoAdminGate
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes, site
from tests.features.access.test_access import Node
from tests.support.http import Client

FILE = "/v1/buckets/b/objects/k%20%C3%A9"


def test_operators_may_have_a_port_of_their_own() -> None:
    """The port for clients then refuses them, also if clients need no key."""
    node = Node()
    for gate in (None, node.gate):
        node.client = node.serve(NoAdminGate(gate))
        for path in ("/v1/cluster", "/metrics", "/v1/keys"):
            assert node.ask("admin", "GET", path) == 403
        assert node.ask("owner", "GET", FILE) == 200
        assert node.ask("nobody", "GET", "/healthz") == 200


def test_the_clients_of_one_key_cannot_use_up_all_connections() -> None:
    """Their idle connections make room. Others are not affected."""
    node = Node()
    app = ApiRoutes()
    waiting: list[Deferred[HttpResponse]] = []

    @app.route("/v1/buckets/<bucket>/objects/<rest:key>", methods=["GET"])
    @describe("Files", needs="read", balancing="repeat", responses={})
    def wait(request: Request, **_: str) -> Deferred[HttpResponse]:
        waiting.append(Deferred())
        return waiting[-1]

    served = site(
        app,
        reactor=node.clock,
        wall_clock=node.clock.seconds,
        body_limit=1000,
        gate=node.gate,
    )
    served.connections.limit = 4

    def ask(name: str) -> Client:
        client = node.connect(served)
        key = node.held[name]
        client.send(
            f"GET {FILE} HTTP/1.1\r\nHost: node\r\n"
            f"Authorization: Bearer {key.id}.{key.secret}\r\n\r\n".encode()
        )
        return client

    first, second = ask("owner"), ask("owner")
    assert len(waiting) == 2
    third = ask("owner")
    assert b" 503 " in third.wire.value()
    other = ask("read")
    assert (len(waiting), other.wire.value()) == (3, b"")
    waiting[0].callback(HttpResponse(200, []))
    assert b" 200 " in first.wire.value()
    fourth = ask("owner")
    assert (len(waiting), fourth.wire.value()) == (4, b"")
    assert first.wire.disconnecting
    assert second.wire.value() == b""
