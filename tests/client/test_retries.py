"""Which address the client uses, what it repeats, and which error it reports."""

from concurrent.futures import ThreadPoolExecutor
from itertools import permutations

import pytest

from dynamo.client import Client, Failure, upload
from tests.cli.conftest import _own_environment, store
from tests.cli.test_failover import introduce, other
from tests.client.test_library import FILE, client
from tests.support.processes import free_ports
from tests.support.scripted_node import FakeTime, Reply, member, problem, run_command, scripted_node

__all__ = ["_own_environment", "client", "other", "store"]

BROKEN = Reply(200, b"....", breaks_after=1)
NO_QUORUM = problem(503, "quorum_not_met", "Too few answered.")
REJECTED = problem(503, "not_ready", "No.", **{"X-Dynamo-Outcome": "rejected"})


@pytest.fixture
def dead() -> str:
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.mark.parametrize(
    "fault",
    [
        *map(Reply, (502, 503, 504)),
        BROKEN,
        problem(503, "not_ready", "Starting."),
        problem(503, "quorum_not_met", "No.", **{"X-Dynamo-Outcome": "unknown"}),
    ],
)
def test_a_post_with_an_unknown_outcome_is_not_resent(client, store, fault) -> None:
    store.prepare("POST /v1/keys", fault, Reply(200))
    with pytest.raises(Failure, match="may have been carried out") as raised:
        client.request("POST", "/v1/keys")
    assert (len(store.requests("POST")), raised.value.is_outcome_unknown) == (1, True)


def test_a_post_is_resent_if_it_was_rejected_or_never_sent(store, dead) -> None:
    store.prepare("GET /", BROKEN, Reply(200))
    store.prepare("POST /v1/keys", REJECTED, Reply(201))
    with Client([dead, store.url], timing=FakeTime().timing) as client:
        assert client.request("POST", "/v1/keys").status == 201


def test_a_key_is_not_rotated_twice(store) -> None:
    store.prepare("GET /v1/keys", Reply(200, {"keys": [{"id": "k", "name": "app"}]}))
    store.prepare("POST /v1/keys/k/rotate", NO_QUORUM)
    result = run_command("key", "rotate", "app", "--overlap", "1h", url=store.url)
    assert (result.exit_code, len(store.requests("POST"))) == (75, 1)
    assert "immediately at the next rotation" in result.stderr


@pytest.mark.parametrize(("first", "is_unknown"), [(BROKEN, True), (REJECTED, False)])
@pytest.mark.parametrize("last", [REJECTED, problem(403, "expired", "No.")])
def test_a_write_is_rejected_only_if_all_attempts_were(
    client, store, first, last, is_unknown
) -> None:
    store.prepare(f"PUT {FILE}", first, last)
    with pytest.raises(Failure) as raised:
        client.put("photos", "f", b"")
    assert raised.value.is_outcome_unknown is is_unknown


def test_the_error_of_a_node_is_reported_in_any_order(store, other, dead) -> None:
    store.prepare("GET /v1/buckets", NO_QUORUM)
    other.prepare("GET /v1/buckets", Reply(502))
    for urls in permutations([store.url, other.url, dead]):
        with pytest.raises(Failure) as raised, Client(urls, timing=FakeTime().timing) as client:
            client.buckets()
        assert raised.value.code == "quorum_not_met"


def test_a_command_reports_the_error_of_the_last_live_member(store, dead) -> None:
    introduce(store)
    store.members.append(member("n2", api=dead))
    store.prepare("GET /v1/buckets", problem(503, "not_ready", "A majority is down."))
    result = run_command("ls", url=store.url)
    assert (result.exit_code, result.stderr.splitlines()[-1]) == (75, "A majority is down.")


def test_a_stream_that_cannot_be_resent_reports_the_error(client, store, monkeypatch) -> None:
    monkeypatch.setattr(upload, "BUFFER_BYTES", 2)
    monkeypatch.setattr("dynamo.client.pipe_body.REPEATABLE_BYTES", 2)
    store.prepare("PUT /v1/buckets/photos/objects/f", NO_QUORUM)
    with pytest.raises(Failure, match="Too few"):
        client.put("photos", "f", iter([b"abc"]))
    assert len(store.requests("PUT")) == 1


def test_every_thread_waits_for_the_only_address_once_it_has_responded() -> None:
    time = FakeTime()
    with scripted_node() as node, Client(node.url, timing=time.timing) as client:
        client.request("GET", "/readyz")
    with ThreadPoolExecutor(4) as threads:
        calls = [threads.submit(client.buckets) for _ in range(4)]
    assert {call.exception().code for call in calls} == {"unreachable"}
    assert sorted(time.slept) == sorted([0.5, 1, 2, 4] * 4)
