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


def assert_differs(app: Application, text: str, words: str) -> None:
    """No mode reports a match, and none removes what the file does not name."""
    for options, status in (("--check", 10), ("--dry-run", 1), ("--strict", 1), ("", 1)):
        output = app.apply(text, options, status).output
        assert app.fill(words) in output
        assert "matches the file" not in output
        assert list_writes(app.cluster) == []
    check(app, app.run("apply --export").stdout, 0)


def make_policy(action: str, **principal: object) -> str:
    statement = {"Effect": "Allow", "Action": f"s3:{action}", "Resource": "*", **principal}
    return json.dumps({"Statement": [statement]})


def bucket(settings: str) -> str:
    return f"buckets: {{BUCKET: {{{settings}}}}}\n"


@pytest.mark.parametrize(
    ("level", "action"), [("no", "GetObject"), ("read", "ListBucket"), ("list", "PutObject")]
)
def test_a_policy_that_is_more_public_than_the_file_is_a_difference(level, action) -> None:
    app = Application(CommandedS3Cluster(1))
    policy = make_policy(action, Principal="*")
    app.apply(bucket(f"public: {level}, policy: {policy}"))
    assert_differs(app, bucket(f"public: {level}"), "Declare it, or write `policy: none`.")
    assert "1 change made." in app.apply(bucket(f"public: {level}, max: 1GB"), status=1).stderr
    app.assert_matches(bucket(f"public: {level}, policy: {policy}"))
    app.apply(bucket(f"public: {level}, policy: none"))


def test_a_policy_within_the_declared_level_or_under_a_block_is_no_difference() -> None:
    app = Application(CommandedS3Cluster(1))
    app.apply(bucket(f"public: read, policy: {make_policy('GetObject', Principal='*')}"))
    check(app, bucket("public: read"), 0)
    app.apply(bucket("public: no, public_access_block: true"))


@pytest.mark.parametrize(
    ("level", "acl"),
    [("no", "public-read"), ("read", "public-read"), ("list", "public-read-write")],
)
def test_an_acl_that_is_more_public_than_the_file_is_a_difference(level, acl) -> None:
    app = Application(CommandedS3Cluster(1))
    app.apply(bucket(f"public: {level}"))
    assert app.cluster.s3("PUT", app.fill("/BUCKET?acl"), x_amz_acl=acl).status == 200
    assert_differs(app, bucket(f"public: {level}"), "IgnorePublicAcls")
    if acl == "public-read":
        app.apply(bucket("public: list"))
    app.apply(bucket(f"public: {level}, public_access_block: {{IgnorePublicAcls: true}}"))


def test_no_bucket_is_private_while_access_is_open() -> None:
    app = Application(CommandedS3Cluster(1, access="open"))
    app.apply(bucket(""))
    assert_differs(app, bucket("public: no"), "`access: keys`")


@pytest.mark.parametrize(
    ("declared", "grant"),
    [
        ("read: [BUCKET]", "owner BUCKET"),
        ("read: [BUCKET]", "write *"),
        ("read: ['*']", "write BUCKET/a/"),
        ("write: [BUCKET]", "owner BUCKET"),
    ],
)
def test_a_wider_grant_is_a_difference(declared, grant) -> None:
    app = Application(CommandedS3Cluster(1))
    text = PLAIN.replace("read: [BUCKET]", declared)
    app.apply(text)
    right, place = grant.split()
    app.apply(f"keys: {{KEY: {{{right}: ['{place}']}}}}")
    assert_differs(app, text, f"because it has {grant}")
    app.apply(text.replace(declared, f"{declared}, {right}: []"))


def test_a_reader_that_has_created_its_bucket_is_a_difference() -> None:
    app = Application(CommandedS3Cluster(1))
    app.apply("keys: {KEY: {secret_env: APP_SECRET, create_buckets: true}}")
    assert app.can("PUT", "/BUCKET")
    app.apply(PLAIN, status=1)
    assert_differs(app, PLAIN, "That cannot be removed")
    app.assert_matches(PLAIN.replace("read:", "owner: [BUCKET], read:"))


@pytest.mark.parametrize("holder", ["key", "bucket"])
def test_an_undeclared_policy_that_lets_a_reader_write_is_a_difference(holder) -> None:
    app = Application(CommandedS3Cluster(1))
    app.apply(PLAIN)
    command = "key policy KEY -" if holder == "key" else "bucket policy BUCKET -"
    principal = {} if holder == "key" else {"Principal": {"AWS": app.key}}
    app.run(command, make_policy("GetObject", **principal))
    check(app, PLAIN, 0)
    app.run(command, make_policy("PutObject", **principal))
    assert_differs(app, PLAIN, "policy lets it write BUCKET/.")


def test_a_policy_counts_without_naming_the_reader_and_without_an_entry_of_its_bucket() -> None:
    app = Application(CommandedS3Cluster(1))
    app.apply(PLAIN)
    condition = {"StringEquals": {"aws:username": app.key}}
    app.run("bucket policy BUCKET -", make_policy("PutObject", Principal="*", Condition=condition))
    for text in (PLAIN, "keys: {KEY: {read: [BUCKET]}}", "keys: {KEY: {read: ['*']}}"):
        app.apply(text, status=1)
        assert_differs(app, text, "policy lets it write BUCKET/.")


def test_a_blocked_public_policy_gives_a_reader_nothing() -> None:
    app = Application(CommandedS3Cluster(1))
    app.apply(bucket(f"policy: {make_policy('GetObject', Principal='*')}"))
    key = "keys: {KEY: {secret_env: APP_SECRET, read: [BUCKET/in/]}}"
    assert "lets it read" in app.apply(key, status=1).stderr
    app.apply(bucket("public_access_block: true") + key)
    check(app, key, 0)


@pytest.mark.parametrize(
    "grantee", ["id=KEY", "uri=http://acs.amazonaws.com/groups/global/AuthenticatedUsers"]
)
def test_an_acl_that_lets_a_reader_write_is_a_difference(grantee) -> None:
    app = Application(CommandedS3Cluster(1))
    app.apply(PLAIN)
    path = app.fill("/BUCKET?acl")
    assert app.cluster.s3("PUT", path, x_amz_grant_write=app.fill(grantee)).status == 200
    assert_differs(app, PLAIN, "The ACL of BUCKET grants it WRITE.")
    assert app.cluster.s3("PUT", path, x_amz_acl="private").status == 200
    check(app, PLAIN, 0)


@pytest.mark.parametrize(
    ("settings", "declared"),
    [
        ({"expiry": [{"days": 1}]}, "lifecycle: none"),
        ({"old_versions": {"days": 1}}, "keep_old: 1d"),
    ],
)
def test_a_strict_run_sees_undeclared_expiry(settings, declared) -> None:
    app = Application(CommandedS3Cluster(1))
    text = bucket("versioning: on")
    app.apply(text)
    assert app.cluster.rest("PUT", app.fill("/v1/buckets/BUCKET/settings"), settings).status == 200
    assert "add --strict" in check(app, text, 0)
    assert "Lifecycle rules that the file does not name" in check(app, text, 10, "--strict")
    app.apply(text, "--strict", 1)
    app.apply(bucket(f"versioning: on, {declared}"), "--strict")
