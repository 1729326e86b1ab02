"""Identity policies on all routes of a real node."""

import io
import json
from typing import Any
from zipfile import ZipFile

import msgspec
import pytest

from dynamo.features.access.rules.entries import KeyPolicy, StoredKey, decode_key, encode_key
from dynamo.features.access.rules.identity_policy import evaluate_key_policy
from dynamo.features.access.rules.statements import PolicyRequest
from tests.features.access.policies import allow, deny, document
from tests.support.cluster import API_PORT
from tests.support.keyed_store import (
    APP,
    FROM_HERE,
    NOBODY,
    ROOT,
    SECRET,
    Store,
    api_requests,
    assert_all_routes_reject,
    batch,
    form,
    open_bucket,
    request,
    signed_form,
)
from tests.support.s3 import ADMIN
from tests.support.signing import Signer


@pytest.fixture
def store() -> Store:
    return Store()


@pytest.mark.long
@pytest.mark.parametrize("condition", [{}, FROM_HERE], ids=["at the gate", "by each route"])
def test_a_key_that_is_denied_everything_is_rejected_by_every_route(
    store: Store, condition: Any
) -> None:
    open_bucket(store)
    store.set_policy(deny("*", "*", Condition=condition), key="root")
    assert_all_routes_reject(store, ROOT)


@pytest.mark.parametrize("install", [Store.set_policy, Store.import_policy])
def test_a_deny_on_a_prefix_holds_on_indirect_routes(store: Store, install: Any) -> None:
    install(store, allow("*", "*"), deny("*", "box/secret/*"))
    signer, now = Signer("app", SECRET, "localhost"), store.cluster.wall_ms() / 1000
    for key, is_refused in (("open", False), ("secret/a", True)):
        for answer in (
            store.call(APP, f"GET /file/box/{key}", port=API_PORT),
            store.call(APP, "PUT /box/copy", x_amz_copy_source=f"/box/{key}"),
            store.call(APP, "POST /v1/links", {"bucket": "box", "key": key}),
            store.call(NOBODY, f"GET {signer.link('GET', f'/box/{key}', now)}"),
            store.call(NOBODY, "POST /box", signed_form("app", key)),
            store.call(APP, "POST /update/file/", form(file="x", bucket="box", name=key), API_PORT),
        ):
            assert answer.status in ((403,) if is_refused else (200, 204)), answer
    names = ZipFile(io.BytesIO(store.call(APP, "GET /v1/buckets/box/zip").body)).namelist()
    assert any("open" in name for name in names)
    assert not any("secret" in name for name in names)
    deleted = store.call(APP, "POST /box?delete", batch("open", "secret/a"))
    assert (deleted.texts("Deleted/Key"), deleted.texts("Error/Key")) == (["open"], ["secret/a"])
    assert store.call(APP, "DELETE /v1/buckets/box?recursive=true").status == 403
    assert store.call(APP, "POST /delete/bucket/", form(name="box"), API_PORT).status == 403
    install(store, allow("*", "*"))
    assert store.call(APP, "DELETE /v1/buckets/box?recursive=true").status == 204


def test_a_policy_does_not_let_a_key_manage_keys_or_grants(store: Store) -> None:
    store.set_policy(allow("*", "*"))
    for line in api_requests():
        if "/keys" in line:
            assert store.call(APP, line).status == 403, line


def test_creating_a_bucket_by_a_policy_gives_no_other_permission(store: Store) -> None:
    store.set_policy(allow("CreateBucket", "new*", "box"))
    assert store.call(APP, "PUT /other").status == 403
    assert store.call(APP, "PUT /new1", x_amz_acl="public-read-write").status == 403
    assert store.call(APP, "PUT /v1/buckets/new1", {"public": "list"}).status == 403
    assert store.call(APP, "PUT /new1").status == 200
    assert store.call(APP, "PUT /v1/buckets/new2").status == 201
    assert store.call(APP, "POST /create/bucket/", form(name="new3"), API_PORT).status == 200
    assert [store.call(APP, f"PUT /new{n}/a").status for n in (1, 2, 3)] == [403] * 3
    assert store.call(APP, "PUT /box").code == "BucketAlreadyOwnedByYou"


def test_a_key_lists_the_buckets_that_its_policy_lets_it_use(store: Store) -> None:
    store.call(ROOT, "PUT /other")
    store.set_policy(allow("PutObject", "box/${aws:username}/*"))
    assert store.call(APP, "GET /").texts("Buckets/Bucket/Name") == ["box"]
    assert store.call(APP, "GET /v1/buckets/other").status == 403
    assert store.call(APP, "GET /v1/buckets/box/changes").status == 403
    assert store.call(APP, "PUT /box/app/a").status == 200
    assert store.call(ROOT, "GET /box/app/a").status == 200, "the bucket owner owns the upload"


def test_an_acl_header_of_an_imported_key_publishes_nothing(store: Store) -> None:
    for actions in ("PutObject", "*"):
        store.import_policy(allow(actions, "*"))
        assert store.call(APP, "PUT /box/a", x_amz_acl="public-read").status == 200
        assert [store.call(who, "GET /box/a").status for who in (NOBODY, ROOT)] == [403, 200]


@pytest.mark.parametrize(("effect", "status"), [(allow, 200), (deny, 403)])
def test_an_imported_key_gets_only_the_bucket_statements_that_name_it(store, effect, status):
    store.import_policy(allow("GetObject", "other/*"))
    public = allow("GetObject", "box/*", Principal="*")
    named = effect("GetObject", "box/secret/*", Principal={"AWS": "app"})
    assert store.call(ROOT, "PUT /box?policy", document(public, named)).status == 204
    assert store.call(APP, "GET /box/secret/a").status == status
    assert [store.call(who, "GET /box/open").status for who in (NOBODY, APP)] == [200, 403]


def test_a_check_names_the_deciding_statement(store: Store) -> None:
    store.import_policy(allow("*", "*"), deny("Get*", "box/*", Sid="Local", Condition=FROM_HERE))
    assert store.check("read", "open") == {
        "allowed": True,
        "reason": "statement 1 of policy 'p'",
        "missing_context": ["aws:sourceip"],
    }
    found = store.check("s3:GetObject", "open", context={"aws:SourceIp": "127.0.0.1"})
    assert (found["allowed"], found["reason"]) == (False, "statement 2 ('Local') of policy 'p'")
    store.call(ROOT, "PUT /box?policy", document(deny("PutObject", "box/*", Principal="*")))
    assert store.check("write", "new")["reason"] == "statement 1 of the bucket policy"
    assert store.call(APP, "PUT /box/new").status == 403
    assert store.check("fly", "new")["code"] == "bad_parameter"
    store.call(ADMIN, "POST /v1/keys/app/disable")
    assert "disabled" in store.check("list", "")["reason"]
    assert store.call(APP, "GET /box").status == 403


def test_a_concurrent_rotation_and_policy_change_both_take_effect() -> None:
    store = Store(3)
    sent = {
        "n1": request(ADMIN, "POST /v1/keys/root/rotate", {"secret": "another-secret"}),
        "n2": request(ADMIN, "PUT /v1/keys/root/policy", document(deny("*", "box/secret/*"))),
    }
    answers = [store.begin_sending(each, at=node, port=API_PORT) for node, each in sent.items()]
    store.cluster.until(lambda: all(answers), "both are answered")
    assert [each[0].status for each in answers] == [200, 204]
    assert store.call("root.another-secret", "GET /box/open").status == 200
    assert store.call("root.another-secret", "GET /box/secret/a").status == 403


@pytest.mark.parametrize(
    ("statements", "is_allowed"),
    [
        ([allow("*", "box/*"), deny("*", "box/out/*", "other/*", "box")], True),
        ([allow("*", "box/in/")], False),
        ([allow("*", "box/*.jpg")], False),
        ([allow("*", "*"), deny("*", "*.jpg")], False),
        ([allow("*", "*"), deny("*", "box/in/one")], False),
        ([{"Effect": "Allow", "Action": "*", "NotResource": "arn:aws:s3:::box/in/a*"}], False),
        ([allow("*", "*", Condition={"Null": {"s3:ExistingObjectTag/a": "true"}})], False),
    ],
)
def test_a_permission_for_a_whole_prefix(statements: Any, is_allowed: bool) -> None:
    policy = KeyPolicy((("", json.dumps(document(*statements))),))
    question = PolicyRequest("app", "GetObject", "box/in/", lambda _: (), "all")
    assert (evaluate_key_policy(policy, question).verdict == "allow") == is_allowed


@pytest.mark.parametrize("restriction", [{"policy": KeyPolicy(())}, {"is_disabled": True}])
def test_earlier_releases_cannot_decode_a_restricted_key(restriction: Any) -> None:
    key = StoredKey("app", b"sealed", **restriction)
    assert decode_key(encode_key(key)) == key
    with pytest.raises(msgspec.MsgspecError):
        msgspec.msgpack.decode(encode_key(key))
    assert msgspec.msgpack.decode(encode_key(StoredKey("app", b"")))[0] == "app"
