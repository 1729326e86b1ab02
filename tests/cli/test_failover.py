"""Tests of which node the command asks, how often, and what it remembers."""

import json
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynamo.client.attempts import ROUNDS_MAX, TOTAL_BACKOFF_MAX_S
from dynamo.client.failure import Failure
from dynamo.client.known_members import (
    CLUSTERS_MAX,
    MEMBERS_MAX,
    CachedCluster,
    MemberCache,
    member_cache_file,
)
from dynamo.client.node_list import NodeList, node_url
from tests.support.scripted_node import (
    FakeTime,
    Reply,
    ScriptedNode,
    member,
    problem,
    run_command,
    scripted_node,
)

PLAN = "GET /v1/ring/plan"


@pytest.fixture
def other() -> Iterator[ScriptedNode]:
    """Return a second node of the cluster."""
    with scripted_node() as running:
        running.cluster["node"] = "n2"
        yield running


def introduce(*stores: ScriptedNode) -> None:
    """Make all stores members of one cluster."""
    members = [
        member(f"n{number}", api=store.url.removeprefix("http://"))
        for number, store in enumerate(stores, 1)
    ]
    for store in stores:
        store.members = members


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("n1", "http://n1:8001"),
        ("n1:9000", "http://n1:9000"),
        ("http://store.example.com", "http://store.example.com"),
        ("https://store.example.com/", "https://store.example.com"),
        ("[::1]:8001", "http://[::1]:8001"),
    ],
)
def test_a_node_is_named_by_host_address_or_url(text: str, url: str) -> None:
    assert node_url(text) == url


@pytest.mark.parametrize("text", ["", "ftp://n1", "http://n1/path", "n1:port", "http://", "n1 n2"])
def test_invalid_node_address_is_a_usage_error(text: str) -> None:
    with pytest.raises(Failure) as refused:
        node_url(text)
    assert refused.value.exit_code == 2


def test_option_overrides_the_environment(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_NODE", "127.0.0.1:1")
    assert run_command("ls").exit_code == 1
    assert run_command("ls", "--node", store.url).exit_code == 0
    assert run_command("--node", store.url, "ls").exit_code == 0
    monkeypatch.setenv("DYNAMO_NODE", store.url)
    assert run_command("ls").exit_code == 0


@pytest.mark.long
def test_a_remembered_member_is_asked_when_the_node_is_down(other: ScriptedNode) -> None:
    with scripted_node() as first:
        introduce(first, other)
        assert run_command("status", url=first.url).exit_code == 0
    result = run_command("ls", "photos/", url=first.url)
    assert result.exit_code == 0, result.output
    assert "is not responding. Using" in result.stderr
    assert other.requests("GET", "/v1/buckets/photos/objects")
    # It also knows the cluster under the names of the other members.
    with scripted_node() as third:
        introduce(other, third)
        run_command("status", url=other.url)
    assert run_command("ls", url=third.url).exit_code == 0


def test_a_key_is_enough_to_find_another_node(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both nodes ask for keys, so they tell strangers no names."""
    monkeypatch.setenv("DYNAMO_KEY", "DKA.secret")
    closed = Reply(200, {"service": "dynamo"})
    store.prepare("GET /", closed)
    with scripted_node() as first:
        addresses = [each.url.removeprefix("http://") for each in (first, store)]
        first.prepare("GET /", closed)
        first.prepare("GET /v1/access", Reply(200, {"cluster": "demo", "nodes": addresses}))
        assert run_command("ls", url=first.url).exit_code == 0
        assert not first.requests("GET", "/v1/cluster")
    result = run_command("ls", url=first.url)
    assert (result.exit_code, "Using" in result.stderr) == (0, True)


def test_a_remembered_address_of_another_cluster_is_not_used(other: ScriptedNode) -> None:
    with scripted_node() as first:
        introduce(first, other)
        run_command("status", url=first.url)
    other.cluster["cluster"] = "production"
    result = run_command("rm", "photos/cat.jpg", url=first.url)
    assert result.exit_code == 1
    assert not other.requests("DELETE")


def test_the_members_behind_a_tunnel_are_not_remembered(
    store: ScriptedNode, tmp_path: Path
) -> None:
    """Otherwise a command for this machine would reach them when the tunnel is closed."""
    store.members = [member("n1", api="192.0.2.1:8001"), member("n2", api="192.0.2.2:8001")]
    nodes = NodeList(store.url, MemberCache(str(tmp_path / "file")))
    nodes.learn_members({**store.cluster, "members": store.members})
    assert len(nodes.failover_urls(set())) == 3
    assert not (tmp_path / "file").exists()


def test_member_cache_is_private_and_bounded(tmp_path: Path) -> None:
    path = tmp_path / "state" / "dynamo" / "members.json"
    known = MemberCache(str(path))
    for number in range(CLUSTERS_MAX + 3):
        known.remember(
            f"http://n{number}", CachedCluster("demo", ["http://a"] * (MEMBERS_MAX + 5), 1)
        )
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    stored = json.loads(path.read_text())
    assert list(stored) == [f"http://n{number}" for number in range(3, CLUSTERS_MAX + 3)]
    assert all(len(seen["members"]) == MEMBERS_MAX for seen in stored.values())


@pytest.mark.parametrize("text", ["", "[]", "{", '{"http://a": 3}', '{"http://a": {"name": "x"}}'])
def test_corrupt_member_cache_is_ignored(tmp_path: Path, text: str) -> None:
    path = tmp_path / "members.json"
    path.write_text(text)
    assert MemberCache(str(path)).find("http://a") is None


def test_no_response_prints_one_sentence_and_exits_with_1() -> None:
    result = run_command("ls", url="127.0.0.1:1")
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.startswith("No node responds at 127.0.0.1:1 (connection refused).")
    assert "`dynamo init` creates one" in result.stderr


def test_the_command_proposes_no_new_node_if_one_was_used_here() -> None:
    """It is only down. A new node would take its place."""
    url = "http://127.0.0.1:1"
    MemberCache(member_cache_file()).remember(url, CachedCluster("c", [url], 0))
    result = run_command("ls", url="127.0.0.1:1")
    assert "No node responds" in result.stderr
    assert "dynamo init" not in result.stderr


def test_busy_node_is_retried_after_the_requested_delay(store: ScriptedNode) -> None:
    busy = problem(503, "overloaded", "This node is overloaded.", **{"Retry-After": "7"})
    store.prepare("GET /v1/buckets", busy, busy, Reply(200, {"buckets": []}))
    time = FakeTime()
    assert run_command("ls", url=store.url, time=time).exit_code == 0
    assert time.slept == [7, 7]


def test_the_command_gives_up_with_status_75(store: ScriptedNode) -> None:
    store.prepare("GET /v1/buckets", problem(503, "quorum_not_met", "Too few answered."))
    time = FakeTime()
    result = run_command("ls", url=store.url, time=time)
    assert (result.exit_code, result.stderr) == (75, "Too few answered.\n")
    assert len(store.requests("GET", "/v1/buckets")) == ROUNDS_MAX


def test_a_command_fails_immediately_if_retry_after_is_too_long(store: ScriptedNode) -> None:
    wait = {"Retry-After": str(int(TOTAL_BACKOFF_MAX_S) + 1)}
    store.prepare("GET /v1/buckets", problem(503, "overloaded", "Later.", **wait))
    time = FakeTime()
    assert run_command("ls", url=store.url, time=time).exit_code == 75
    assert time.slept == []


def test_a_node_that_is_not_ready_is_skipped(store: ScriptedNode, other: ScriptedNode) -> None:
    introduce(store, other)
    run_command("status", url=store.url)
    store.prepare("GET /v1/buckets", problem(503, "not_ready", "It has not joined."))
    time = FakeTime()
    result = run_command("ls", url=store.url, time=time)
    assert (result.exit_code, time.slept) == (0, [])
    assert "is not ready. Using" in result.stderr


def test_the_status_notes_no_failover_for_its_tables(
    store: ScriptedNode, other: ScriptedNode
) -> None:
    introduce(store, other)
    store.prepare("GET /v1/deliveries", problem(503, "not_ready", "It has not joined."))
    result = run_command("status", url=store.url, time=FakeTime())
    assert (result.exit_code, result.stderr) == (0, "")


@pytest.mark.parametrize(
    ("status", "code", "exit_code"),
    [
        (400, "bad_parameter", 2),
        (401, "no_key", 4),
        (403, "no_right", 4),
        (404, "no_such_member", 3),
        (409, "change_under_way", 1),
        (500, "internal", 1),
        (507, "storage_full", 1),
    ],
)
def test_exit_statuses(store: ScriptedNode, status: int, code: str, exit_code: int) -> None:
    store.prepare(PLAN, problem(status, code, "This is why."))
    result = run_command("ring", "plan", "--join", "n4", url=store.url)
    assert (result.exit_code, result.stdout, result.stderr) == (exit_code, "", "This is why.\n")


def test_with_json_an_error_is_printed_unchanged(store: ScriptedNode) -> None:
    """A script needs its `code`."""
    refused = problem(404, "no_such_member", "This is why.")
    store.prepare(PLAN, refused)
    result = run_command("ring", "plan", "--join", "n4", "--json", url=store.url)
    assert (result.exit_code, result.stdout_bytes) == (3, refused.data() + b"\n")


def test_a_change_that_may_have_begun_is_not_sent_twice(store: ScriptedNode) -> None:
    store.members.append(member("n3", liveness="dead"))
    made = {"moves": [], "bytes": 0, "seconds": 0, "lowest_copies": 2, "why_not": None}
    store.prepare(PLAN, Reply(200, made))
    store.prepare("POST /v1/cluster/remove", Reply(202, b"..........", breaks_after=3))
    result = run_command("ring", "remove", "n3", "--yes", url=store.url)
    assert result.exit_code == 1
    assert "may have been carried out" in result.stderr
    assert len(store.requests("POST")) == 1


def test_a_proxy_may_close_the_connection_after_each_answer(store: ScriptedNode) -> None:
    store.prepare("GET /", Reply(200, {"cluster": "demo"}, {"Connection": "close"}))
    assert run_command("status", url=store.url).exit_code == 0


def test_cluster_port_address_is_recognized(store: ScriptedNode) -> None:
    store.prepare("GET /v1/cluster", problem(404, "no_such_route", "Nothing is served here."))
    for verb in ("status", "ls"):
        result = run_command(verb, url=store.url)
        assert result.exit_code == 1
        assert "is not the API port of a node" in result.stderr


def give_id(node: ScriptedNode, cluster_id: str, *, hides_it: bool = False) -> None:
    node.cluster["cluster_id"] = cluster_id
    greeting = Reply(200, {"service": "dynamo", "cluster": "demo", "cluster_id": cluster_id})
    node.prepared["GET /"] = [Reply(200, {"service": "dynamo"})] * hides_it + [greeting]


@pytest.mark.long
@pytest.mark.parametrize("hides_id", [False, True])
@pytest.mark.parametrize(("other_id", "status"), [("first", 0), ("second", 1), ("", 1)])
def test_failover_stays_in_the_cluster_with_the_same_id(other, other_id, status, hides_id) -> None:
    with scripted_node() as first:
        introduce(first, other)
        give_id(first, "first")
        run_command("ls", url=first.url)
    give_id(other, other_id, hides_it=hides_id)
    assert run_command("ls", url=first.url).exit_code == status
    assert bool(other.requests()) == (status == 0)


@pytest.mark.long
def test_any_command_notices_that_its_node_is_in_a_new_cluster(other: ScriptedNode) -> None:
    with scripted_node() as first:
        introduce(first, other)
        for cluster_id in ("first", "second"):
            give_id(first, cluster_id)
            run_command("ls", url=first.url)
    give_id(other, "second")
    assert run_command("ls", url=first.url).exit_code == 0


@pytest.mark.long
def test_wait_ends_through_a_node_that_has_left_but_not_in_another_cluster(other) -> None:
    with scripted_node() as first:
        introduce(first, other)
        give_id(first, "first")
        run_command("ls", url=first.url)
    del other.members[0]
    give_id(other, "second")
    assert run_command("wait", "--node", first.url, "--timeout", "1").exit_code == 1
    give_id(other, "first")
    result = run_command("wait", "--node", first.url)
    assert result.exit_code == 0
    assert result.stderr.endswith("Asked n2 instead.\nThe other nodes are healthy.\n")
