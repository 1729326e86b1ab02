"""What a move and a copy onto itself keep, and what they report as lost."""

import pytest

from tests.features.access.policies import document
from tests.features.file_operations.store import KINDS, Rest, decode
from tests.support.keyed_store import APP, NOBODY, xml
from tests.support.s3 import ADMIN

HEADERS = {
    "x-amz-server-side-encryption": "AES256",
    "x-amz-storage-class": "REDUCED_REDUNDANCY",
    "x-amz-website-redirect-location": "/elsewhere",
    "x-amz-meta-color": "red",
}


def put_public_file(bucket, content=b"1"):
    controls = xml("OwnershipControls/Rule/ObjectOwnership", "ObjectWriter")
    assert bucket.store.call(f"PUT /{bucket.name}?ownershipControls", controls).status == 200
    bucket.store.cluster.pass_time(0.1)
    return bucket.s3.put("a", content, x_amz_acl="public-read", x_amz_tagging="t=1", **HEADERS)


def is_public(bucket, key="a"):
    return Rest(bucket.store, bucket.name, NOBODY).s3.get(key).status == 200


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("size", [1, 70_000])
def test_a_copy_onto_itself_keeps_everything(store, kind, size):
    bucket = store.add_bucket(kind)
    etag = put_public_file(bucket, b"1" * size).headers["etag"]
    assert "warnings" not in decode(bucket.copy("a", "a"))
    file = bucket.s3.get("a")
    assert file.headers.items() >= {**HEADERS, "etag": etag}.items()
    assert (file.body, bucket.tag("a"), is_public(bucket)) == (b"1" * size, "1", True)
    decode(bucket.copy("a", "a", tags=False))
    assert (bucket.tag("a"), is_public(bucket)) == (None, True)


def test_an_old_version_comes_back_with_its_attributes(store):
    bucket = store.add_bucket("locked")
    old_id = bucket.s3.version_id(put_public_file(bucket))
    bucket.hold("a", old_id, True)
    bucket.retain("a", old_id)
    bucket.put("a", b"2")
    new_id = decode(bucket.copy("a", "a", old_id, tags="keep"))["id"]
    assert (bucket.get("a").body, bucket.tag("a"), is_public(bucket)) == (b"1", "1", True)
    assert bucket.locks("a", new_id) == (True, True)


def test_a_plain_writer_keeps_attributes_but_cannot_bring_them_back(store):
    bucket = store.add_bucket("versioned")
    actions = ["s3:GetObject", "s3:GetObjectVersion", "s3:PutObject"]
    policy = document({"Effect": "Allow", "Action": actions, "Resource": "*"})
    assert store.call("PUT /v1/keys/app/policy", policy, ADMIN).status == 204
    old_id = bucket.s3.version_id(put_public_file(bucket))
    writer = Rest(store, bucket.name, APP)
    assert "warnings" not in decode(writer.copy("a", "a", tags="keep"))
    assert (bucket.tag("a"), is_public(bucket)) == ("1", True)
    decode(writer.copy("a", "b", tags="keep"))
    assert bucket.tag("b") is None
    bucket.put("a", b"2")
    assert decode(writer.copy("a", "a", old_id, tags="keep"))["warnings"]
    assert (bucket.get("a").body, bucket.tag("a"), is_public(bucket)) == (b"1", None, False)


def test_a_move_reports_the_dropped_acl(store):
    bucket = store.add_bucket()
    put_public_file(bucket)
    assert "ACL" in decode(bucket.move("a", "b"))["warnings"][0]
    assert not is_public(bucket, "b")
    assert bucket.s3.get("b").headers.items() >= HEADERS.items()
    assert "warnings" not in decode(bucket.move("b", "c"))
