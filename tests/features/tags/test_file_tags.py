"""The tags of a file under `/v1`, beside those of S3."""

import json

import pytest

from tests.support.cluster import API_PORT
from tests.support.s3_users import Users


@pytest.fixture(scope="module")
def users() -> Users:
    return Users()


def ask(users: Users, file: str, body: object = None, user: str = "main"):
    """Get or put the tags of `/BUCKET/KEY`. Return the status and the JSON."""
    _, bucket, key = file.split("/", 2)
    method, data = ("GET", b"") if body is None else ("PUT", json.dumps(body).encode())
    answer = users.ask(user, method, f"/v1/buckets/{bucket}/tags/{key}", data, port=API_PORT)
    return answer.status, json.loads(answer.body or b"null")


def test_both_apis_show_the_same_tags_and_the_content_stays(users: Users) -> None:
    file = f"{users.make_bucket()}/a/b"
    assert [ask(users, file, body)[0] for body in (None, {"tags": {}})] == [404, 404]
    users.ask("main", "PUT", file, b"text", {"x-amz-tagging": "stage=test"})
    assert ask(users, file)[1]["tags"] == {"stage": "test"}
    assert ask(users, file, {"tags": {"größe": "a b", "empty": ""}})[0] == 204
    assert users.ask("main", "GET", f"{file}?tagging").texts("TagSet/Tag/Key") == ["empty", "größe"]
    assert ask(users, file, {"tags": {"<b>": ""}})[1]["code"] == "invalid_tags"
    assert ask(users, file, {"tags": {}})[0] == 204
    assert (ask(users, file)[1]["tags"], users.ask("main", "GET", file).body) == ({}, b"text")


def test_a_change_does_not_undo_what_its_client_has_not_seen(users: Users) -> None:
    file = f"{users.make_bucket()}/a"
    users.ask("main", "PUT", file, b"text")
    seen = ask(users, file)[1]["seen"]
    assert [ask(users, file, {"tags": {n: ""}, "seen": seen})[0] for n in "ab"] == [204, 412]
    users.ask("main", "PUT", file, b"another text")
    assert ask(users, file, {"tags": {"c": ""}, "seen": seen})[0] == 412


def test_a_policy_sees_the_old_tags_and_the_new_ones(users: Users) -> None:
    bucket = users.make_bucket()
    every = {
        "Principal": {"AWS": users.keys["alt"]["id"]},
        "Resource": f"arn:aws:s3:::{bucket[1:]}/*",
        "Action": ["s3:GetObjectTagging", "s3:PutObjectTagging"],
    }
    rules = [every | {"Effect": "Allow"}] + [
        every | {"Effect": "Deny", "Condition": {"StringEquals": {f"s3:{kind}/level": "secret"}}}
        for kind in ("ExistingObjectTag", "RequestObjectTag")
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": rules}).encode()
    assert users.ask("main", "PUT", f"{bucket}?policy", policy).status == 204
    file, secret = f"{bucket}/a", {"tags": {"level": "secret"}}
    users.ask("main", "PUT", file, b"text")
    bodies = (None, {"tags": {"level": "open"}}, secret)
    assert [ask(users, file, body, "alt")[0] for body in bodies] == [200, 204, 403]
    ask(users, file, secret)
    assert [ask(users, file, body, "alt")[0] for body in bodies] == [403, 403, 403]
