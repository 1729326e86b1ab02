"""Where the partition-aware client sends its requests, with real nodes on a simulated network."""

import json
from io import BytesIO

import pytest
from urllib3 import HTTPResponse

from dynamo.client import Client, Failure, NotFound
from dynamo.client.balanced_nodes import AVOID_S, RECHECK_S
from dynamo.client.calls import quote_segment
from dynamo.client.network_errors import NetworkError
from dynamo.client.partition_aware import REFRESH_S, VERIFY_PAUSE_FACTOR, VERIFY_TIMEOUT_S
from dynamo.client.transport import ConnectionPools, StreamedResponse
from tests.cli.conftest import _own_environment
from tests.features.access.policies import allow
from tests.support.cluster import API_PORT
from tests.support.keyed_store import APP, NOBODY, ROOT, Store
from tests.support.s3 import Answer
from tests.support.scripted_node import FakeTime

__all__ = ["_own_environment"]

BALANCER = "https://store.example"
KEYS = ["..", "a//b/", "a b+%2F?#", "é☃", "a\nb", "ring"]
RING = "/v1/buckets/box/ring"


class Network:
    """Replaces the client's sockets. The load balancer always chooses n1."""

    def __init__(self, monkeypatch, size):
        self.store = Store(size)
        self.time = FakeTime()
        nodes = self.store.cluster.nodes
        self.names = {f"https://{nodes[name].machine.ip}:{API_PORT}": name for name in nodes}
        self.sent = []
        self.first_attempts = []
        self.intercept = lambda name, target: None
        monkeypatch.setattr(ConnectionPools, "send", self.send)

    def connect(self, key=ROOT):
        return Client(BALANCER, key=key, partition_aware=True, timing=self.time.timing)

    def send(self, url, method, target, headers, body, timeout_s, wait=None):
        name = "balancer" if url == BALANCER else self.names.get(url, url)
        self.sent.append((name, target))
        if "amz-sdk-request" in headers:
            self.first_attempts.append(name)
        fields = {field: headers[field] for field in headers if field != "Content-Length"}
        answer = self.intercept(name, target) or self.store.ask(
            method,
            target,
            b"".join(body or ()),
            fields,
            at=self.names.get(url, "n1"),
            port=API_PORT,
        )
        raw = HTTPResponse(
            BytesIO(answer.body),
            answer.headers,
            answer.status,
            preload_content=False,
            request_method=method,
        )
        return StreamedResponse(url, raw)

    def disconnect(self, *names, after_s=0.0):
        def fail(name, target):
            if name in names:
                self.time.slept.append(after_s)
                raise NetworkError(TimeoutError(), is_sent=False)

        self.intercept = fail

    def owners(self, key):
        return json.loads(self.store.call(ROOT, f"GET /v1/ring/box/{quote_segment(key)}").body)[
            "preference"
        ]

    def take_targets(self):
        """Return who has received requests for files since the last call."""
        names = [name for name, target in self.sent if "/objects/" in target]
        self.sent.clear()
        return names


@pytest.fixture
def four(monkeypatch):
    return Network(monkeypatch, 4)


@pytest.fixture
def one(monkeypatch):
    return Network(monkeypatch, 1)


@pytest.mark.long
def test_each_request_for_a_file_goes_to_an_owner(four):
    client = four.connect()
    for key in KEYS:
        client.put("box", key, b"x")
        assert client.get("box", key).data == b"".join(client.stream("box", key)) == b"x"
        assert client.stat("box", key).size == 1
        client.delete("box", key)
        assert four.take_targets() == [four.owners(key)[0]] * 5
    client.presign("box", "open")
    assert {name for name, _ in four.sent} == {"balancer"}


def test_by_default_only_the_given_address_is_used(one):
    Client(BALANCER, key=ROOT).get("box", "open")
    assert one.sent == [("balancer", "/"), ("balancer", "/v1/buckets/box/objects/open")]


@pytest.mark.long
def test_writes_move_to_the_next_owner_and_back(four):
    client = four.connect()
    first, second, _ = four.owners("k")
    client.put("box", "k", b"1")
    four.disconnect(first, "balancer")
    client.put("box", "k", b"2")
    four.disconnect("balancer")
    four.time.slept.append(AVOID_S)
    client.put("box", "k", b"3")
    assert client.get("box", "k").data == b"3"
    assert four.take_targets() == [first, first, second, first, first, first]
    assert sum(four.time.slept) == AVOID_S
    assert four.first_attempts == [first, first, first]


@pytest.mark.long
@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
def test_a_write_through_a_recovered_node_replaces_what_it_missed(four, conflicts):
    client = four.connect()
    four.store.call(ROOT, "PATCH /v1/buckets/box", {"conflicts": conflicts})
    first = four.owners("k")[0]
    client.put("box", "k", b"1")
    four.disconnect(first)
    four.store.cluster.cut(first)
    client.put("box", "k", b"2")
    four.disconnect()
    four.store.cluster.heal()
    four.time.slept.append(RECHECK_S)
    client.put("box", "k", b"3")
    assert four.take_targets()[-1] == first
    assert client.get("box", "k").data == b"3"


def test_a_retry_of_a_marked_attempt_does_not_undo_a_later_write(one, monkeypatch):
    def lose_response(pools, url, method, *more):
        response = one.send(url, method, *more)
        if method == "PUT" and url != BALANCER:
            one.store.call(ROOT, "PUT /box/k", b"later")
            raise NetworkError(TimeoutError(), is_sent=True)
        return response

    monkeypatch.setattr(ConnectionPools, "send", lose_response)
    assert one.connect().put("box", "k", b"first").is_replaced
    assert one.connect().get("box", "k").data == b"later"


def test_a_write_that_may_have_been_sent_before_is_not_marked_as_the_first_attempt(one):
    one.connect().request("PUT", "/v1/buckets/box/objects/k", b"", {"Idempotency-Key": "mine"})
    one.disconnect("n1")
    one.connect().put("box", "k", b"")
    assert (one.take_targets(), one.first_attempts) == (["n1", "balancer"], [])


@pytest.mark.long
def test_an_owner_that_the_cluster_reports_as_down_is_not_contacted(four):
    key = next(key for key in KEYS if four.owners(key)[0] != "n1")
    first, second, _ = four.owners(key)
    four.store.cluster.nodes[first].kill()
    four.store.cluster.pass_time(10)
    four.connect().put("box", key, b"")
    assert first not in dict(four.sent)
    assert four.take_targets() == [second]


@pytest.mark.long
def test_an_outdated_ring_works_until_it_is_refreshed(four):
    client = four.connect()
    client.get("box", "open")
    client.delete_bucket("box")
    client.create_bucket("box")
    four.sent.clear()
    for key in KEYS:
        client.put("box", key, b"x")
    owners = [four.owners(key)[0] for key in KEYS]
    assert four.take_targets() != owners
    four.time.slept.append(REFRESH_S)
    assert {client.get("box", key).data for key in KEYS} == {b"x"}
    assert four.take_targets() == owners


@pytest.mark.long
def test_nodes_behind_a_firewall_cost_one_timeout_together(four):
    four.disconnect(*four.names.values(), after_s=VERIFY_TIMEOUT_S)
    client = four.connect()
    for key in KEYS:
        client.put("box", key, b"x")
    assert set(four.take_targets()) == {"balancer"}
    assert four.time.slept == [VERIFY_TIMEOUT_S]
    four.disconnect()
    four.time.slept.append(VERIFY_TIMEOUT_S * VERIFY_PAUSE_FACTOR)
    client.get("box", "open")
    assert four.take_targets() == [four.owners("open")[0]]


def test_another_cluster_at_an_advertised_address_gets_no_file(one):
    body = one.store.call(ROOT, f"GET {RING}").body.replace(b'"cluster_id":"', b'"cluster_id":"0')
    one.intercept = lambda name, target: name == "n1" and Answer(200, {}, body)
    one.connect().put("box", "k", b"")
    assert one.take_targets() == ["balancer"]


def test_a_useless_ring_is_not_requested_again_at_once(one):
    ring = one.store.call(ROOT, f"GET {RING}").body
    ip = one.store.cluster.nodes["n1"].machine.ip.encode()
    for answer in (
        Answer(404, {}, b'{"code": "no_such_route"}'),
        Answer(200, {}, b"<html>\xff"),
        Answer(200, {}, ring.replace(ip, b"127.0.0.1")),
        Answer(200, {}, ring.replace(ip, b"a b")),
    ):
        one.intercept = lambda name, target, answer=answer: target == RING and answer
        client = one.connect()
        client.put("box", "k", b"")
        client.get("box", "k")
        assert [name for name, target in one.sent if RING in target] == ["balancer"]
        assert one.take_targets() == ["balancer"] * 2


def test_a_key_for_one_prefix_is_routed_and_stays_limited(one):
    one.store.set_policy(allow("PutObject", "box/own/*"))
    client = one.connect(APP)
    client.put("box", "own/k", b"")
    assert one.take_targets() == ["n1"]
    with pytest.raises(Failure, match="may not change") as raised:
        client.put("box", "k", b"")
    assert not raised.value.is_outcome_unknown
    with pytest.raises(NotFound):
        one.connect().get("absent", "k")


def test_a_request_that_an_owner_denies_goes_through_the_balancer(one):
    denial = one.store.call(APP, "GET /v1/buckets/box/objects/open")
    one.intercept = lambda name, target: name == "n1" and "/objects/" in target and denial
    one.connect().put("box", "k", b"")
    assert one.take_targets() == ["n1", "balancer"]


def test_a_public_bucket_reveals_no_addresses(one):
    one.store.call(ROOT, "PATCH /v1/buckets/box", {"public": "list"})
    assert one.store.call(NOBODY, f"GET {RING}").status == 403
    one.connect(NOBODY).get("box", "open")
    assert one.take_targets() == ["balancer"]
