"""Tests that the settings route treats policies and lifecycle rules as S3 does."""

import json

import pytest

from tests.support.s3_commands import CommandedS3Cluster

BLOCK = (
    b"<PublicAccessBlockConfiguration><BlockPublicPolicy>true</BlockPublicPolicy>"
    b"</PublicAccessBlockConfiguration>"
)


def make_policy(effect: str, action: str, **principal: object) -> str:
    return json.dumps(
        {"Statement": {"Effect": effect, "Action": action, "Resource": "*", **principal}}
    )


@pytest.fixture(scope="module")
def cluster() -> CommandedS3Cluster:
    running = CommandedS3Cluster(1)
    assert running.s3("PUT", "/box").status == 200
    assert running.s3("PUT", "/box?publicAccessBlock", BLOCK).status == 200
    return running


@pytest.mark.parametrize(
    ("policy", "status"),
    [
        (make_policy("Allow", "s3:GetObject", Principal="*"), 403),
        (make_policy("Allow", "s3:GetObject", Principal={"AWS": "nobody" * 200}), 400),
        (make_policy("Allow", "s3:GetObject", NotPrincipal="*"), 400),
        ("", 400),
    ],
)
def test_policy_that_s3_refuses_is_refused(cluster, policy, status) -> None:
    assert cluster.s3("PUT", "/box?policy", policy.encode()).status == status
    assert cluster.rest("PUT", "/v1/buckets/box/settings", {"policy": policy}).status == status


def test_owner_whose_policy_denies_bucket_policies_can_use_only_the_other_settings(cluster) -> None:
    key = cluster.make_key("owner", policy=make_policy("Deny", "s3:*BucketPolicy"))
    token = f"{key['id']}.{key['secret']}"
    assert cluster.s3("PUT", "/owned", token=token).status == 200
    path = "/v1/buckets/owned/settings"
    settings = json.loads(cluster.rest("GET", path, token=token).body)
    assert ("policy" in settings, "lifecycle" in settings) == (False, True)
    changes = [{"policy": make_policy("Deny", "s3:GetObject", Principal="*")}, {"policy": None}]
    changes += [{"lifecycle": {"Rules": []}}]
    assert [cluster.rest("PUT", path, body, token).status for body in changes] == [403, 403, 200]


def test_deny_keeps_a_website_in_both_apis_except_from_the_admin(cluster) -> None:
    key = cluster.make_key("webmaster")
    token = f"{key['id']}.{key['secret']}"
    assert cluster.s3("PUT", "/site", token=token).status == 200
    path = "/v1/buckets/site/settings"
    policy = make_policy("Deny", "s3:DeleteBucketWebsite", Principal="*")
    for body in ({"policy": policy}, {"website": {"index": "a.html"}}):
        assert cluster.rest("PUT", path, body, token).status == 200
    assert cluster.s3("DELETE", "/site?website", token=token).status == 403
    assert cluster.rest("PUT", path, {"website": None}, token).status == 403
    assert cluster.rest("PUT", path, {"website": None}).status == 200


def test_writer_can_set_neither(cluster) -> None:
    token = cluster.succeed("key make writer --write box --read box").stdout.strip()
    for body in ({"policy": None}, {"lifecycle": {"Rules": []}}):
        assert cluster.rest("PUT", "/v1/buckets/box/settings", body, token).status == 403


@pytest.mark.parametrize(
    "body",
    [{"lifecycle": {}}, {"lifecycle": {"Rules": [{}]}}, {"lifecycle": {"Rules": []}, "expiry": []}],
)
def test_invalid_lifecycle_is_refused(cluster, body) -> None:
    answer = cluster.rest("PUT", "/v1/buckets/box/settings", body)
    assert (answer.status, json.loads(answer.body)["code"]) == (400, "bad_settings")
