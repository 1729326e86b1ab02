"""`dynamo apply --check` tells a difference from an error, and changes nothing."""

import json

import pytest

from tests.features.apply.application import PLAIN, SECRET, Application, list_writes
from tests.support.s3_commands import CommandedS3Cluster


def check(app: Application, text: str, status: int, options: str = "") -> str:
    output = app.apply(text, f"--check {options}", status).output
    assert list_writes(app.cluster) == []
    return output


def test_each_kind_of_difference_has_status_10() -> None:
    app = Application(CommandedS3Cluster(1))
    without_secret = PLAIN.replace("secret_env: APP_SECRET, ", "")
    assert f"bucket {app.bucket}: create" in check(app, PLAIN, 10)
    assert "There is no key" in check(app, without_secret, 10)
    app.apply(PLAIN)
    assert check(app, PLAIN, 0, "--strict") == "The cluster matches the file.\n"
    assert f"No secret was given to compare for {app.key}." in check(app, without_secret, 0)

    app.run("key make stranger")
    assert "add --strict" in check(app, PLAIN, 0)
    assert "stranger" in check(app, PLAIN, 10, "--strict")
    app.run("key rotate KEY --yes")
    assert "another secret" in check(app, PLAIN, 10)


@pytest.mark.parametrize("way", ["policy", "acl"])
def test_access_that_an_owner_has_shared_is_a_difference(way: str) -> None:
    app = Application(CommandedS3Cluster(1))
    text = PLAIN.replace("read:", "owner:")
    app.apply(text)
    app.run("key make guest --id guest --secret a-secret-of-the-guest")
    text = text.replace("keys: {", "keys: {guest: , ")
    check(app, text, 0, "--strict")
    statement = {"Effect": "Allow", "Principal": {"AWS": "guest"}, "Action": "s3:*"}
    policy = json.dumps({"Statement": [statement | {"Resource": f"arn:aws:s3:::{app.bucket}/*"}]})
    body, headers = policy.encode(), {}
    if way == "acl":
        body, headers = b"", {"x_amz_grant_read": "id=guest"}
    answer = app.cluster.s3("PUT", f"/{app.bucket}?{way}", body, f"{app.key}.{SECRET}", **headers)
    assert answer.status < 300
    assert way in check(app, text, 10, "--strict").lower()
    assert "add --strict" in check(app, text, 0)
    app.apply(text, "--strict")


def test_an_error_has_its_own_status() -> None:
    app = Application(CommandedS3Cluster(1))
    check(app, "buckets: [", 2)
    assert app.cluster.dynamo("apply --export --check").exit_code == 2
    app.cluster.is_reachable = False
    check(app, PLAIN, 1, "--wait 0")
