"""Which address gets a file, and what a faulty address costs, on a virtual clock."""

import json
from collections import Counter
from io import BytesIO
from itertools import permutations

import pytest
from urllib3 import HTTPResponse

from dynamo.client import Client, Failure
from dynamo.client.attempts import ROUNDS_MAX
from dynamo.client.balanced_nodes import AVOID_S, RECHECK_S
from dynamo.client.network_errors import NetworkError
from dynamo.client.transport import ConnectionPools, StreamedResponse
from tests.cli.conftest import _own_environment
from tests.support.scripted_node import FakeTime

__all__ = ["_own_environment"]

KEYS = {"a": "f9", "b": "f1", "c": "f10"}
"""A file of each address. Clients of different releases must agree on this."""


class Network:
    """Replaces the sockets. `faults` has a network fault or an error code for each faulty host."""

    def __init__(self):
        self.time = FakeTime()
        self.faults = {}
        self.is_readable = True
        self._hosts = ""

    def connect(self, hosts="abc", **options):
        return Client(list(hosts), timing=self.time.timing, **options)

    def send(self, url, method, target, headers, body, timeout_s, wait=None):
        host = url.partition("//")[2][0]
        fault = self.faults.get(host)
        if fault == "refused":
            raise NetworkError(ConnectionRefusedError(), is_sent=False)
        if fault == "silent":
            self.time.slept.append(timeout_s)
            raise NetworkError(TimeoutError(), is_sent=True)
        if fault == "closed once":
            del self.faults[host]
            raise NetworkError(ConnectionResetError(), is_sent=True)
        status = 503 if fault == "not_ready" else 200
        if method == "HEAD":
            status = 200 if self.is_readable else 403
        elif target.startswith("/v1/"):
            self._hosts += host
            status = 503 if fault else 200
        content = json.dumps({"code": fault, "id": "1", "etag": "e", "size": 0}).encode()
        raw = HTTPResponse(BytesIO(content), status=status, preload_content=False)
        return StreamedResponse(url, raw)

    def take_hosts(self):
        """Return the hosts that have received API requests since the last call."""
        hosts = self._hosts
        self._hosts = ""
        return hosts

    def write(self, client, keys=None):
        for key in keys or KEYS.values():
            client.put("box", key, b"")
        return self.take_hosts()


@pytest.fixture
def network(monkeypatch):
    network = Network()
    monkeypatch.setattr(ConnectionPools, "send", network.send)
    return network


@pytest.mark.parametrize("hosts", [*permutations("abc"), ("a.test", "b.test", "c.test"), "abca"])
def test_all_clients_choose_the_same_address_for_a_file(network, hosts):
    client = network.connect(hosts)
    assert network.write(client) + network.write(client) == "abcabc"


def test_all_requests_for_a_file_use_one_address_and_files_are_spread(network):
    client = network.connect()
    files = Counter()
    for key in (f"dir/{number}.txt" for number in range(150)):
        client.put("box", key, b"", w=1)
        client.get("box", key)
        client.request("GET", f"/v1/buckets/box/objects/{key}")
        client.request("PUT", f"/v1/buckets/box/tags/{key}")
        client.delete("box", key)
        [host] = set(network.take_hosts())
        files[host] += 1
    assert all(files[host] >= 35 for host in "abc")


def test_other_requests_go_to_the_first_healthy_address(network):
    client = network.connect("cab")
    for network.faults["c"] in (None, None, "refused", "refused"):
        client.request("GET", "/v1/cluster")
    assert network.take_hosts() == "ccaa"


@pytest.mark.parametrize("fault", ["refused", "not_ready"])
def test_only_the_files_of_a_restarting_node_move_and_they_return_soon(network, fault):
    client = network.connect()
    network.faults["b"] = fault
    for _ in range(3):
        assert network.write(client) == network.write(network.connect("cba")) == "aac"
        network.time.slept.append(RECHECK_S)
    network.faults.clear()
    assert network.write(client) == "abc"


def test_a_file_that_the_client_may_not_read_does_not_return(network):
    client = network.connect()
    network.is_readable = False
    network.faults["b"] = "refused"
    network.write(client)
    network.faults.clear()
    network.time.slept.append(AVOID_S)
    assert network.write(client) == "aac"


def test_a_silent_second_address_costs_under_a_second_and_is_rarely_checked(network):
    client = network.connect()
    network.faults["b"] = "silent"
    for pause_s, costs_s in ((0, [0.75]), (0, []), (RECHECK_S, [0.75]), (AVOID_S - 1, [])):
        network.time.slept.append(pause_s)
        count = len(network.time.slept)
        assert network.write(client) == "aac"
        assert network.time.slept[count:] == costs_s


@pytest.mark.parametrize("timeout", [None, 1])
@pytest.mark.parametrize("hosts", ["a", "abc"])
def test_a_new_client_fails_at_once_on_refused_addresses(network, hosts, timeout):
    network.faults = dict.fromkeys(hosts, "refused")
    with pytest.raises(Failure, match="No node responds"):
        network.write(network.connect(hosts, timeout=timeout))
    assert network.time.slept == []


def test_a_closed_idle_connection_moves_no_file(network):
    client = network.connect()
    network.write(client)
    network.faults = dict.fromkeys("abc", "closed once")
    assert (network.write(client), network.time.slept) == ("abc", [])


@pytest.mark.parametrize("code", ["quorum_not_met", "overloaded"])
def test_an_error_of_all_nodes_moves_no_file(network, code):
    client = network.connect()
    network.faults = dict.fromkeys("abc", code)
    with pytest.raises(Failure):
        network.write(client)
    network.take_hosts()
    network.faults.clear()
    assert network.write(client) == "abc"


@pytest.mark.parametrize(("code", "hosts"), [("quorum_not_met", "baa"), ("overloaded", "bbaa")])
def test_a_node_that_alone_refuses_requests_is_avoided(network, code, hosts):
    network.faults["b"] = code
    assert network.write(network.connect(), [KEYS["b"]] * 2) == hosts


def test_more_addresses_add_no_attempts_in_an_overload(network):
    network.faults = dict.fromkeys("abc", "overloaded")
    with pytest.raises(Failure):
        network.write(network.connect())
    assert (len(network.take_hosts()), network.time.slept) == (ROUNDS_MAX, [0.5, 1, 2, 4])


def test_an_address_that_may_not_get_the_key_is_only_a_fallback(network):
    assert network.write(network.connect(["https://a", "b", "c"], key="id.secret")) == "aaa"
