"""The bulk delete of the client, and its single deletes."""

import pytest

from dynamo.client.deletion import delete_files
from dynamo.client.node_client import NodeClient
from dynamo.client.node_list import NodeList
from tests.cli.conftest import _own_environment, store
from tests.support.scripted_node import FakeTime, Reply, problem

__all__ = ["_own_environment", "store"]

OBJECTS = "/v1/buckets/photos/objects"
KEYS = ["..", "a", "b/é"]
DENIED = problem(403, "access_denied", "No.")


@pytest.fixture
def client(store):
    store.fill(dict.fromkeys([*KEYS, "kept"], b"old"))
    client = NodeClient(NodeList(store.url, None), FakeTime().timing)
    yield client
    client.close()


def test_one_request_deletes_a_batch(store, client):
    assert delete_files(client, "photos", KEYS) == dict.fromkeys(KEYS)
    assert list(store.files()) == ["kept"]
    assert len(store.requests("DELETE")) == 1


@pytest.mark.parametrize(
    "refusal", [problem(405, "method_not_allowed", "No."), Reply(400), Reply(413), Reply(504)]
)
def test_files_are_deleted_singly_where_a_list_fails(store, client, refusal):
    store.prepare(f"DELETE {OBJECTS}", refusal)
    assert delete_files(client, "photos", KEYS) == dict.fromkeys(KEYS)
    assert list(store.files()) == ["kept"]
    assert len({seen.headers["idempotency-key"] for seen in store.requests("DELETE")}) == 1


def test_single_deletes_stop_at_the_first_failure(store, client):
    store.prepare(f"DELETE {OBJECTS}", problem(405, "method_not_allowed", "No."))
    store.prepare(f"DELETE {OBJECTS}/a", DENIED)
    outcomes = delete_files(client, "photos", KEYS)
    assert {key: failure and failure.code for key, failure in outcomes.items()} == {
        "..": None,
        "a": "access_denied",
    }


def test_a_file_that_is_refused_in_a_list_is_not_tried_again(store, client):
    failed = [{"key": "a", "error": DENIED.body}]
    store.prepare(f"DELETE {OBJECTS}", Reply(200, {"deleted": ["b"], "failed": failed}))
    outcomes = delete_files(client, "photos", ["a", "b"])
    assert (outcomes["a"].code, outcomes["b"]) == ("access_denied", None)
    assert len(store.requests("DELETE")) == 1


def test_a_file_that_fails_in_a_list_is_tried_again(store, client):
    busy = problem(503, "quorum_not_met", "No.").body
    failed = [{"key": key, "error": busy} for key in KEYS]
    store.prepare(f"DELETE {OBJECTS}", Reply(200, {"deleted": [], "failed": failed}))
    store.prepare(f"DELETE {OBJECTS}/a", DENIED)
    first, second, third = delete_files(client, "photos", KEYS).values()
    assert (first, second.code, third.code) == (None, "access_denied", "quorum_not_met")
    assert second.is_outcome_unknown
    assert third.is_temporary
