"""Each setting needs the permission of its S3 operation, also beside another setting."""

import json

import pytest

from dynamo.api.settings import SettingsChange
from dynamo.errors import AccessDenied
from dynamo.features.access.enforced_access import EnforcedRequestAccess
from tests.support.cluster import API_PORT
from tests.support.s3_commands import CommandedS3Cluster

PATH = "/v1/buckets/box/settings"


def make_statement(effect: str, *actions: str) -> dict[str, object]:
    names = [f"s3:{action}" for action in actions]
    return {"Effect": effect, "Action": names, "Resource": "arn:aws:s3:::box"}


DENY_ALL = json.dumps({"Statement": make_statement("Deny", "*") | {"Principal": "*"}})
CHANGES = [
    ("versioning", "on", "PutBucketVersioning"),
    ("old_versions", None, "PutLifecycleConfiguration"),
    ("expiry", [], "PutLifecycleConfiguration"),
    ("lifecycle", {"Rules": []}, "PutLifecycleConfiguration"),
    ("cors", [], "PutBucketCORS"),
    ("encryption", False, "PutEncryptionConfiguration"),
    ("website", None, "PutBucketWebsite"),
    ("policy", DENY_ALL, "PutBucketPolicy"),
    ("policy", None, "DeleteBucketPolicy"),
    ("locks", False, "PutBucketObjectLockConfiguration"),
    ("default_retention", None, "PutBucketObjectLockConfiguration"),
    ("public_access_block", None, "PutBucketPublicAccessBlock"),
    ("tags", {}, "PutBucketTagging"),
]
BASIC_READS = ("GetLifecycleConfiguration", "GetBucketCORS", "GetEncryptionConfiguration")
OPTIONAL_READS = {
    "policy": "GetBucketPolicy",
    "public_access_block": "GetBucketPublicAccessBlock",
    "tags": "GetBucketTagging",
    "acl_grants": "GetBucketAcl",
    "ownership": "GetBucketOwnershipControls",
}
READS = {
    **{action: {field} for field, action in OPTIONAL_READS.items()},
    "GetBucketPublicAccessBlock": {"public_access_block", "public_blocked"},
    "GetBucketPolicyStatus": {"public_by_policy"},
    "GetBucketVersioning": {"versioning"},
    "GetBucketObjectLockConfiguration": {"locks", "default_retention"},
    "GetLifecycleConfiguration": {"lifecycle", "old_versions", "expiry", "other_rules"},
    "GetEncryptionConfiguration": {"encryption"},
    "GetBucketCORS": {"cors"},
    "GetBucketWebsite": {"website"},
}
ALL_FIELDS = {"replication", "default_n"}.union(*READS.values())


@pytest.fixture
def node() -> CommandedS3Cluster:
    node = CommandedS3Cluster(1)
    assert node.s3("PUT", "/box").status == 200
    return node


def make_key(node, *allowed: str, denied: str = "") -> str:
    statements = [make_statement("Allow", *allowed)]
    if denied:
        statements.append(make_statement("Deny", denied))
    key = node.make_key("user", create_buckets=False, policy=json.dumps({"Statement": statements}))
    return f"{key['id']}.{key['secret']}"


def test_every_field_of_a_change_is_tested():
    assert {name for name, _, _ in CHANGES} == set(SettingsChange.__struct_fields__) - {"dry_run"}


def test_a_change_needs_exactly_its_own_permission(node):
    for name, value, action in CHANGES:
        answer = node.rest("PUT", PATH, {name: value, "dry_run": True}, make_key(node, action))
        assert (answer.status, json.loads(answer.body).keys() - {"warnings"}) == (200, {name})
        body = {"tags": {}, "cors": [], name: value}
        assert node.rest("PUT", PATH, body, make_key(node, "*", denied=action)).status == 403, name


def test_an_empty_change_needs_the_permissions_for_all_basic_settings(node):
    assert node.rest("PUT", PATH, {}, make_key(node, "Put*")).status == 200
    assert node.rest("PUT", PATH, {}, make_key(node, "*", denied="PutBucketCORS")).status == 403


def test_a_deny_of_its_deletion_keeps_a_website(node):
    key = make_key(node, "*", denied="DeleteBucketWebsite")
    assert node.rest("PUT", PATH, {"website": {}}, key).status == 200
    assert node.rest("PUT", PATH, {"website": None}, key).status == 403
    assert node.read(PATH)["website"]["index"] == "index.html"


def test_only_a_change_of_access_needs_a_permanent_key(node, monkeypatch):
    def refuse(access, activity):
        raise AccessDenied("access_denied", activity)

    key = make_key(node, "*")
    monkeypatch.setattr(EnforcedRequestAccess, "require_permanent_key", refuse)
    assert node.rest("PUT", PATH, {"tags": {}}, key).status == 200
    for body in ({"policy": None}, {"policy": DENY_ALL}, {"public_access_block": None}):
        answer = node.rest("PUT", PATH, body, key)
        assert (answer.status, b"change who has access" in answer.body) == (403, True)


def test_a_read_needs_the_basic_permissions_and_no_deny(node):
    for action in BASIC_READS:
        key = make_key(node, *(other for other in BASIC_READS if other != action))
        assert node.rest("GET", PATH, None, key).status == 403, action
    for action in ("GetBucketVersioning", "GetBucketWebsite"):
        assert node.rest("GET", PATH, None, make_key(node, "*", denied=action)).status == 403


def test_a_read_omits_what_the_client_may_not_see(node):
    for name, action in OPTIONAL_READS.items():
        answer = node.rest("GET", PATH, None, make_key(node, *BASIC_READS, action))
        assert json.loads(answer.body).keys() & OPTIONAL_READS.keys() == {name}


def read_fields(node, key: str, query: str = "") -> set[str] | int:
    answer = node.rest("GET", PATH + query, None, key)
    return set(json.loads(answer.body)) if answer.status == 200 else answer.status


def test_a_selected_field_needs_exactly_its_own_permission(node):
    for action, fields in READS.items():
        query = f"?only={','.join(fields)}"
        key = make_key(node, action)
        assert read_fields(node, key, query) == read_fields(node, key, "?only=readable") == fields
        other_key = make_key(node, "*", denied=action)
        assert (
            f"needs s3:{action}." in node.rest("GET", PATH + query, None, other_key).body.decode()
        )
        assert read_fields(node, other_key, "?only=readable") == ALL_FIELDS - fields


def test_the_basic_permissions_show_the_lock_unless_it_is_denied(node):
    assert read_fields(node, make_key(node, *BASIC_READS)) == ALL_FIELDS - OPTIONAL_READS.keys()
    for action in (
        "BucketObjectLockConfiguration",
        "BucketPolicyStatus",
        "BucketPublicAccessBlock",
    ):
        key = make_key(node, "*", denied=f"Get{action}")
        assert read_fields(node, key) == ALL_FIELDS - READS[f"Get{action}"]


def test_whoever_may_see_a_bucket_may_read_its_effective_replication(node):
    key = make_key(node, "ListBucket")
    assert read_fields(node, key, "?only=readable") == {"replication", "default_n"}


def test_a_client_without_any_permission_learns_nothing(node):
    key = make_key(node, "PutBucketTagging")
    for path in (PATH, f"{PATH}?only=readable", "/v1/buckets/absent/settings?only=readable"):
        assert json.loads(node.rest("GET", path, None, key).body)["code"] == "access_denied"
        assert json.loads(node.ask("GET", path, port=API_PORT).body)["code"] == "no_credentials"
    assert node.rest("GET", "/v1/buckets/absent/settings").status == 404


def test_of_all_grants_only_ownership_shows_all_settings(node):
    node.s3("PUT", "/other")
    for grant in ("--read box", "--write box", "--owner other", "--owner box"):
        key = node.succeed(f"key make user {grant}").stdout.strip()
        assert read_fields(node, key) == (ALL_FIELDS if grant == "--owner box" else 403), grant


def test_an_unknown_field_is_refused_with_the_choices(node):
    for only in ("", "lock", "tags,", "warnings"):
        answer = node.rest("GET", f"{PATH}?only={only}")
        assert (answer.status, b"versioning, locks" in answer.body) == (400, True)


def test_the_admin_can_read_and_remove_a_policy_that_denies_everything(node):
    assert node.rest("PUT", PATH, {"policy": DENY_ALL}).status == 200
    settings = node.read(PATH)
    assert json.loads(settings["policy"]) == json.loads(DENY_ALL)
    assert (settings["default_n"], settings["replication"]["n"]) == (3, 1)
    assert node.rest("PUT", PATH, {"policy": None}).status == 200


def test_a_response_has_warnings_only_for_a_risky_change(node):
    assert json.loads(node.rest("PUT", PATH, {"tags": {}}).body) == {"tags": {}}
    answer = node.rest("PUT", PATH, {"expiry": [{"prefix": "", "days": 1}]})
    assert json.loads(answer.body)["warnings"]


def test_the_admin_can_remove_a_website_despite_a_deny(node):
    statement = make_statement("Deny", "DeleteBucketWebsite") | {"Principal": "*"}
    for body in (
        {"website": {}, "policy": json.dumps({"Statement": statement})},
        {"website": None},
    ):
        assert node.rest("PUT", PATH, body).status == 200


def test_the_route_takes_long_settings_but_no_parameters(node):
    tags = {str(number): "x" * 200 for number in range(30)}
    assert node.rest("PUT", PATH, {"tags": tags}).status == 200
    assert node.rest("GET", f"{PATH}?unknown=1").status == 400
