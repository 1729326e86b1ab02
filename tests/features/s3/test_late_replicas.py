"""A replica that misses a completion keeps the chunks of the parts until it has the object."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from twisted.internet.defer import fail

from dynamo.errors import NotReady
from dynamo.features.lifecycle.task import IDLE_MAX_S
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records import chunk_references
from dynamo.kernel.storage.records.record_store import RecordStore
from tests.support.cluster import API_PORT
from tests.support.s3 import BUCKET, S3Cluster

PART = b"the listed part"
UNLISTED_PART = b"another part"


@contextmanager
def missing_objects(store: S3Cluster) -> Iterator[None]:
    """Let n3 store the tombstones of parts, but no completed object."""
    submit_versions = RecordStore.submit_versions

    def refuse(records: Any, record_id: Any, versions: Any, *more: Any, **options: Any) -> Any:
        is_late = records is store.cluster.nodes["n3"].records
        if is_late and any(len(version.chunks) > 1 for version in versions):
            return fail(NotReady("The node is late."))
        return submit_versions(records, record_id, versions, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RecordStore, "submit_versions", refuse)
        yield


def make_store(bucket: str = BUCKET) -> S3Cluster:
    store = S3Cluster()
    if bucket == "siblings":
        store.ask("PUT", "/v1/buckets/siblings", port=API_PORT)
    else:
        store.make_bucket(bucket)
    if bucket == "versions":
        store.ask("PUT", "/v1/buckets/versions/settings", b'{"versioning": "on"}', port=API_PORT)
    return store


def complete_upload(store: S3Cluster, bucket: str = BUCKET) -> None:
    upload = store.begin("k", bucket)
    etag = upload.put(1, PART)
    upload.put(2, UNLISTED_PART)
    store.cluster.pass_time(0.1)
    assert upload.complete({1: etag}).status == 200
    store.cluster.pass_time(1)


def count_references(store: S3Cluster, body: bytes, name: str = "n3") -> int:
    view = store.cluster.nodes[name].engine.view()
    return chunk_references.count_references(view, digest_of(body))


def count_lists(store: S3Cluster) -> int:
    views = [node.engine.view() for node in store.cluster.up]
    return sum(len(chunk_references.pending_list_numbers(view)) for view in views)


@pytest.mark.parametrize(
    "bucket", [BUCKET, *(pytest.param(b, marks=pytest.mark.long) for b in ("siblings", "versions"))]
)
def test_a_late_replica_keeps_the_parts_until_it_has_the_object(bucket: str) -> None:
    store = make_store(bucket)
    cluster = store.cluster
    with missing_objects(store):
        complete_upload(store, bucket)
        assert not any(size.size for size in cluster.nodes["n3"].records.bucket_sizes().values())
        cluster.start("n3", "n1")
        cluster.pass_time(IDLE_MAX_S + 10)
        assert digest_of(PART) in cluster.nodes["n3"].chunks.stored
        assert (count_references(store, PART), count_references(store, UNLISTED_PART)) == (1, 0)
    cluster.until(lambda: not count_lists(store), "the object arrives", 300)
    assert count_references(store, PART) == 1
    assert store.get("k", bucket).body == PART


def test_the_parts_are_freed_if_the_object_is_deleted_before_it_arrives() -> None:
    store = make_store()
    with missing_objects(store):
        complete_upload(store)
        assert count_lists(store) == 1
        assert store.ask("DELETE", f"/{BUCKET}/k").status == 204
        store.cluster.until(lambda: not count_lists(store), "the release", IDLE_MAX_S + 10)
    assert count_references(store, PART) == 0


def test_an_owner_that_never_returns_keeps_no_parts_on_the_others() -> None:
    store = make_store()
    upload = store.begin("k")
    etag = upload.put(1, PART)
    store.cluster.nodes["n3"].kill()
    assert upload.complete({1: etag}).status == 200
    assert store.ask("DELETE", f"/{BUCKET}/k").status == 204
    store.cluster.pass_time(1)
    assert [count_references(store, PART, name) for name in ("n1", "n2")] == [0, 0]
