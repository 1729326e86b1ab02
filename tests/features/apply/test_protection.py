"""Tests of the locks, keys, warnings, foreseen refusals and exports of `dynamo apply`."""

import json
from typing import Any

import pytest
import yaml

from dynamo.features.access.rules.entries import KeyPolicy
from tests.features.apply.application import PLAIN, SECRET, Application, list_writes
from tests.support.s3_commands import CommandedS3Cluster

pytestmark = pytest.mark.long

PUBLIC = '{Statement: [{Effect: Allow, Principal: "*", Action: "s3:GetObject", Resource: "*"}]}'
OFFICE = PUBLIC.replace("}]}", ", Condition: {IpAddress: {aws:SourceIp: 10.0.0.0/8}}}]}")
EXPIRY = "lifecycle: [{ID: old, Status: Enabled, Filter: {}, Expiration: {Days: %d}}]"
LEGAL = (
    "lifecycle: [{ID: legal, Status: Enabled, Filter: {Prefix: legal/}, "
    "NoncurrentVersionExpiration: {NoncurrentDays: 3650}}]"
)


def bucket(settings: str) -> str:
    return f"buckets: {{BUCKET: {{{settings}}}}}\n"


def key(settings: str) -> str:
    return f"keys: {{KEY: {{secret_env: APP_SECRET, {settings}}}}}\n"


def read_settings(app: Application) -> Any:
    return app.cluster.read(app.fill("/v1/buckets/BUCKET/settings"))


def assert_refused(app: Application, text: str, message: str, options: str = "") -> None:
    for mode in ("--dry-run", ""):
        assert app.fill(message) in app.apply(text, f"{mode} {options}", status=1).stderr
        assert list_writes(app.cluster) == []


@pytest.fixture
def app() -> Application:
    """Warnings and exports concern the whole cluster, so no test shares it."""
    return Application(CommandedS3Cluster(1))


@pytest.mark.parametrize(
    ("earlier", "text", "message"),
    [
        (bucket(""), bucket(f"versioning: on, keep_old: 2d, {LEGAL}"), "old versions does so"),
        (bucket("versioning: on"), bucket("versioning: paused, keep_old: 30d"), "is not on"),
        (bucket(f"versioning: on, {LEGAL}"), bucket("keep_old: 30d"), "'legal'"),
        (
            bucket(f"versioning: on, keep_old: 30d, {EXPIRY % 9}"),
            bucket(EXPIRY % 9),
            "removes `keep_old: 30d`",
        ),
        (bucket(EXPIRY % 90), bucket(EXPIRY % 9), "after 9 days instead of after 90 days"),
        (bucket(""), bucket("n: 1"), "1 replica of each file"),
        (bucket(""), key("read: [BUCKET//customer-1/]"), "begin with a slash"),
        (bucket("public: read"), bucket("max: 1GB"), "BUCKET stays public"),
        (bucket(f"policy: {PUBLIC}"), bucket("max: 1GB"), "public policy of BUCKET"),
        (bucket(f"policy: {PUBLIC}"), "buckets: {other: }", "stay public: BUCKET."),
        (bucket(""), bucket(f"policy: {OFFICE}"), "without a key, depending on aws:sourceip"),
        (bucket(f"policy: {OFFICE}"), bucket("max: 1GB"), "still gives anonymous clients access"),
        (bucket(f"policy: {OFFICE}"), "buckets: {other: }", "stay public: BUCKET."),
        (PLAIN, bucket("max: 1GB"), "stay valid: KEY."),
        (key("expires: 2999-01-01"), key("expires: never"), "valid for longer"),
        (
            key('policy: {Statement: {Effect: Deny, Action: "*", Resource: "*"}}'),
            key("policy: none"),
            "more requests may be allowed",
        ),
    ],
)
def test_warning_stops_only_a_strict_run(app, earlier, text, message) -> None:
    app.apply(earlier)
    assert_refused(app, text, message, "--strict")
    result = app.apply(text, "--json")
    report = json.loads(result.stdout)
    assert report["changes"]
    assert result.stderr.count(app.fill(message)) == 1
    assert any(app.fill(message) in warning for warning in report["warnings"])


def test_strict_run_accepts_a_file_that_names_everything(app) -> None:
    app.apply(PLAIN, "--strict")
    text = bucket("public: read, website: {}") + key("revoked: true")
    app.apply(text)
    assert app.apply(text, "--strict").output == "The cluster matches the file.\n"


def test_strict_run_only_warns_of_an_origin_that_no_browser_sends(app) -> None:
    rule = "{AllowedOrigins: [https://a.test, https://a.test/], AllowedMethods: [GET]}"
    result = app.apply(bucket(f"conflicts: latest, cors: [{rule}]"), "--strict")
    assert "No browser sends the origin 'https://a.test/'" in result.stderr


def test_json_has_whole_lifecycle_rules_and_their_summary_apart(app) -> None:
    app.apply(bucket(EXPIRY % 90))
    (change,) = json.loads(app.apply(bucket(EXPIRY % 9), "--json").stdout)["changes"]
    title, old_rule, new_rule = change["change"].split("\n")
    assert title == "set lifecycle"
    assert json.loads(old_rule.removeprefix("  - "))["Expiration"] == {"Days": 90}
    assert json.loads(new_rule.removeprefix("  + "))["Expiration"] == {"Days": 9}
    assert change["summary"].endswith("expiry 90 d -> 9 d")


def test_run_prints_values_and_is_audited(app) -> None:
    app.apply(bucket(EXPIRY % 90) + key(""))
    text = bucket(f"{EXPIRY % 9}, policy: {PUBLIC}") + key("expires: 2999-01-01")
    assert "expiry 90 d -> 9 d" in app.apply(text).stdout
    app.cluster.cluster.pass_time(5)
    entries = app.cluster.read("/v1/audit")["entries"]
    changes = [change for entry in entries for change in entry.get("changes", ())]
    assert {"lifecycle", "policy", f"key {app.key} expires"} <= {c["setting"] for c in changes}
    assert "/v1/apply" not in json.dumps(entries)


def test_compliance_mode_is_confirmed_before_any_change(app) -> None:
    text = bucket("default_retention: {mode: compliance, years: 7}") + key("write: [BUCKET]")
    for options, status in (("--dry-run", 0), ("", 2), ("--force", 2)):
        output = app.apply(text, options, status).stderr
        assert "for 7 years" in output
        assert "--yes" in output
        assert list_writes(app.cluster) == []
    assert app.apply(text, "--yes").stderr.count("for 7 years") == 1
    app.assert_matches(text)
    answer = app.cluster.s3("PUT", f"/{app.bucket}/x", token=f"{app.key}.{SECRET}")
    assert not app.can("DELETE", f"/BUCKET/x?versionId={answer.headers['x-amz-version-id']}")
    app.apply(text.replace("7", "8"), status=2)
    assert_refused(app, bucket("object_lock: false"), "cannot be disabled")
    app.apply(bucket("default_retention: none"))
    assert (read_settings(app)["locks"], read_settings(app)["default_retention"]) == (True, None)


def test_block_is_foreseen_and_can_be_lifted_by_the_same_file(app) -> None:
    app.apply(bucket("public_access_block: true") + key("read: [BUCKET]"))
    assert_refused(app, bucket(f"policy: {PUBLIC}") + key("read: []"), "public access block")
    app.apply(bucket(f"policy: {PUBLIC}, public_access_block: false"))
    assert read_settings(app)["public_by_policy"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("buckets: {one: , two: , three: }", "The bucket three cannot"),
        (bucket("n: 2, code: 4+2"), "Raise n to 3"),
        (bucket("") + key(f"read: [BUCKET/{'x' * 399}/]").replace("KEY", "k" * 200), "too long"),
        (bucket("") + key(f"read: {[f'BUCKET/{n}/' for n in range(1001)]}"), "1000 grants"),
    ],
    ids=["buckets", "code", "prefix", "grants"],
)
def test_limit_of_the_cluster_is_foreseen(text, message) -> None:
    assert_refused(Application(CommandedS3Cluster(1, limits={"buckets": 2})), text, message)


def test_key_expires_is_extended_and_is_revoked(app) -> None:
    app.apply(PLAIN)
    for setting, is_valid in (
        ("expires: 1970-01-01", False),
        ("expires: 2999-01-01T01:00:00+01:00", True),
        ("expires: never", True),
        ("revoked: true, read: [gone]", False),
    ):
        app.apply(key(setting))
        app.assert_matches(key(setting))
        assert app.can("GET", "/BUCKET") == is_valid
    assert_refused(app, key("revoked: false"), "It was revoked.")


def make_named_key(app: Application, secret: str = SECRET) -> str:
    app.apply(bucket(""))
    return json.loads(app.run(f"key make KEY --write BUCKET --secret {secret} --json").stdout)["id"]


def list_rights(app: Application) -> dict[str, list[str]]:
    keys = (key for key in app.cluster.read("/v1/keys")["keys"] if key["name"] == app.key)
    return {key["id"]: [grant["right"] for grant in key["rights"]] for key in keys}


def test_entry_without_a_secret_manages_the_key_of_that_name(app) -> None:
    key_id = make_named_key(app)
    assert key_id in app.apply("keys: {KEY: {read: [BUCKET], write: []}}").stdout
    assert list_rights(app) == {key_id: ["read"]}
    app.apply(key("revoked: true"))
    assert list_rights(app) == {}


@pytest.mark.parametrize("secret", [SECRET, "another-secret"])
def test_entry_with_a_secret_creates_its_id_and_warns_of_the_namesake(app, secret) -> None:
    key_id = make_named_key(app, secret)
    assert key_id in app.apply(PLAIN).stderr
    assert app.can("GET", "/BUCKET")
    assert list_rights(app) == {key_id: ["write"], app.key: ["read"]}
    assert key_id in app.apply(key("revoked: true")).stderr
    assert list_rights(app) == {key_id: ["write"]}


def test_ambiguous_name_revokes_nothing(app) -> None:
    make_named_key(app)
    make_named_key(app)
    assert_refused(app, key("revoked: true"), "Several keys have the name")


def test_export_names_what_it_lacks_and_never_copies_a_key_without_its_policy(app) -> None:
    app.apply(PLAIN)
    app.run("bucket make '*'")
    app.run("key make odd --id odd --read 'BUCKET/a*' --raw-prefix --write '*'")
    assert app.cluster.s3("PUT", app.fill("/BUCKET?acl"), x_amz_acl="public-read").status == 200
    document = json.dumps({"Statement": [{"Effect": "Deny", "Action": "*", "Resource": "*"}]})
    keys = app.cluster.cluster.nodes["n1"].features.access.keys
    app.cluster.cluster.run(keys.set_policy(app.key, KeyPolicy((("restored", document),))))
    result = app.run("apply --export")
    for omission in ("bucket BUCKET: ACL", "key KEY: policy", "key odd: read, grants in"):
        assert app.fill(omission) in result.stderr
        assert app.fill(omission) in result.stdout
    entries = yaml.safe_load(result.stdout)["keys"]
    assert entries[app.key] == {"read": [app.bucket]}
    assert "write" not in entries["odd"]
    app.assert_matches(result.stdout)
    assert app.cluster.dynamo("apply --export --strict").exit_code == 1
    assert app.cluster.dynamo("apply --export store.yaml").exit_code == 2


@pytest.mark.parametrize("more", ["", ", versioning: off", f", {EXPIRY % 9}"])
def test_a_new_keep_old_needs_versioning(app, more) -> None:
    assert_refused(app, bucket(f"keep_old: 30d{more}"), "Add `versioning: on`.")
    app.apply(bucket("versioning: on, keep_old: 30d"))


def test_a_keep_old_that_exists_without_versioning_only_warns(app) -> None:
    app.apply(bucket(""))
    app.cluster.rest("PUT", app.fill("/v1/buckets/BUCKET/settings"), {"old_versions": {"days": 30}})
    assert "versioning is not on" in app.apply(bucket("keep_old: 30d")).stderr
