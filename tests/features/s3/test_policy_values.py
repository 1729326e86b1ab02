"""Conditions of bucket policies on values that are not in the headers of the request itself."""

import base64
import hashlib
import json
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.s3_users import Users

DENIED = (403, "AccessDenied")


@pytest.fixture(scope="module")
def users() -> Users:
    return Users()


def set_policy(users, bucket, effect, action, *conditions):
    """Give a bucket a policy for everybody, with one statement for each condition."""
    rule = {"Effect": effect, "Principal": "*", "Action": f"s3:{action}"}
    rule["Resource"] = f"arn:aws:s3:::{bucket[1:]}/*"
    policy = json.dumps({"Statement": [{**rule, "Condition": each} for each in conditions]})
    assert users.ask("main", "PUT", f"{bucket}?policy", policy.encode()).status == 204


def upload_a_part(users, user, path, headers):
    """Begin an upload and store a part. Return the arguments of the request that completes it."""
    begun = users.ask(user, "POST", f"{path}?uploads", headers=headers)
    assert begun.status == 200, begun
    upload = f"{path}?uploadId={begun.text('UploadId')}"
    part = users.ask(user, "PUT", f"{upload}&partNumber=1", b"part")
    assert part.status == 200, part
    listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    return "POST", upload, f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()


@pytest.mark.parametrize(
    ("key", "header", "value"),
    [
        ("s3:x-amz-acl", "x-amz-acl", "bucket-owner-full-control"),
        ("s3:x-amz-server-side-encryption", "x-amz-server-side-encryption", "AES256"),
        ("s3:RequestObjectTag/a", "x-amz-tagging", "a=b%20c"),
    ],
)
@pytest.mark.parametrize(
    ("user", "effect", "operator"),
    [("alt", "Allow", "StringEquals"), ("main", "Deny", "StringNotEquals")],
)
def test_parts_are_authorized_with_the_upload_creation_headers(
    users, key, header, value, user, effect, operator
):
    bucket = users.make_bucket()
    path, wanted = f"{bucket}/k", "b c" if "=" in value else value
    _, earlier, _ = upload_a_part(users, "main", path, {})
    set_policy(users, bucket, effect, "PutObject", {operator: {key: wanted}})
    assert users.ask(user, "POST", f"{path}?uploads").error == DENIED
    for upload in (earlier, f"{path}?uploadId=none"):
        assert users.ask(user, "PUT", f"{upload}&partNumber=2", b"x").error == DENIED
    completion = upload_a_part(users, user, path, {header: value})
    assert [users.ask(user, *completion).status for _ in range(2)] == [200, 200]
    assert users.ask(user, "GET", path).body == b"part"


def test_policy_requires_a_condition_only_for_object_creation(users):
    bucket, absent = users.make_bucket(), {"If-None-Match": "*"}
    conditions = (
        {"Null": {"s3:if-none-match": False}},
        {"Bool": {"s3:ObjectCreationOperation": False}},
    )
    set_policy(users, bucket, "Allow", "PutObject", *conditions)
    for request in (("PUT", f"{bucket}/a", b"x"), upload_a_part(users, "alt", f"{bucket}/b", {})):
        assert users.ask("alt", *request).error == DENIED
        assert users.ask("alt", *request, absent).status == 200


def test_a_policy_sees_the_etag_of_each_object_in_a_bulk_delete(users):
    bucket = users.make_bucket()
    etags = [users.ask("main", "PUT", f"{bucket}/{key}").headers["etag"] for key in "abc"]
    set_policy(users, bucket, "Deny", "DeleteObject", {"Null": {"s3:if-match": True}})
    tag = f"<ETag>{etags[0]}</ETag>"
    listed = (f"<Object><Key>{key}</Key>{tag * (key != 'b')}</Object>" for key in "abc")
    body = f"<Delete>{''.join(listed)}</Delete>".encode()
    digest = {"Content-MD5": base64.b64encode(hashlib.md5(body).digest()).decode()}
    answer = users.ask("main", "POST", f"{bucket}?delete", body, digest)
    assert (answer.texts("Deleted/Key"), answer.texts("Error/Code")) == (["a", "c"], [DENIED[1]])


def test_a_policy_sees_the_lock_in_the_body_of_a_request(users):
    bucket = users.make_bucket(x_amz_bucket_object_lock_enabled="true")
    path = f"{bucket}/k"
    users.ask("main", "PUT", path)
    now = datetime.fromisoformat(users.ask("main", "GET", bucket).text("Contents/LastModified"))

    def retain(mode, days, claimed=None):
        until = (now + timedelta(days)).astimezone(UTC).isoformat()
        body = (
            f"<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>"
        )
        return users.ask("main", "PUT", f"{path}?retention", body.encode(), claimed).status

    long = {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": 10}}
    strict = {"StringEquals": {"s3:object-lock-mode": "COMPLIANCE"}}
    set_policy(users, bucket, "Deny", "PutObjectRetention", long, strict)
    assert retain("COMPLIANCE", 1, {"x-amz-object-lock-mode": "GOVERNANCE"}) == 403
    assert [retain("GOVERNANCE", days) for days in (10.5, 10)] == [403, 200]
    ended = {"StringEquals": {"s3:object-lock-legal-hold": "OFF"}}
    set_policy(users, bucket, "Deny", "PutObjectLegalHold", ended)
    for state, status in (("ON", 200), ("OFF", 403)):
        body = f"<LegalHold><Status>{state}</Status></LegalHold>".encode()
        assert users.ask("main", "PUT", f"{path}?legal-hold", body).status == status
