"""A copy does not depend on an existing chunk that is corrupt, because its source may go next."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from random import Random
from unittest.mock import patch

import pytest
from blake3 import blake3

from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.wire.peer_messages import ChunksVerify
from tests.features.file_operations.paused_moves import begin_move, pause_once
from tests.features.file_operations.store import Rest, Store, decode, problem


@pytest.fixture(scope="module")
def single_node():
    return Store(1)


@contextmanager
def watch_verifications(store: Store) -> Iterator[list[ChunksVerify]]:
    """Collect the requests to verify chunks that any node handles."""
    requests: list[ChunksVerify] = []

    def note(handle: Handler, request: ChunksVerify) -> object:
        requests.append(request)
        return handle(request)

    with ExitStack() as stack:
        for node in store.cluster.nodes.values():
            handlers = node.local.handlers
            noting_handler = partial(note, handlers[ChunksVerify])
            stack.enter_context(patch.dict(handlers, {ChunksVerify: noting_handler}))
        yield requests


def add_bucket(store, n):
    bucket = store.add_bucket()
    decode(store.call(f"PATCH /v1/buckets/{bucket.name}", {"n": n}))
    return bucket


def find_key(bucket, prefix, owner):
    node = bucket.store.cluster.nodes[owner]
    ring, bucket_id = node.view.ring, node.buckets.get(bucket.name).bucket_id
    keys = (f"{prefix}{number}" for number in count())
    return next(k for k in keys if ring.ranking(ring.partition(bucket_id, k.encode()))[0] == owner)


def put_new_content(bucket, key):
    content = Random(bucket.name).randbytes(70_000)
    decode(bucket.put(key, content))
    bucket.store.cluster.pass_time(1)
    return content


@pytest.mark.parametrize("api", [lambda rest: rest, Rest.s3.fget], ids=["rest", "s3"])
def test_a_move_replaces_the_corrupt_chunk_of_an_identical_file(store, api):
    bucket = add_bucket(store, n=1)
    source = find_key(bucket, "source", "n1")
    twin, target = (find_key(bucket, prefix, "n2") for prefix in ("twin", "target"))
    content = put_new_content(bucket, source)
    decode(bucket.put(twin, content))
    store.cluster.nodes["n2"].rot(blake3(content).digest())
    assert api(bucket).move(source, target).status == 200
    store.cluster.pass_time(120)
    assert bucket.get(source).status == 404
    assert bucket.get(target).body == content


def test_a_move_to_fewer_replicas_does_not_keep_only_the_corrupt_one(store):
    source, target = add_bucket(store, n=3), add_bucket(store, n=1)
    key = find_key(target, "target", "n2")
    content = put_new_content(source, "a")
    store.cluster.nodes["n2"].rot(blake3(content).digest())
    decode(target.call(f"POST move/{key}", {"bucket": source.name, "key": "a"}))
    store.cluster.pass_time(120)
    assert target.get(key).body == content


def test_a_completion_and_a_move_on_the_same_nodes_verify_no_chunk(store):
    bucket = store.add_bucket()
    part = Random(bucket.name).randbytes(70_000)
    with watch_verifications(store) as verifications:
        decode(bucket.upload("a", part, part))
        decode(bucket.move("a", "b"))
    assert not verifications
    assert bucket.get("b").body == 2 * part


def put_corrupt_file(bucket, key):
    content = Random(bucket.name).randbytes(70_000)
    version_id = decode(bucket.put(key, content))["id"]
    bucket.store.cluster.nodes["n1"].rot(blake3(content).digest())
    return version_id


def assert_reports_damage(answer):
    assert answer.status == 500
    assert b"No reachable node has an intact replica" in answer.body


@pytest.mark.parametrize("kind", ["siblings", "latest", "versioned"])
@pytest.mark.parametrize("api", [lambda rest: rest, Rest.s3.fget], ids=["rest", "s3"])
@pytest.mark.parametrize("method", ["copy", "move"])
def test_a_corrupt_sole_replica_does_not_replace_a_file(single_node, kind, api, method):
    bucket = single_node.add_bucket(kind)
    put_corrupt_file(bucket, "a")
    bucket.put("b", b"intact")
    for target in "bc":  # The second time, the corruption is known.
        assert_reports_damage(getattr(api(bucket), method)("a", target))
    assert (bucket.get("b").body, bucket.get("c").status) == (b"intact", 404)


def test_a_corrupt_version_does_not_become_current(single_node):
    bucket = single_node.add_bucket("versioned")
    version_id = put_corrupt_file(bucket, "a")
    bucket.put("a", b"intact")
    assert_reports_damage(bucket.s3.copy("a", "a", version_id))
    assert bucket.get("a").body == b"intact"


def test_a_corrupt_part_does_not_replace_a_file(single_node):
    bucket = single_node.add_bucket()
    bucket.put("a", b"intact")
    part = Random(bucket.name).randbytes(70_000)
    upload, etags = bucket.send_parts("a", part)
    single_node.cluster.nodes["n1"].rot(blake3(part).digest())
    assert_reports_damage(bucket.complete("a", upload, etags))
    assert bucket.get("a").body == b"intact"
    decode(bucket.put_part("a", upload, 1, part))
    decode(bucket.complete("a", upload, etags))
    assert bucket.get("a").body == part


def test_a_copy_that_reads_a_corrupt_file_reports_the_damage(single_node):
    source, target = single_node.add_bucket(), single_node.add_bucket(encryption=True)
    put_corrupt_file(source, "a")
    assert_reports_damage(target.call("POST copy/b", {"bucket": source.name, "key": "a"}))


def test_a_sole_replica_is_not_read_if_no_other_content_is_replaced(single_node):
    bucket = single_node.add_bucket()
    content = put_new_content(bucket, "a")
    with watch_verifications(single_node) as verifications:
        decode(bucket.move("a", "b"))
        decode(bucket.copy("b", "b", content_type="text/plain"))
        assert not verifications
        bucket.put("c", b"replaced")
        decode(bucket.move("b", "c"))
        assert verifications
    assert bucket.get("c").body == content


def test_a_source_that_is_overwritten_meanwhile_is_not_reported_as_damaged(
    single_node, monkeypatch
):
    bucket = single_node.add_bucket()
    digest = blake3(put_new_content(bucket, "a")).digest()
    pauses = pause_once(monkeypatch, Coordinator, "put")
    answers = begin_move(bucket, pauses)
    bucket.put("a", b"new")
    chunks = single_node.cluster.nodes["n1"].chunks
    single_node.cluster.until(lambda: digest not in chunks.stored, "the chunk is freed")
    pauses[0].callback(None)
    single_node.cluster.until(lambda: answers, "the move ends")
    assert problem(answers[0]) == (503, "quorum_not_met")
