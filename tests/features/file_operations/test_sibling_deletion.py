"""Deleting one sibling keeps all others, whichever nodes wrote them."""

import pytest

from dynamo.errors import NotReady
from dynamo.features.versioning import sibling_deletion
from dynamo.kernel.coordinator.write_back import MajorityWriteBack
from tests.features.file_operations.store import decode, problem
from tests.support.cluster import API_PORT
from tests.support.keyed_store import ROOT, request

CONTENTS = (b"0" * 70_000, b"1", b"2")


def write_siblings(bucket, nodes):
    context = bucket.get("a").headers["x-dynamo-context"]
    line = f"PUT /v1/buckets/{bucket.name}/objects/a"
    ids = []
    for node, content in zip(nodes, CONTENTS, strict=True):
        put = request(ROOT, line, content, x_dynamo_context=context, idempotency_key=str(len(ids)))
        ids.append(decode(bucket.store.send(put, at=node, port=API_PORT))["id"])
    return ids


def read_siblings(bucket):
    siblings = decode(bucket.get("a"), 409)["versions"]
    return sorted((bucket.get("a", each["id"]).body, each["modified"]) for each in siblings)


@pytest.mark.parametrize("nodes", ["n1 n1 n1", "n1 n2 n1", "n1 n2 n3"])
@pytest.mark.parametrize("index", range(3))
def test_only_the_named_sibling_is_deleted(store, nodes, index):
    bucket = store.add_bucket("siblings")
    line = f"DELETE versions/a?version={write_siblings(bucket, nodes.split())[index]}"
    expected = read_siblings(bucket)
    del expected[index]
    for _ in range(2):
        assert bucket.call(line, idempotency_key="k").status == 204
    assert problem(bucket.call(line)) == (404, "no_such_version")
    assert read_siblings(bucket) == expected


def test_an_interrupted_delete_keeps_every_sibling(store, monkeypatch):
    async def fail(*arguments, **options):
        raise NotReady("Later.")

    bucket = store.add_bucket("siblings")
    newest = write_siblings(bucket, ["n1"] * 3)[-1]
    siblings = read_siblings(bucket)
    for owner, step in (
        (MajorityWriteBack, "ensure_majority"),
        (sibling_deletion, "renew_dot"),
        (sibling_deletion, "replace_version"),
    ):
        with monkeypatch.context() as patches:
            patches.setattr(owner, step, fail)
            assert bucket.delete_version("a", newest).status == 503
        assert read_siblings(bucket) == siblings
    assert bucket.delete_version("a", newest).status == 204
    assert read_siblings(bucket) == siblings[:-1]


@pytest.mark.parametrize("kind", ["siblings", "latest"])
def test_the_id_of_a_replaced_file_deletes_nothing(store, kind):
    bucket = store.add_bucket(kind)
    old_id, new_id = (decode(bucket.put("a?w=3", data))["id"] for data in (b"old", b"new"))
    assert bucket.delete_version("a", old_id).status == 404
    assert bucket.get("a").body == b"new"
    assert bucket.delete_version("a", new_id).status == 204
    assert bucket.get("a").status == 404


def test_a_sibling_id_deletes_nothing_once_versions_may_be_locked(store):
    bucket = store.add_bucket()
    sibling_id = decode(bucket.put("a", b"1"))["id"]
    bucket.set_versioning("Enabled")
    assert problem(bucket.delete_version("a", sibling_id)) == (400, "bad_parameter")
