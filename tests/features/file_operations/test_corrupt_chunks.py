"""A copy does not depend on an existing chunk that is corrupt, because its source may go next."""

from __future__ import annotations

from itertools import count
from random import Random
from unittest.mock import patch

import pytest
from blake3 import blake3

from dynamo.kernel.replica import local
from tests.features.file_operations.store import Rest, decode


def add_bucket(store, n):
    bucket = store.add_bucket()
    decode(store.call(f"PUT /v1/buckets/{bucket.name}", {"n": n}))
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
    with patch.object(local, "handle_verify", wraps=local.handle_verify) as handle_verify:
        decode(bucket.upload("a", part, part))
        decode(bucket.move("a", "b"))
    assert not handle_verify.called
    assert bucket.get("b").body == 2 * part
