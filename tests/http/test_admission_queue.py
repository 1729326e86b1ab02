"""Bursts and closed loops are served in full. Only sustained overload is refused."""

from itertools import count
from math import inf
from types import SimpleNamespace

import pytest

from dynamo.http.admission_limit import LIMIT_MIN, STARVED_LIMIT_MIN, STARVED_S
from dynamo.http.admission_queue import DIRECT_MAX, AdmissionQueue
from dynamo.http.overload import OVERLOAD_S, AbandonmentMeter
from dynamo.http.request_body import BufferedBody
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.site import ApiRoutes, site
from sim.world.schedule import VirtualTimeScheduler
from tests.support.http import Client, request_bytes

CAPACITY = 50


class Waiter:
    """The part of a request that the queue uses."""

    method = b"GET"
    path = b"/"
    extra_headers = ()
    finished = startedWriting = is_shed = is_disconnected = False
    is_long_poll = False
    waited_s = 0.0
    body = BufferedBody(b"")

    def __init__(self, server):
        self.server = server
        self.queued_at = server.clock.now
        if server.client_timeout_s < inf:
            server.clock.callLater(server.client_timeout_s, self.leave)

    def leave(self):
        if not self.finished:
            self.is_disconnected = True
            self.on_abandoned(self)

    def header(self, name):
        return None

    def respond_with_error(self, error, status):
        assert status == 503
        if self.is_disconnected:
            return
        self.finished = True
        self.server.waits_of_refused.append(self.server.clock.now - self.queued_at)
        self.server.after_response()


class Server:
    """A busy node, whose CPU serves `CAPACITY` requests per second."""

    def __init__(self, client_timeout_s=inf, congestion_s=1, since_pause_s=inf, connections=10**4):
        self.clock = VirtualTimeScheduler()
        self.running = set(range(DIRECT_MAX))
        self.queue = AdmissionQueue(
            self.clock, self.running, 10, lambda: congestion_s, lambda: since_pause_s, connections
        )
        self.client_timeout_s = client_timeout_s
        self.waits = []
        self.waits_of_refused = []
        self.after_response = lambda: None

    def send(self, key=""):
        request = Waiter(self)
        self.queue.add(request, key, self.serve)
        return request

    def serve(self, request):
        self.waits.append(self.clock.now - request.queued_at)
        self.clock.now += 1 / CAPACITY
        request.finished = True
        self.after_response()

    def offer(self, rate, seconds):
        """Return the waits of the requests that were served meanwhile."""
        self.waits = []
        for number in range(int(rate * seconds)):
            self.clock.callLater(number / rate, self.send)
        self.clock.run_until(self.clock.now + seconds)
        return self.waits


@pytest.mark.parametrize(("rate", "seconds"), [(1000, 1), (300, 4), (2 * CAPACITY, 9)])
def test_a_burst_is_served(rate, seconds):
    server = Server()
    assert len(server.offer(rate, seconds) + server.offer(5, 40)) == rate * seconds + 200


class NginxWaiter(Waiter):
    """A request that nginx resends if the node returns it."""

    tier = "return"

    def header(self, name):
        return self.tier if name == b"x-backlog" else None

    def respond_with_result(self, answer):
        assert answer.status == 425
        resent = NginxWaiter(self.server)
        resent.tier = "resent"
        self.server.clock.callLater(0, self.server.queue.add, resent, "", self.server.serve)

    def respond_with_error(self, error, status):
        """The node counts the refusal."""


@pytest.mark.parametrize(("seconds", "is_served"), [(13, True), (60, False)])
def test_a_burst_that_nginx_has_stretched_is_served_if_it_fits_the_queue(seconds, is_served):
    server = Server()
    server.send = lambda: server.queue.add(NginxWaiter(server), "", server.serve)
    waits = server.offer(3 * CAPACITY, seconds) + server.offer(0, 60)
    assert len(waits) + server.queue.refused_count == 3 * CAPACITY * seconds
    assert (server.queue.refused_count == 0) == is_served


def test_a_thousand_clients_in_a_closed_loop_are_served():
    server = Server()
    responses = count()
    server.after_response = lambda: next(responses) < 2000 and server.send()
    assert len(server.offer(500, 2) + server.offer(0, 100)) == 3000


@pytest.mark.parametrize("client_timeout_s", [1, 2])
@pytest.mark.parametrize("factor", [1.5, 2, 5])
def test_sustained_overload_is_refused_and_leaves_no_backlog(factor, client_timeout_s):
    server = Server(client_timeout_s)
    server.offer(factor * CAPACITY, 35)
    waits = server.offer(factor * CAPACITY, 5)
    assert len(waits) > 0.95 * 5 * CAPACITY
    assert max(waits) < 1
    # Otherwise a balancer that counts connections would prefer this node.
    assert min(server.waits_of_refused) >= max(waits)
    server.offer(CAPACITY / 2, 4)
    refused = server.queue.refused_count
    assert max(server.offer(CAPACITY / 2, 1)) < 0.1
    server.offer(5 * CAPACITY, 1)
    assert server.queue.refused_count == refused > 0


@pytest.mark.parametrize("client_timeout_s", [1, 5])
@pytest.mark.parametrize("factor", [1.05, 1.1, 1.2, 2, 4])
def test_goodput_stays_near_the_capacity_in_any_overload(factor, client_timeout_s):
    server = Server(client_timeout_s)
    server.offer(factor * CAPACITY, 120)
    waits = server.offer(factor * CAPACITY, 240)
    latency_s = 0.2
    assert sum(wait + latency_s < client_timeout_s for wait in waits) > 0.8 * 240 * CAPACITY


def test_clients_that_never_give_up_are_refused_quickly_after_a_minute():
    server = Server()
    server.offer(2 * CAPACITY, 125)
    assert max(server.offer(2 * CAPACITY, 5)) < 1


@pytest.mark.parametrize("is_killed", [False, True])
def test_another_application_with_the_same_key_causes_no_refusals(is_killed):
    server = Server()
    for number in range(20 * CAPACITY):
        request = server.send()
        if number % 2:
            server.clock.callLater(5 if is_killed else 0.3, request.leave)
    server.offer(0, 20)
    assert not server.queue.waiting
    assert server.queue.refused_count == 0


def test_the_retries_of_a_closed_loop_do_not_sustain_an_overload():
    server = Server(client_timeout_s=2)
    server.after_response = server.send
    server.offer(3 * CAPACITY, 5)
    server.client_timeout_s = inf
    server.offer(0, OVERLOAD_S)
    refused_count = server.queue.refused_count
    server.offer(0, 30)
    assert server.queue.refused_count == refused_count > 0
    assert len(server.queue.waiting) > CAPACITY


def test_only_the_excess_of_the_key_that_takes_the_connections_is_refused():
    server = Server(connections=1000)
    for _ in range(1000):
        server.send("busy")
    server.offer(0, 0.6)
    assert [server.send(key).is_shed for key in ("busy", "light")] == [True, False]
    server.offer(0, 30)
    assert (server.queue.refused_count, len(server.queue.waiting)) == (1, 0)


def test_a_long_queue_without_connections_is_shortened():
    server = Server(connections=1000)
    server.offer(2 * CAPACITY, 25)
    assert max(server.offer(2 * CAPACITY, 5)) < 1


def test_in_a_short_queue_the_mark_of_a_full_balancer_affects_only_its_own_request():
    server = Server()
    server.offer(500, 1)
    marked = [NginxWaiter(server), NginxWaiter(server)]
    for request, key in zip(marked, ("", "light"), strict=True):
        request.tier = "full"
        server.queue.add(request, key, server.serve)
    server.offer(0, 30)
    assert ([request.is_shed for request in marked], server.queue.refused_count) == (
        [True, False],
        1,
    )


@pytest.mark.parametrize(("wait_s", "age_s"), [(0.02, 0.02), (1, 3), (3, 1)])
def test_only_clients_that_leave_near_their_turn_have_given_up(wait_s, age_s):
    meter = AbandonmentMeter()
    assert not any(meter.count_abandonment(now, age_s, wait_s) for now in range(100))
    assert any(meter.count_abandonment(now, wait_s + 0.5, wait_s) for now in range(100))


@pytest.mark.parametrize("is_long_poll", [False, True])
def test_slow_requests_pause_the_queue_for_a_limited_time(is_long_poll):
    server = Server()
    for _ in range(LIMIT_MIN):
        request = Waiter(server)
        request.is_long_poll = is_long_poll
        server.queue.add(request, "", server.running.add)
    server.offer(0, 1)
    assert server.offer(0.25, 4) == [pytest.approx(0 if is_long_poll else 2, abs=0.1)]


@pytest.mark.parametrize(
    ("latency_s", "congestion_s", "is_limited"), [(0.2, 1, False), (1, 0, False), (1, 1, True)]
)
@pytest.mark.parametrize(
    ("since_pause_s", "limit"), [(STARVED_S, LIMIT_MIN), (1, STARVED_LIMIT_MIN)]
)
def test_concurrency_is_limited_only_while_congestion_slows_requests(
    latency_s, congestion_s, is_limited, since_pause_s, limit
):
    server = Server(congestion_s=congestion_s, since_pause_s=since_pause_s)
    server.running.clear()
    in_progress = []

    def serve(request):
        server.running.add(request)
        in_progress.append(len(server.running))
        server.clock.callLater(latency_s, server.running.remove, request)

    server.serve = serve
    server.offer(1000, 3)
    assert (max(in_progress) == limit) == (len(server.queue.waiting) > 1) == is_limited


@pytest.mark.parametrize("body", [BufferedBody(b""), SimpleNamespace(length=1_200_000)])
def test_requests_that_are_cheap_to_start_do_not_flood_the_reactor(body, monkeypatch):
    monkeypatch.setattr(Waiter, "body", body)
    server = Server(congestion_s=0)
    server.running.clear()
    in_progress = []

    def work(request, steps):
        server.clock.now += 0.01
        if steps:
            server.clock.callLater(0, work, request, steps - 1)
        else:
            server.running.remove(request)

    def serve(request):
        server.running.add(request)
        in_progress.append(len(server.running))
        server.clock.callLater(0, work, request, 15)

    for _ in range(200):
        server.queue.add(Waiter(server), "", serve)
    server.offer(0, 40)
    assert (len(in_progress), max(in_progress)) == (200, LIMIT_MIN)


@pytest.mark.parametrize(("since_pause_s", "is_needed"), [(1, True), (STARVED_S, False)])
def test_requests_queue_earlier_after_a_pause(since_pause_s, is_needed):
    server = Server(since_pause_s=since_pause_s)
    server.running.intersection_update(range(STARVED_LIMIT_MIN))
    assert server.queue.check_must_queue() == is_needed
    server.running.pop()
    assert not server.queue.check_must_queue()


class Routes:
    app = ApiRoutes()

    @app.route("/v1/cluster")
    @describe("Cluster", balancing="repeat", responses={200: ResponseSpec()})
    def cluster(self, request):
        return b"admin"

    @app.route("/<rest:path>")
    def file(self, request, path):
        return b"file"


@pytest.mark.parametrize(
    ("wait_s", "status", "retry_after"), [(0, 200, None), (61, 503, "1"), (61, 429, "1")]
)
def test_only_health_checks_and_admin_routes_bypass_the_queue(wait_s, status, retry_after):
    server = Server()
    clock = server.clock
    port = site(Routes().app, reactor=clock, queue=server.queue, wall_clock=float, body_limit=1)
    client = Client(port)
    assert client.ask("GET", "/readyz").status == client.ask("GET", "/v1/cluster").status == 200
    client = Client(port)
    client.send(request_bytes("GET", "/v1/file", None, {"X-Overload-Status": str(status)}))
    assert not client.wire.value()
    clock.now += wait_s
    clock.run_until(clock.now)
    (response,) = client.responses()
    assert (response.status, response.headers.get("retry-after")) == (status, retry_after)


def test_no_request_waits_without_a_bound():
    server = Server()
    server.offer(70 * CAPACITY, 1)
    assert max(server.offer(0, 100)) <= 60
    assert server.queue.refused_count
    assert not server.queue.waiting
