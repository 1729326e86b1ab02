"""Policies on a real node: recursive operations, principals, other spellings and warnings."""

import json

import pytest

from tests.features.access.policies import allow, deny, document
from tests.support.cluster import API_PORT
from tests.support.keyed_store import (
    APP,
    NOBODY,
    ROOT,
    Store,
    batch,
    form,
    signed_form,
    xml,
)
from tests.support.s3 import ADMIN

EVERYBODY = "http://acs.amazonaws.com/groups/global/AllUsers"
ALL_KEYS = {"AWS": "arn:aws:iam:::user/*"}


@pytest.fixture
def store():
    return Store()


def put_policy(store, *statements, status=204):
    answer = store.call(
        ROOT, "PUT /box?policy", document(*({"Principal": "*", **each} for each in statements))
    )
    assert answer.status == status, answer


def when(key, value, operator="StringEquals"):
    return {"Condition": {operator: {key: value}}}


def read_everywhere(store, token, key):
    answers = [
        store.call(token, f"GET /box/{key}"),
        store.call(token, f"GET /v1/buckets/box/objects/{key}"),
        store.call(token, f"GET /file/box/{key}", port=API_PORT),
        store.call(token, "POST /read/file/", form(bucket="box", name=key), API_PORT),
    ]
    return [answer.status for answer in answers]


def test_a_bucket_policy_protects_a_folder_from_the_deletion_of_its_bucket(store):
    store.set_policy(allow("Delete*", "box", "box/*"))
    put_policy(store, deny("DeleteObject", "box/secret/*"))
    for token in (APP, ROOT):
        assert store.call(token, "DELETE /v1/buckets/box?purge=true").status == 403
        assert store.call(token, "POST /delete/bucket/", form(name="box"), API_PORT).status == 403
    assert store.call(ADMIN, "DELETE /v1/buckets/box?recursive=true").status == 204


def test_sharing_with_all_keys_admits_no_anonymous_client_and_is_reported(store):
    for way in (
        {"Principal": ALL_KEYS},
        {"Principal": {"AWS": "arn:aws:iam::*:root"}},
        when("aws:PrincipalAccount", "anonymous", "StringNotEquals"),
        when("aws:userid", "anonymous", "StringNotEquals"),
    ):
        put_policy(store, allow("GetObject", "box/*", **way))
        assert read_everywhere(store, APP, "open") == [200] * 4
        assert read_everywhere(store, NOBODY, "open") == [403, 403, 401, 403]
        assert list_notes(store) == [("policy_corrected", "box")]
    put_policy(store, allow("GetObject", "box/*", **when("aws:PrincipalType", "User")))
    assert list_notes(store) == []
    put_policy(store, deny("GetObject", "box/* "))
    assert list_notes(store) == [("policy_ineffective", "box")]


def list_notes(store):
    problems = json.loads(store.call(ADMIN, "GET /v1/problems").body)["problems"]
    return [(each["code"], each["about"]) for each in problems if "policy" in each["code"]]


def test_tags_and_acls_decide_reads_on_both_ports(store):
    store.call(ROOT, "PUT /box/tagged", x_amz_tagging="a=b")
    store.call(ROOT, "PUT /box/shared", x_amz_grant_read="id=app")
    tagged = when("s3:ExistingObjectTag/a", "b")
    for statements in (
        [allow("GetObject", "box/*", **tagged)],
        [
            allow("GetObject", "*"),
            deny("*", "box/*", **when("s3:ExistingObjectTag/a", True, "Null")),
        ],
    ):
        store.set_policy(*statements)
        for key, status in (("tagged", 200), ("open", 403), ("missing", 403)):
            assert read_everywhere(store, APP, key) == [status] * 4
            assert store.check("read", key)["allowed"] == (status == 200)
    store.set_policy(allow("GetObject", "box/tagged"), deny("GetObject", "box/*", **tagged))
    assert read_everywhere(store, APP, "tagged") == [403] * 4
    assert read_everywhere(store, APP, "shared") == [200] * 4


def test_a_batch_spares_a_protected_version_and_a_protected_retention(store):
    store.call(ROOT, "PUT /box?versioning", xml("VersioningConfiguration/Status", "Enabled"))
    old, new = (store.call(ROOT, "PUT /box/f").headers["x-amz-version-id"] for _ in range(2))
    store.set_policy(
        allow("*", "*"),
        deny("*Version", "*", **when("s3:VersionId", old)),
        deny("Bypass*", "box/secret/*"),
    )
    assert not store.check("delete", "f", context={"s3:VersionId": old})["allowed"]
    listed = "".join(
        f"<Object><Key>f</Key><VersionId>{each}</VersionId></Object>" for each in (old, new)
    )
    assert store.call(APP, "POST /box?delete", xml("Delete", listed)).texts(
        "Deleted/VersionId"
    ) == [new]
    answer = store.call(
        APP, "POST /box?delete", batch("open", "secret/a"), x_amz_bypass_governance_retention="true"
    )
    assert answer.texts("Deleted/Key") == ["open"]


def test_other_spellings_of_an_upload_do_not_escape_a_deny(store):
    store.call(ROOT, "PUT /box/a%20b")
    put_policy(
        store,
        deny("Put*", "*", **when("s3:x-amz-acl", "public-read")),
        deny("Put*", "*", **when("s3:x-amz-copy-source", "/box/a b")),
        deny("Put*", "*", **when("s3:signatureversion", "AWS")),
        deny("Put*", "box/tagged", **when("s3:RequestObjectTag/a", "b", "StringNotEquals")),
    )
    typed = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="Group"'
    grant = f"<Grantee {typed}><URI>{EVERYBODY}</URI></Grantee><Permission>READ</Permission>"
    grants = xml("AccessControlList/Grant", grant).decode()
    acl = xml("AccessControlPolicy", f"<Owner><ID>root</ID></Owner>{grants}")
    for answer in (
        store.call(ROOT, "PUT /box/new", x_amz_grant_read=f"uri={EVERYBODY}"),
        store.call(ROOT, "PUT /box/open?acl", acl),
        store.call(ROOT, "PUT /box?acl", acl),
        store.call(ROOT, "PUT /box/new", x_amz_copy_source="box%2Fa+b"),
        store.call(NOBODY, "POST /box", signed_form("root", "new")),
        # Without the directive REPLACE, the copy would not get these tags.
        store.call(ROOT, "PUT /box/tagged", x_amz_copy_source="box/open", x_amz_tagging="a=b"),
    ):
        assert answer.error == (403, "AccessDenied")
    assert store.call(ROOT, "PUT /box/new", x_amz_copy_source="box/open").status == 200


def test_an_argument_of_another_action_satisfies_no_condition(store):
    store.set_policy(allow("*", "*", **when("s3:prefix", "open")))
    assert store.call(APP, "GET /box?prefix=open").status == 200
    assert store.call(APP, "GET /box/open?prefix=open").status == 403


def test_a_key_is_described_with_the_warnings_about_its_policy(store):
    store.set_policy(allow("GetObject", "box/* "))
    [warning] = json.loads(store.call(APP, "GET /v1/access").body)["key"]["policy"]["warnings"]
    assert "'box/* ' begins or ends with a space" in warning


def test_an_update_keeps_only_tags_that_the_key_may_store(store):
    for statements, kept in (
        ([allow("PutObject PutObjectTagging", "*")], "1"),
        ([allow("PutObject", "*")], None),
        ([allow("*", "*"), deny("PutObject", "*", **when("s3:RequestObjectTag/a", "b"))], None),
    ):
        store.call(ROOT, "PUT /box/f", x_amz_tagging="a=b", x_amz_server_side_encryption="AES256")
        store.set_policy(*statements)
        assert store.call(APP, "PUT /v1/buckets/box/objects/f?keep_attributes=true").status == 200
        headers = store.call(ROOT, "GET /box/f").headers
        assert headers.get("x-amz-tagging-count") == kept
        assert headers["x-amz-server-side-encryption"] == "AES256"
