"""The routes for deleted buckets, their permissions, and their audit entries."""

import json

import pytest

from tests.features.audit.test_audit import AS_ADMIN, Audited
from tests.support.s3 import API_PORT, Answer

UNDELETE = "/v1/deleted-buckets/box/undelete"


@pytest.fixture
def store() -> Audited:
    store = Audited(1)
    store.app("PUT", "/box/cat", b"cat")
    return store


def admin(store: Audited, method: str, path: str) -> Answer:
    return store.ask(method, path, headers=AS_ADMIN, port=API_PORT)


def test_a_delete_without_a_file_name_is_audited_and_can_be_undone(store: Audited) -> None:
    assert store.app("DELETE", "/v1/buckets/box/?recursive=true", port=API_PORT).status == 204
    assert store.told("file=box/cat", "kind", "file") == [("delete", "box/")]
    (listed,) = json.loads(admin(store, "GET", "/v1/deleted-buckets").body)["buckets"]
    assert (listed["name"], listed["id"], listed["bytes"]) == ("box", 1, 3)
    assert store.app("POST", UNDELETE, port=API_PORT).status == 403
    assert admin(store, "POST", f"{UNDELETE}?id=x").status == 400
    assert admin(store, "POST", f"{UNDELETE}?id=2").status == 404
    assert admin(store, "POST", UNDELETE).status == 204
    assert store.app("GET", "/box/cat").body == b"cat"


def test_a_purged_bucket_cannot_be_undeleted(store: Audited) -> None:
    assert admin(store, "DELETE", "/v1/buckets/box?purge=").status == 400
    assert admin(store, "DELETE", "/v1/buckets/box?purge=true").status == 204
    assert admin(store, "POST", UNDELETE).status == 404


def test_a_key_that_was_revoked_meanwhile_stays_revoked(store: Audited) -> None:
    admin(store, "DELETE", "/v1/buckets/box?recursive=true")
    admin(store, "DELETE", f"/v1/keys/{store.key['id']}")
    assert admin(store, "POST", UNDELETE).status == 204
    assert store.app("GET", "/box/cat").status == 403
