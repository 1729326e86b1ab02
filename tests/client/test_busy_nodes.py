"""The client and the commands wait for a busy node, but not for a frozen one."""

import socket
from math import inf

import pytest

from dynamo.client import Client, Failure
from dynamo.client.node_client import READ_TIMEOUT_S
from dynamo.client.queue_wait import QUEUE_S
from dynamo.client.transport import SEND_BYTES
from tests.cli.conftest import TIMEOUT_FACTOR, _own_environment, store
from tests.cli.test_failover import other
from tests.support.scripted_node import FakeTime, Reply, run_command

__all__ = ["_own_environment", "other", "store"]

SLOWEST_RESPONSE_S = 70
"""The longest wait in a node's queue, and then the request timeout."""


@pytest.fixture
def time():
    return FakeTime()


@pytest.fixture
def stall(store, time, monkeypatch):
    """Make the client's socket timeouts expire on the virtual clock, at their real length."""

    def install(operation, until_s):
        original = getattr(socket.socket, operation)

        def call(sock, argument):
            is_held = operation == "recv" or len(argument) == SEND_BYTES
            is_store = store.url.endswith(f":{sock.getpeername()[1]}")
            if is_held and is_store and time.timing.now() < until_s:
                time.slept.append(sock.gettimeout() / TIMEOUT_FACTOR)
                raise TimeoutError
            return original(sock, argument)

        monkeypatch.setattr(socket.socket, operation, call)

    return install


@pytest.mark.parametrize("operation", ["send", "recv"])
def test_a_queued_request_is_sent_once(store, other, time, stall, operation):
    store.prepare("POST /v1/job", Reply(200, b"done"))
    stall(operation, SLOWEST_RESPONSE_S)
    client = Client([store.url, other.url], timing=time.timing)
    assert client.request("POST", "/v1/job", bytes(SEND_BYTES)).body == b"done"
    assert (time.timing.now(), other.seen) == (SLOWEST_RESPONSE_S, [])


def test_a_command_waits_for_the_queue(store, time, stall):
    store.prepare("GET /v1/buckets", Reply(200, {"buckets": []}))
    run_command("status", url=store.url)
    stall("recv", SLOWEST_RESPONSE_S)
    assert run_command("ls", url=store.url, time=time).exit_code == 0
    assert time.timing.now() == SLOWEST_RESPONSE_S
    assert len(store.requests("GET", "/v1/buckets")) == 1


@pytest.mark.parametrize("health", [Reply(200, b"..", breaks_after=1), Reply(504)])
def test_a_node_that_fails_health_checks_is_left_after_the_read_timeout(
    store, other, time, stall, health
):
    store.prepare("GET /healthz", health)
    stall("recv", inf)
    Client([store.url, other.url], timing=time.timing).request("GET", "/v1/cluster")
    assert time.timing.now() == READ_TIMEOUT_S


@pytest.mark.parametrize(
    ("timeout", "waited_s"),
    [(None, READ_TIMEOUT_S + QUEUE_S + 0.5 + READ_TIMEOUT_S), (20, 5 * 20 + 7.5)],
)
def test_the_wait_for_a_responsive_node_is_bounded(store, time, stall, timeout, waited_s):
    stall("send", inf)
    with pytest.raises(Failure) as raised:
        Client(store.url, timeout=timeout, timing=time.timing).put("b", "f", bytes(SEND_BYTES))
    assert (time.timing.now(), raised.value.is_temporary) == (waited_s, True)
    assert ("passes health checks" in raised.value.message) == (timeout is None)
