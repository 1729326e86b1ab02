"""The crowd of one access key delays no other key, and never locks out the admin."""

from math import inf

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import AccessDenied
from dynamo.features.access.credentials import ADMIN, NOBODY, Principal
from dynamo.features.access.key_limits import KeyLimits
from dynamo.features.audit.requests import is_audit_worthy
from dynamo.http.admission_queue import DIRECT_MAX, AdmissionQueue
from dynamo.http.connections import ConnectionTracker
from dynamo.http.errors import HttpResponse
from dynamo.http.listening import BACKLOG
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.send_turns import TURN_BYTES, TURNS_PER_ITERATION
from dynamo.http.site import ApiRoutes, site
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.timeouts import IDLE_S, QUEUE_S
from tests.support.http import Client, Clock, request_bytes

MIB = 1 << 20
DOWNLOAD_TURNS = 10
OK = {200: ResponseSpec()}


class Node:
    """A credential is `ID.right`, `admin`, or forged. A key may use 80% of everything."""

    app = ApiRoutes()

    def __init__(self, connections=1000, memory=1000 * MIB):
        self.clock = Clock()
        self.started = []
        self.audited = []
        self.limits = KeyLimits(self, 0.8)
        running = set()
        self.queue = AdmissionQueue(self.clock, running, 10, float, lambda: inf)
        self.site = site(
            self.app,
            reactor=self.clock,
            queue=self.queue,
            gate=self,
            running=running,
            budget=MemoryBudget(self.clock, memory),
            connections=ConnectionTracker(self.clock, connections),
            charge_to_key=self.limits.charge_early,
            audit=lambda request: self.audited.append(is_audit_worthy(request)),
            wall_clock=float,
            body_limit=10 * MIB,
        )

    def identify(self, request, host_bucket=None):
        key_id, _, secret = (request.header(b"authorization") or "").partition(".")
        if key_id in ("", "admin"):
            return ADMIN if key_id else NOBODY
        if secret != "right":
            raise AccessDenied("wrong_token", "The token is wrong.")
        return Principal("key", key_id)

    def check(self, request, arguments):
        self.started.append(request.header(b"authorization"))
        self.limits.charge(request, self.identify(request))

    def send(self, credential, path="/now", method="GET", client=None, **headers):
        client = client or Client(self.site)
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if credential:
            headers["Authorization"] = credential
        client.send(request_bytes(method, path, None, headers))
        return client

    def iterate(self, count=1):
        """Run the calls that are due, but not those that they schedule."""
        for _ in range(count):
            for call in [
                call for call in self.clock.calls if call.getTime() <= self.clock.seconds()
            ]:
                if call.active():
                    self.clock.calls.remove(call)
                    call.called = 1
                    call.func(*call.args, **call.kw)

    def make_busy(self):
        for _ in range(DIRECT_MAX):
            self.send("busy.right")
        self.started.clear()

    @app.route("/now", methods=["GET", "DELETE", "POST"])
    def now(self, request):
        return b"now"

    @app.route("/slow", methods=["GET", "PUT"])
    def slow(self, request):
        return Deferred()

    @app.route("/download")
    async def download(self, request):
        request.begin(200, [(b"Content-Length", b"%d" % (DOWNLOAD_TURNS * TURN_BYTES))])
        await request.send(bytes(DOWNLOAD_TURNS * TURN_BYTES))

    @app.route("/v1/buckets/<bucket>/policy", methods=["DELETE"])
    @app.route("/v1/buckets/<bucket>/objects/<rest:key>")
    @describe("Buckets", balancing="repeat", responses=OK)
    def change(self, request, **_):
        return HttpResponse(200, [])


def statuses_of(clients):
    return [response.status for client in clients for response in client.responses()]


def test_a_key_does_not_wait_behind_the_requests_of_another_that_finish_at_once():
    node = Node()
    crowd = [node.send("busy.right") for _ in range(500)]
    light = node.send("light.right")
    node.iterate(20)
    assert node.started.index("light.right") == DIRECT_MAX + 1
    assert statuses_of([*crowd, light]) == [200] * 501


def test_a_single_client_never_queues():
    node = Node()
    client = Client(node.site)
    for _ in range(3 * DIRECT_MAX):
        node.send("light.right", client=client)
        assert not node.queue.waiting
        node.iterate()


@pytest.mark.parametrize("forge", ["light.wrong{}", "invented{}.wrong", ""])
def test_forged_keys_share_the_turns_of_anonymous_clients(forge):
    node = Node()
    node.make_busy()
    for number in range(100):
        node.send(forge.format(number))
    for _ in range(3):
        node.send("light.right")
    node.iterate()
    assert node.started[1:6:2] == ["light.right"] * 3


def test_the_connection_of_a_proxy_does_not_keep_the_key_of_its_last_request():
    node = Node()
    proxy = node.send("busy.right", X_Forwarded_For="192.0.2.1")
    node.make_busy()
    for _ in range(100):
        node.send("busy.right")
    node.send("light.right", client=proxy, X_Forwarded_For="192.0.2.2")
    node.iterate()
    assert node.started.index("light.right") == 1


def test_anonymous_clients_leave_connections_for_keys():
    node = Node(connections=20)
    crowd = []
    for _ in range(30):
        crowd.append(node.send("", "/slow"))
        node.clock.advance(1)
    assert statuses_of(crowd) == [503] * 14
    assert node.site.connections.rejected_count == 14
    assert statuses_of([node.send("light.right")]) == [200]


def test_a_form_is_not_refused_as_anonymous():
    node = Node(connections=20)
    assert 503 in statuses_of([node.send("", "/slow") for _ in range(17)])
    assert statuses_of([node.send("", method="POST")]) == [200]


def test_stalled_anonymous_downloads_make_room_for_other_visitors():
    node = Node(connections=20)
    crowd = [Client(node.site) for _ in range(16)]
    for client in crowd:
        client.wire.always_full = True
        node.send("", "/download", client=client)
    node.clock.advance(IDLE_S - 1)
    assert statuses_of([node.send("")]) == [200]
    assert [client.wire.aborted for client in crowd] == [True] + [False] * 15


@pytest.mark.parametrize(
    ("credential", "method", "path", "status"),
    [
        ("admin", "DELETE", "/v1/buckets/b/policy", 200),
        ("admin", "GET", "/v1/buckets/b/objects/k", 503),
        ("light.wrong", "DELETE", "/v1/buckets/b/policy", 503),
        ("light.right", "DELETE", "/v1/buckets/b/policy", 503),
    ],
)
def test_the_admin_can_change_settings_without_a_free_connection(credential, method, path, status):
    node = Node(connections=20)
    for holder in ("", "busy.right") * 10:
        node.send(holder, "/slow")
    assert statuses_of([node.send(credential, path, method)]) == [status]


def test_the_uploads_of_a_crowd_leave_room_for_that_of_another_key():
    node = Node(memory=20 * MIB)
    upload = {"path": "/slow", "method": "PUT", "Content_Length": str(MIB)}
    statuses = statuses_of([node.send("busy.right", **upload) for _ in range(200)])
    assert statuses.count(503) == node.site.budget.refused > 0
    light = node.send("light.right", **upload)
    node.iterate()
    assert not light.responses()
    assert "light.right" in node.started


def test_refused_requests_are_not_audited():
    node = Node()
    node.make_busy()
    node.audited.clear()
    refused = node.send("busy.right", method="DELETE")
    node.clock.advance(QUEUE_S + 1)
    assert statuses_of([refused, node.send("busy.right", method="DELETE")]) == [503, 200]
    assert node.audited == [False, True]


@pytest.mark.parametrize("leave", [Client.half_close, Client.vanish])
def test_clients_that_give_up_start_refusals_for_their_key_alone(leave):
    node = Node()
    node.make_busy()
    crowd = [node.send("busy.right", "/slow") for _ in range(400)]
    light = [node.send("light.right", "/slow") for _ in range(400)]
    for step in range(3):
        node.clock.rightNow += 1
        node.iterate()
        assert not statuses_of(crowd[30:])
        for client in crowd[10 * step :][:10] if step else ():
            leave(client)
    node.clock.pump([0.1, 0.1])
    assert set(statuses_of(crowd[30:])) == {503}
    assert not statuses_of(light)


@pytest.mark.parametrize("leave", [Client.half_close, Client.vanish])
def test_an_overload_is_seen_while_clients_give_up_faster_than_requests_start(leave):
    node = Node()
    node.make_busy()
    node.queue.limit.count_free_slots = lambda now: 0
    waves = []
    for step in range(8):  # Each reactor iteration takes 0.6 s, and clients wait for 3 s.
        waves.append([node.send("busy.right", "/slow") for _ in range(10)])
        for client in waves[step - 5] if 5 <= step <= 6 else ():
            leave(client)
        node.clock.advance(0.6)
    assert statuses_of(waves[5]) == [503] * 10


def test_a_backlog_is_refused_faster_than_new_connections_arrive():
    node = Node()
    node.make_busy()
    node.queue.limit.count_free_slots = lambda now: 0
    crowd = [node.send("busy.right", "/slow") for _ in range(BACKLOG)]
    node.clock.rightNow += QUEUE_S + 1
    node.iterate()
    assert statuses_of(crowd) == [503] * BACKLOG


def count_turns(clients):
    return sum(len(client.wire.value()) // TURN_BYTES for client in clients)


def test_downloads_send_a_bounded_amount_in_each_iteration_and_keys_take_turns():
    node = Node()
    crowd = [node.send("busy.right", "/download") for _ in range(10)]
    light = node.send("light.right", "/download")
    for _ in range(5):
        sent_turns = count_turns([*crowd, light])
        node.iterate()
        assert count_turns([*crowd, light]) == sent_turns + TURNS_PER_ITERATION
    assert count_turns([light]) == DOWNLOAD_TURNS
    crowd.pop().vanish()
    node.iterate(20)
    assert [len(client.responses()[0].body) for client in crowd] == [DOWNLOAD_TURNS * MIB] * 9
    assert not [call for call in node.clock.calls if call.getTime() <= node.clock.seconds()]
