"""A delete with `only_if_old` never takes the current version."""

import pytest

from dynamo.kernel.model.formats.versions import record_key
from tests.features.file_operations.store import Store, problem

REFUSED = (412, "precondition_failed")


def delete_if_old(bucket, version):
    return bucket.call(f"DELETE versions/f?version={version}&only_if_old=true")


def list_ids(bucket):
    return [version for _, version, _ in bucket.versions()]


@pytest.mark.parametrize("kind", ["versioned", "sloppy versioned", "locked"])
def test_neither_the_current_version_nor_the_current_marker_is_deleted(store, kind):
    bucket = store.add_bucket(kind)
    bucket.put("f", b"1")
    bucket.put("f", b"2")
    bucket.delete("f")
    marker, second, first = list_ids(bucket)
    assert problem(delete_if_old(bucket, marker)) == REFUSED
    bucket.delete_version("f", marker)
    assert problem(delete_if_old(bucket, second)) == REFUSED
    for _ in range(2):
        assert delete_if_old(bucket, first).status == 204
    assert (list_ids(bucket), bucket.get("f").body) == ([second], b"2")


def test_the_id_null_is_deleted_only_while_it_is_old(store):
    bucket = store.add_bucket()
    bucket.put("f", b"1")
    assert problem(delete_if_old(bucket, "null")) == REFUSED
    bucket.set_versioning("Enabled")
    bucket.put("f", b"2")
    bucket.set_versioning("Suspended")
    assert delete_if_old(bucket, "null").status == 204
    (second,) = list_ids(bucket)
    bucket.put("f", b"3")
    assert problem(delete_if_old(bucket, "null")) == REFUSED
    assert delete_if_old(bucket, second).status == 204
    assert (list_ids(bucket), bucket.get("f").body) == (["null"], b"3")


@pytest.mark.long
def test_an_unreadable_version_is_no_successor():
    store = Store()
    bucket = store.add_bucket("versioned")
    ids = [bucket.version_id(bucket.put("f", b"x")) for _ in range(4)]
    store.cluster.pass_time(1)
    for node in store.cluster.nodes.values():
        for version in ids[0], ids[3]:
            node.damage(record_key("f", version), bucket=bucket.name)
    assert list_ids(bucket) == ids[::-1]
    store.cluster.pass_time(10)  # The owners learn that none of them has these.
    assert [delete_if_old(bucket, version).status for version in ids] == [204, 204, 412, 412]
    assert list_ids(bucket) == [ids[3], ids[2]]


def test_a_sibling_is_never_old(store):
    bucket = store.add_bucket("siblings")
    sibling = bucket.version_id(bucket.put("f", b"1"))
    assert problem(delete_if_old(bucket, sibling)) == REFUSED
    assert bucket.get("f").body == b"1"
