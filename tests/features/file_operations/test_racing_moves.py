"""Simultaneous moves to one name lose no file, and leave no duplicates."""

from random import Random

import pytest
from msgspec.structs import replace

from dynamo.kernel.coordinator.coordinator import Coordinator
from tests.features.file_operations.paused_moves import pause_once
from tests.features.file_operations.store import SLOPPY_KINDS, Store, decode, problem
from tests.support.cluster import API_PORT
from tests.support.keyed_store import request

KINDS = ("siblings", "latest", "versioned", *SLOPPY_KINDS)


def begin_move(bucket, source, node, *, overwrite=False, **headers):
    body = {"bucket": bucket.name, "key": source, "overwrite": overwrite}
    move = request(bucket.token, f"POST /v1/buckets/{bucket.name}/move/t", body, **headers)
    return bucket.store.begin_sending(move, at=node, port=API_PORT)


def race(bucket, monkeypatch, sources, nodes, **options):
    """Let each move pass its last check of the target, and then release all together."""
    cluster = bucket.store.cluster
    pauses, answers = [], []
    for source, node in zip(sources, nodes, strict=True):
        pauses.append(pause_once(monkeypatch, Coordinator, "_write"))
        answers.append(begin_move(bucket, source, node, **options))
        cluster.until(lambda: pauses[-1], "the move pauses")
    for (pause,) in pauses:
        pause.callback(None)
    cluster.until(lambda: all(answers), "the moves end")
    return sorted(problem(answer) for (answer,) in answers)


def assert_race_loses_nothing(bucket, monkeypatch, nodes, *, has_siblings=False):
    for key in "ab":
        bucket.put(key, key.encode())
    outcomes = race(bucket, monkeypatch, "ab", nodes)
    names = "abt"
    if has_siblings:
        assert outcomes == [(200, None)] * 2
        siblings = decode(bucket.get("t"), 409)["versions"]
        answers = [bucket.get("t", sibling["id"]) for sibling in siblings]
    else:
        assert outcomes == [(200, None), (409, "file_exists")]
        answers = list(map(bucket.get, names))
    assert sorted(answer.body for answer in answers if answer.status == 200) == [b"a", b"b"]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("nodes", [("n1", "n1"), ("n1", "n2")], ids=["one node", "two nodes"])
def test_two_moves_without_overwrite_keep_both_files(store, monkeypatch, kind, nodes):
    bucket = store.add_bucket(kind)
    assert_race_loses_nothing(bucket, monkeypatch, nodes, has_siblings=kind == "siblings")


@pytest.mark.parametrize("quorum", ["sloppy", "strict"])
def test_a_write_quorum_of_one_does_not_weaken_a_move(store, monkeypatch, quorum):
    bucket = store.add_bucket("sloppy")
    decode(store.call(f"PATCH /v1/buckets/{bucket.name}", {"w": 1, "quorum": quorum}))
    assert_race_loses_nothing(bucket, monkeypatch, ("n1", "n2"))


@pytest.mark.parametrize("is_known", [False, True])
def test_moves_race_safely_while_a_node_is_down(monkeypatch, is_known):
    store = Store()
    buckets = {kind: store.add_bucket(kind) for kind in ("siblings", "sloppy", "sloppy versioned")}
    store.cluster.cut("n3", known=is_known)
    store.size = 2
    for kind, bucket in buckets.items():
        nodes = "n1", "n2"
        assert_race_loses_nothing(bucket, monkeypatch, nodes, has_siblings=kind == "siblings")


@pytest.mark.parametrize("kind", ["siblings", "latest", "sloppy"])
@pytest.mark.parametrize(
    ("nodes", "size", "options"),
    [
        (("n1", "n1"), 10, {}),
        (("n1", "n2"), 70_000, {"overwrite": True}),
        (("n1", "n2"), 10, {"idempotency_key": "k"}),
        (("n1", "n2", "n3", "n1"), 70_000, {}),
    ],
)
def test_simultaneous_repeats_of_a_move_leave_one_file(
    store, monkeypatch, kind, nodes, size, options
):
    bucket = store.add_bucket(kind)
    content = Random(bucket.name).randbytes(size)
    bucket.put("a", content)
    bucket.set_tag("a", "kept")
    assert race(bucket, monkeypatch, "a" * len(nodes), nodes, **options)[0] == (200, None)
    assert (bucket.get("a").status, bucket.get("t").body, bucket.tag("t")) == (404, content, "kept")


def test_repeats_agree_although_their_nodes_order_a_context_differently(store, monkeypatch):
    get = Coordinator.get

    async def get_in_own_order(coordinator, *args, **options):
        result = await get(coordinator, *args, **options)
        entries = sorted(result.record.context.items(), reverse=coordinator.view.name == "n2")
        return replace(result, record=replace(result.record, context=dict(entries)))

    monkeypatch.setattr(Coordinator, "get", get_in_own_order)
    bucket = store.add_bucket("siblings")
    bucket.put("a", b"content")
    assert race(bucket, monkeypatch, "aa", ("n1", "n2")) == [(200, None)] * 2
    assert bucket.get("t").body == b"content"


def test_a_move_takes_a_name_that_was_deleted_while_its_bucket_kept_siblings(store):
    bucket = store.add_bucket("siblings")
    for key in "at":
        bucket.put(key, key.encode())
    bucket.delete("t")
    decode(store.call(f"PATCH /v1/buckets/{bucket.name}", {"conflicts": "latest"}))
    decode(bucket.call("POST move/t", {"bucket": bucket.name, "key": "a", "overwrite": False}))
    assert bucket.get("t").body == b"a"
