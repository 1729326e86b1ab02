"""Copies for which a proxy brings no response."""

import pytest

from dynamo.client import Client, Failure
from dynamo.client.attempts import RetryState
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_list import NodeList
from tests.cli.conftest import _own_environment, store
from tests.support.scripted_node import FakeTime, Reply

__all__ = ["_own_environment", "store"]


@pytest.fixture
def client(store):
    store.fill({"a": b"x"})
    store.prepare("POST /v1/buckets/photos/copy/b", Reply(504))
    with Client(store.url, timing=FakeTime().timing) as client:
        yield client


def test_the_content_passes_through_the_client(store, client):
    client.copy("photos", "a", "photos", "b")
    assert store.files() == {"a": b"x", "b": b"x"}


@pytest.mark.parametrize("obstacle", ["condition", "tags", "no source"])
def test_otherwise_the_outcome_stays_unknown(store, client, obstacle):
    if obstacle == "tags":
        client.set_tags("photos", "a", {"t": "1"})
    source = "gone" if obstacle == "no source" else "a"
    with pytest.raises(Failure, match="504") as raised:
        client.copy("photos", source, "photos", "b", if_absent=obstacle == "condition")
    assert raised.value.is_outcome_unknown
    assert store.requests("PUT", "/v1/buckets/photos/objects") == []


def test_a_silent_copy_is_sent_again_twice_before_it_waits_for_a_queue():
    nodes = NodeList("127.0.0.1:1", None)
    attempts = RetryState("POST", "/", {}, nodes, [], has_keepalive=True)
    for _ in range(2):
        assert not attempts.may_wait_for_queue
        attempts.add_error(nodes.current_url, NetworkError(TimeoutError(), is_sent=True), True)
    assert attempts.may_wait_for_queue
