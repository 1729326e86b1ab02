"""A version has one id, which never selects other content."""

import pytest

from dynamo.features.versioning import service
from dynamo.kernel.coordinator.requests import STRICT
from tests.features.access.policies import allow, document
from tests.features.file_operations.store import (
    Rest,
    decode,
    problem,
)
from tests.support.keyed_store import APP
from tests.support.s3 import ADMIN


def test_all_interfaces_give_a_version_the_same_id(store):
    bucket = store.add_bucket("versioned")
    ids = [decode(bucket.put("a", body))["id"] for body in (b"1", b"2", b"3")]
    assert [bucket.get("a", version).body for version in ids] == [b"1", b"2", b"3"]
    assert [version for _, version, _ in bucket.s3.versions()] == ids[::-1]
    assert bucket.version_id(bucket.get("a")) == ids[-1]
    assert ids[-1].encode() in bucket.call("GET changes?after=0").body
    replicas = decode(store.call(f"GET /v1/ring/{bucket.name}/a"))["replicas"]
    assert {version["id"] for replica in replicas for version in replica["versions"]} == {ids[-1]}


@pytest.mark.parametrize("before", ["latest", "suspended"])
@pytest.mark.parametrize("after", ["Enabled", "Suspended"])
def test_an_id_from_before_versioning_never_selects_newer_content(store, before, after):
    bucket = store.add_bucket(before)
    first_id = decode(bucket.put("a", b"first"))["id"]
    bucket.set_versioning(after)
    assert bucket.get("a", first_id).body == b"first"
    for _ in range(3):  # Through each node.
        bucket.put("a", b"newer")
        assert problem(bucket.get("a", first_id)) == (404, "no_such_version")


def test_the_id_that_an_earlier_release_gave_still_reads_the_current_file(store, monkeypatch):
    bucket = store.add_bucket("versioned")
    with monkeypatch.context() as patches:
        patches.setattr(service, "PRIVATE_DOT", "::unknown")  # Stores versions without the mark.
        bucket.put("a", b"old")
        bucket.put("a", b"current")
    read = store.cluster.nodes["n1"].coordinator.get(bucket.name, "a", options=STRICT)
    (version,) = store.cluster.run(read).record.siblings()
    assert bucket.get("a", version.id).body == b"current"


def test_the_current_version_needs_no_permission_for_old_ones(store):
    bucket = store.add_bucket("versioned")
    old_id, current_id = (decode(bucket.put("a", body))["id"] for body in (b"old", b"current"))
    reader = Rest(store, bucket.name, APP)
    assert reader.get("a", current_id).status == 403
    store.call("PUT /v1/keys/app/policy", document(allow("GetObject", f"{bucket.name}/*")), ADMIN)
    answer = reader.get("a", current_id)
    assert answer.body == b"current"
    assert reader.get("a", old_id).status == reader.s3.get("a", current_id).status == 403
    for version, status in (current_id, 200), (old_id, 403):
        link = {"bucket": bucket.name, "key": "a", "version": version}
        assert store.call("POST /v1/links", link, APP).status == status
    assert (
        bucket.put("a", b"next", x_dynamo_context=answer.headers["x-dynamo-context"]).status == 200
    )
    assert reader.get("a", current_id).status == 403


def test_the_versions_of_a_folder_come_in_pages(store):
    bucket = store.add_bucket("versioned")
    for key in ("a", "d/a", "d/a", "d/a", "d/e/b", "e"):
        bucket.put(key, b"x")
    first = decode(bucket.call("GET versions?prefix=d/&limit=2"))
    second = decode(bucket.call(f"GET versions?prefix=d/&limit=2&start_after={first['next']}"))
    ids = [version["id"] for version in first["versions"] + second["versions"]]
    assert (ids, second["next"]) == ([version for _, version, _ in bucket.versions()[1:5]], None)
    assert problem(bucket.call("GET versions?start_after=d/a")) == (400, "bad_parameter")


@pytest.mark.parametrize("query", ["", "?version=", "?version=n1", "?version=null&x=1"])
def test_a_delete_without_a_valid_id_deletes_nothing(store, query):
    bucket = store.add_bucket()
    bucket.put("a", b"x")
    assert problem(bucket.call(f"DELETE versions/a{query}")) == (400, "bad_parameter")
    assert bucket.get("a").body == b"x"


def test_a_delete_marker_takes_no_tags(store):
    bucket = store.add_bucket("versioned")
    bucket.put("a", b"x")
    bucket.delete("a")
    assert problem(bucket.set_tag("a", "x")) == (404, "no_such_file")


def test_the_context_of_the_version_null_replaces_a_plain_file(store):
    bucket = store.add_bucket("siblings")
    bucket.put("a", b"x")
    context = bucket.get("a", "null").headers["x-dynamo-context"]
    body = {"bucket": bucket.name, "key": "a", "version": "null"}
    decode(bucket.call("POST copy/a", body, x_dynamo_context=context))
    assert bucket.get("a").body == b"x"
