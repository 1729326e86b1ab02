"""`dynamo bucket` needs only the permissions of what it reads or changes."""

import json

import pytest

from dynamo.errors import AccessDenied
from dynamo.features.access.enforced_access import EnforcedRequestAccess
from tests.features.access.policies import allow, deny, document
from tests.support.s3_commands import CommandedS3Cluster

GET_LOCK = "GetBucketObjectLockConfiguration"
PUT_LOCK = "PutBucketObjectLockConfiguration"
DENY_ALL = document(deny("*", "box", Principal="*"))


@pytest.fixture
def node() -> CommandedS3Cluster:
    node = CommandedS3Cluster(1)
    node.succeed("bucket make box --s3 --n 1")
    return node


def make_key(node, actions: str, *statements) -> str:
    policy = json.dumps(document(allow(actions, "box", "box/*", "new"), *statements))
    key = node.make_key("user", create_buckets=False, policy=policy)
    return f"{key['id']}.{key['secret']}"


def run(node, line: str, key: str, status: int = 0) -> str:
    result = node.dynamo(f"bucket {line}", json.dumps(DENY_ALL), key)
    assert result.exit_code == status, (line, result.output)
    return " ".join(result.output.split())


def test_each_subcommand_needs_exactly_its_own_permission(node):
    for line, actions in (
        ("make new", "CreateBucket"),
        ("show box", "GetBucketLocation"),
        ("set box --max 1GB", "PutBucketPolicy"),
        ("set box --code off", "PutBucketPolicy"),
        ("lock box --enable --yes", f"{PUT_LOCK} PutBucketVersioning"),
        ("set box --versioning on", "PutBucketVersioning"),
        ("set box --keep-old 3d", "PutLifecycleConfiguration"),
        ("lock box", GET_LOCK),
        ("lock box --mode governance --for 2d", PUT_LOCK),
        ("lock box --no-default", PUT_LOCK),
        ("policy box", "GetBucketPolicy"),
        ("policy box --remove", "DeleteBucketPolicy"),
    ):
        for action in actions.split():
            if action != "GetBucketLocation":  # Any use of a bucket lets a key see it.
                run(node, line, make_key(node, "*", deny(action, "*")), 4)
        run(node, line, make_key(node, actions))
    bucket = node.read("/v1/buckets/box")
    assert (bucket["max_bytes"], bucket["n"], bucket["conflicts"]) == (10**9, 1, "latest")
    run(node, "policy box -", make_key(node, "PutBucketPolicy"))


def test_a_key_may_delete_a_bucket_that_it_cannot_see(node):
    run(node, "rm box --yes", make_key(node, "DeleteBucket"), 4)
    run(node, "rm box --yes", make_key(node, "DeleteBucket DeleteObject DeleteObjectVersion"))
    assert node.rest("GET", "/v1/buckets/box").status == 404


def test_a_key_that_cannot_read_the_lock_is_asked_and_told_only_what_it_has_set(node):
    key = make_key(node, PUT_LOCK)
    assert "needs s3:PutBucketVersioning" in run(node, "lock box --enable --yes", key, 4)
    node.succeed("bucket lock box --mode governance --for 5d --yes")
    assert run(node, "lock box --enable", key) == "Object lock is on."
    assert "cannot be undone" in run(node, "lock box --mode compliance --for 1d", key, 2)
    assert f"needs s3:{GET_LOCK}" in run(node, "lock box", key, 4)


def test_show_has_a_row_only_for_what_the_key_may_read(node):
    node.succeed("bucket lock box --mode governance --for 5d --yes")
    key = make_key(node, f"ListBucket {GET_LOCK}")
    text = run(node, "show box", key)
    assert "object lock on, by default GOVERNANCE for 5 days" in text
    assert "may not read the bucket's other settings" in text
    assert [word for word in ("encryption", "website", "cors", "lifecycle") if word in text] == []
    assert json.loads(run(node, "show box --json", key))["settings"] is None
    text = run(node, "show box", make_key(node, "*", deny(GET_LOCK, "*")))
    assert ("encryption off" in text, "object lock" in text) == (True, False)


def test_an_owner_can_show_a_policy_that_denies_everything(node):
    key = node.succeed("key make owner --owner box").stdout.strip()
    run(node, "policy box -", key)
    assert json.loads(run(node, "policy box", key)) == DENY_ALL


def test_temporary_credentials_can_set_the_quota_of_a_public_bucket(node, monkeypatch):
    node.succeed("bucket set box --public read")
    require = EnforcedRequestAccess.require

    def require_without_sharing(access, action, *arguments):
        if action == "ShareBucket":
            raise AccessDenied("access_denied", "That needs a permanent access key.")
        require(access, action, *arguments)

    monkeypatch.setattr(EnforcedRequestAccess, "require", require_without_sharing)
    key = make_key(node, "PutBucketPolicy")
    run(node, "set box --max 1GB", key)
    run(node, "set box --public list", key, 4)
    bucket = node.read("/v1/buckets/box")
    assert (bucket["max_bytes"], bucket["public"]) == (10**9, "read")
