"""A request for a file cannot harm its bucket, although HTTP libraries shorten `.` and `..`."""

import json

import pytest

from tests.support.linked_store import FILES, OWNER, LinkedStore

BUCKET = "/v1/buckets/box"
SHORTENED = [BUCKET, f"{BUCKET}/", FILES, f"{FILES}/", "/v1/buckets", "/v1/buckets/"]
"""What libraries make of the names `..`, `.` and `../..`, with and without a final slash."""


@pytest.fixture(scope="module")
def store() -> LinkedStore:
    return LinkedStore()


def is_untouched(store: LinkedStore) -> bool:
    return store.stored("a").body == b"old" and store.visit("GET", f"{FILES}/a").status >= 400


@pytest.mark.parametrize("path", SHORTENED)
@pytest.mark.parametrize("query", ["", "?w=1", "?version=null"])
@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE"])
def test_a_shortened_request_fails(store: LinkedStore, method: str, path: str, query: str) -> None:
    content = None if method == "DELETE" else {"public": "list"}
    assert 400 <= store.rest(method, path + query, content, OWNER).status < 500
    assert is_untouched(store)


@pytest.mark.parametrize("query", ["", "?recursive=false", "?purge=false"])
def test_a_refused_delete_names_the_parameter(store: LinkedStore, query: str) -> None:
    refusal = store.rest("DELETE", BUCKET + query, None, OWNER)
    assert (refusal.status, b"?recursive=true" in refusal.body) == (400, True)
    assert is_untouched(store)


@pytest.mark.parametrize("dry_run", [False, True])
def test_a_put_only_confirms_an_existing_bucket(store: LinkedStore, dry_run: bool) -> None:
    same = {"conflicts": "latest", "public": None, "dry_run": dry_run}
    assert store.rest("PUT", BUCKET, same, OWNER).status == 200
    refusal = json.loads(store.rest("PUT", BUCKET, same | {"max_bytes": 1}, OWNER).body)
    assert refusal["code"] == "bucket_exists"
    assert "max_bytes" in refusal["detail"]
    assert "PATCH" in refusal["detail"]
    assert store.read(BUCKET)["max_bytes"] is None


@pytest.mark.parametrize("dry_run", [False, True])
def test_a_patch_creates_no_bucket(store: LinkedStore, dry_run: bool) -> None:
    assert store.rest("PATCH", "/v1/buckets/new", {"dry_run": dry_run}).status == 404
    assert store.rest("GET", "/v1/buckets/new").status == 404


def test_a_resent_patch_does_not_undo_a_later_one() -> None:
    store = LinkedStore("open")
    for key, body in (("1", b'{"max_bytes": 1}'), ("2", b'{"max_bytes": 2}')) * 2:
        assert store.visit("PATCH", BUCKET, body, Idempotency_Key=key).status == 200
    assert store.visit("PATCH", BUCKET, b'{"max_bytes": 1}', Idempotency_Key="1").status == 200
    assert store.read(BUCKET)["max_bytes"] == 2
