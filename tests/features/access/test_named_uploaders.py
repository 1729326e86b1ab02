"""Who owns the uploads that only a bucket policy allows."""

from __future__ import annotations

import json
import re

import pytest

from tests.support.linked_store import FILES, OWNER, LinkedStore

APP = "app.the-secret"
BY_NAME = {"Principal": {"AWS": "arn:aws:iam:::user/app"}}
BY_CONDITION = {"Principal": "*", "Condition": {"StringEquals": {"aws:username": "app"}}}
FOR_ALL = {"Principal": "*"}


@pytest.fixture(scope="module")
def store() -> LinkedStore:
    store = LinkedStore()
    store.make_key("app", id="app", secret="the-secret")
    return store


def allow(action, clients, names="*"):
    return {"Effect": "Allow", "Action": action, "Resource": f"arn:aws:s3:::box/{names}", **clients}


def set_policy(store, *statements):
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    return store.s3("PUT", "/box?policy", policy.encode(), OWNER)


def read_as_visitor_and_owner(store, key):
    return store.ask("GET", f"/box/{key}").status, store.stored(key).status


@pytest.mark.parametrize("clients", [BY_NAME, BY_CONDITION])
def test_the_uploads_of_a_named_key_belong_to_the_owner_of_the_bucket(store, clients):
    set_policy(store, allow("s3:GetObject", FOR_ALL), allow("s3:PutObject", clients))
    store.s3("PUT", "/box/put", b"x", APP, X_Amz_Tagging="a=b")
    store.s3("PUT", "/box/copy", token=APP, X_Amz_Copy_Source="box/a")
    store.visit("PUT", f"{FILES}/rest", b"x", Authorization=f"Bearer {APP}")
    creation = store.s3("POST", "/box/parts?uploads", token=APP).body.decode()
    path = "/box/parts?uploadId=" + re.findall("<UploadId>(.*)</UploadId>", creation)[0]
    etag = store.s3("PUT", f"{path}&partNumber=1", b"x", APP).headers["etag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    store.s3(
        "POST", path, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode(), APP
    )
    for key in ("put", "copy", "rest", "parts"):
        assert read_as_visitor_and_owner(store, key) == (200, 200), key


def test_a_named_key_can_still_publish_its_upload(store):
    set_policy(store, allow("s3:PutObject", BY_NAME))
    assert store.s3("PUT", "/box/shared", b"x", APP, X_Amz_Acl="public-read").status == 200
    assert store.s3("PUT", "/box/private", b"x", APP).status == 200
    assert read_as_visitor_and_owner(store, "shared") == (200, 200)
    assert read_as_visitor_and_owner(store, "private") == (403, 200)
    assert store.s3("GET", "/box/private", token=APP).status == 403


def test_other_uploads_stay_with_their_uploader_even_if_it_is_named_later(store):
    reading = allow("s3:GetObject", FOR_ALL)
    set_policy(store, reading, allow("s3:PutObject", FOR_ALL), allow("s3:*", BY_NAME, "app/*"))
    assert store.s3("PUT", "/box/own", b"x", APP).status == 200
    set_policy(store, reading, allow("s3:*", BY_NAME))
    assert read_as_visitor_and_owner(store, "own") == (403, 403)
    assert store.s3("GET", "/box/own", token=APP).status == 200
