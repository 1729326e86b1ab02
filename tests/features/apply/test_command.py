"""Tests of `dynamo apply` against in-memory clusters."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynamo.cli.commands import apply as command
from dynamo.features.access.rules.entries import KeyPolicy
from tests.features.apply.application import PLAIN, SECRET, Application, is_write, list_writes
from tests.support.s3_commands import CommandedS3Cluster
from tests.support.sources import ROOT

GUARDED = """
buckets:
  BUCKET:
    public: read
    policy:
      Version: 2012-10-17
      Statement:
        - {Effect: Deny, Principal: {AWS: KEY}, Action: "s3:*", Resource: "arn:aws:s3:::BUCKET/a/*"}
keys:
  KEY:
    secret_env: APP_SECRET
    write: [BUCKET]
    policy:
      Version: 2012-10-17
      Statement:
        - {Effect: Allow, Action: "s3:PutObject", Resource: "arn:aws:s3:::BUCKET/*"}
        - {Effect: Deny, Action: "s3:PutObject", Resource: "arn:aws:s3:::BUCKET/b/*"}
"""
"""A file in which each kind of policy restricts what the others allow."""


@pytest.fixture(scope="module")
def cluster() -> CommandedS3Cluster:
    return CommandedS3Cluster()


@pytest.fixture
def app(cluster: CommandedS3Cluster) -> Iterator[Application]:
    yield Application(cluster)
    cluster.before_request = lambda *_: None
    cluster.is_reachable = True


def test_example_of_the_reference_gives_its_output_and_a_restricted_key(cluster) -> None:
    page = (ROOT / "docs/reference/apply.md").read_text()
    example = re.findall("(?s)```yaml\n(.*?)```", page)[0]
    first_output, second_output = re.findall(r"\$ dynamo apply app.yaml\n([^$`]*)", page)[:2]
    assert cluster.succeed("apply -", example, APP_SECRET=SECRET).output == first_output
    assert cluster.succeed("apply -", example, APP_SECRET=SECRET).output == second_output
    token = f"app.{SECRET}"
    answer = cluster.s3("PUT", "/uploads/tmp/x", token=token, If_None_Match="*")
    assert 'rule-id="expire-tmp"' in answer.headers["x-amz-expiration"]
    assert "x-amz-version-id" in answer.headers
    assert cluster.s3("GET", "/uploads?cors").texts("CORSRule/AllowedMethod") == ["GET", "PUT"]
    cluster.s3("PUT", "/elsewhere")
    assert cluster.s3("PUT", "/elsewhere/x", token=token).status == 403


def test_every_setting_is_stored_once_and_can_be_removed(app) -> None:
    text = """
    buckets:
      BUCKET:
        {n: 2, r: 1, w: quorum, max: 1 GiB, public: list, versioning: on, keep_old: 4w,
         encryption: yes, cors: [{AllowedOrigins: ["*"], AllowedMethods: [GET], MaxAgeSeconds: 0}],
         lifecycle: {Rules: [{Status: Enabled, Prefix: 2024, Expiration: {Date: 2031-01-01}}]},
         policy: {Statement: {Effect: Deny, Principal: "*", Action: "*", Resource: "*"}}}
    """
    app.apply(text)
    app.assert_matches(text)
    settings = app.cluster.read(app.fill("/v1/buckets/BUCKET/settings"))
    assert settings["replication"] == {"n": 2, "r": 1, "w": 2, "quorum": "strict"}
    assert (settings["old_versions"]["days"], settings["other_rules"]) == (28, ["rule-1"])
    assert app.cluster.s3("GET", app.fill("/BUCKET?policy")).status == 200
    app.assert_matches("buckets: {BUCKET: {keep_old: 28d}}")
    text = """
    buckets:
      BUCKET: {n: default, r: default, max: none, public: no, versioning: off, encryption: no,
               cors: none, lifecycle: none, policy: none}
    """
    assert app.apply(text).stderr.endswith("\n9 changes made.\n")
    app.assert_matches(text)


def test_dry_run_prints_the_differences_and_writes_nothing(app) -> None:
    lifecycle = "buckets: {BUCKET: {lifecycle: {Rules: [{Status: Enabled, Filter: {}, %s}]}}}"
    app.apply(lifecycle % "Expiration: {Days: 7}")
    result = app.apply(lifecycle % "Expiration: {Days: 1}", "--dry-run")
    assert result.stdout == app.fill(
        "bucket BUCKET: set lifecycle\n  rule rule-1 (all files): expiry 7 d -> 1 d\n"
    )
    assert result.stderr.endswith("1 change would be made.\n")
    planned = json.loads(app.apply(GUARDED, "--dry-run --json").stdout)["changes"]
    assert list_writes(app.cluster) == []
    assert json.loads(app.apply(GUARDED, "--json").stdout)["changes"] == planned


@pytest.mark.long
def test_interrupted_run_exceeds_no_permission_and_can_be_repeated(cluster, app) -> None:
    app.apply(GUARDED)
    for write_count in range(len(list_writes(cluster))):
        app = Application(cluster)

        def interrupt(method: str, target: str, body: bytes, limit: int = write_count) -> None:
            if is_write(method, body) and len(list_writes(cluster)) == limit:
                raise KeyboardInterrupt

        cluster.before_request = interrupt
        app.apply(GUARDED, status=1)
        cluster.before_request = lambda *_: None
        assert not app.can("PUT", "/BUCKET/a/x")
        assert not app.can("PUT", "/BUCKET/b/x")
        app.apply(GUARDED)
        assert [app.can("PUT", f"/BUCKET/{folder}/x") for folder in "abc"] == [False, False, True]
        app.assert_matches(GUARDED)


def test_revoked_key_stays_revoked_and_the_rest_is_applied(app) -> None:
    app.apply(PLAIN)
    app.run("key rm KEY --yes")
    result = app.apply(PLAIN.replace("BUCKET: ", "BUCKET: {max: 1GB}"), status=1)
    assert app.fill("input:2: The key KEY is left as it is. It was revoked.") in result.stderr
    assert list_writes(app.cluster) == [app.fill("/v1/buckets/BUCKET")]
    assert not app.can("GET", "/BUCKET")


def test_key_that_is_revoked_after_the_plan_stays_revoked(app) -> None:
    def create_and_revoke(method: str, target: str, body: bytes) -> None:
        if is_write(method, body) and target == "/v1/keys":
            app.cluster.make_key("", id=app.key)
            assert app.cluster.rest("DELETE", f"/v1/keys/{app.key}").status == 200

    app.cluster.before_request = create_and_revoke
    assert "It was revoked." in app.apply(PLAIN, status=1).stderr
    assert not app.can("GET", "/BUCKET")


def test_node_that_missed_a_key_and_its_revocation_does_not_revive_it() -> None:
    app = Application(CommandedS3Cluster())
    nodes = app.cluster.cluster
    nodes.cut("n1")
    keys = nodes.nodes["n2"].features.access.keys
    nodes.run(keys.make("", None, create_buckets=False, key_id=app.key, secret=SECRET))
    nodes.run(keys.revoke(app.key))
    nodes.heal()
    assert "It was revoked." in app.apply(PLAIN, status=1).stderr


def test_rotation_stays_and_the_advice_restores_the_match(app) -> None:
    app.apply(PLAIN)
    app.run("key rotate KEY --secret the-newer-secret --overlap 1h")
    result = app.apply(PLAIN.replace("read:", "write:"), status=1)
    assert list_writes(app.cluster) == []
    assert app.can("GET", "/BUCKET", "the-newer-secret")
    app.apply("keys: {KEY: {write: [BUCKET]}}")
    assert app.can("PUT", "/BUCKET/x", "the-newer-secret")
    app.run(re.findall("`dynamo (.*)`", result.stderr)[0] + " --yes", SECRET)
    app.assert_matches(PLAIN.replace("read:", "write: [BUCKET], read:"))


def test_list_of_grants_is_complete_only_for_the_buckets_of_the_file(app) -> None:
    app.apply(PLAIN)
    app.run("bucket make BUCKET-other")
    app.run(
        "key allow KEY --read '*' --read BUCKET/a --read BUCKET-other --write BUCKET --raw-prefix"
    )
    result = app.apply(PLAIN.replace("[BUCKET]", "[BUCKET/a, {raw_prefix: BUCKET/b c&d}]"), "", 1)
    assert app.grants() == [
        *("read BUCKET-other/", "read BUCKET/a", "read BUCKET/b c&d", "write BUCKET/")
    ]
    assert all(app.fill(text) in result.stderr for text in ("read BUCKET-other/", "write BUCKET/"))
    app.apply("keys: {KEY: {read: []}}")
    assert app.grants() == ["write BUCKET/"]


def test_key_with_another_secret_gains_nothing_from_a_changed_bucket_policy(app) -> None:
    app.apply(GUARDED)
    app.run("key rotate KEY --secret the-newer-secret --yes")
    text = "buckets: {BUCKET: {policy: none}}\nkeys: {KEY: {secret_env: APP_SECRET, %s}}"
    for restriction in ("write: [BUCKET/c/]", "policy: none"):
        assert "No bucket policy can change" in app.apply(text % restriction, status=1).stderr
        assert not app.can("PUT", "/BUCKET/a/x", "the-newer-secret")


@pytest.mark.parametrize(
    "actions",
    [
        "NoncurrentVersionExpiration: {NoncurrentDays: 1}, Expiration: {Days: 900}",
        "NoncurrentVersionExpiration: {NewerNoncurrentVersions: 1}",
    ],
)
def test_keep_old_is_not_promised_while_another_rule_deletes_versions(app, actions) -> None:
    text = "buckets: {BUCKET: {versioning: on, lifecycle: [{Status: Enabled, Filter: %s, %s}]%s}}"
    app.apply(text % ("{}", actions, ", keep_old: 30d"), status=2)
    app.apply(text % ("{}", actions, ""))
    for retention in ("always", "30d"):
        result = app.apply(f"buckets: {{BUCKET: {{keep_old: {retention}}}}}", status=1)
        assert "'rule-1' deletes old versions sooner" in result.stderr
        assert "'rule-1' deletes" in app.run(f"bucket set BUCKET --keep-old {retention}").stderr
        assert "see lifecycle" in app.run("bucket show BUCKET").stdout
    app.apply(text % ("{Prefix: tmp/}", actions, ", keep_old: 30d"))
    assert "of some files" in app.apply("buckets: {BUCKET: {keep_old: 30d}}").stderr


def test_creator_of_a_bucket_stays_its_owner(app) -> None:
    app.apply("keys: {KEY: {secret_env: APP_SECRET, create_buckets: true}}")
    assert app.can("PUT", "/BUCKET")
    app.assert_matches("buckets: {BUCKET: }\nkeys: {KEY: {owner: []}}")
    app.assert_matches("keys: {KEY: {owner: []}}")
    assert "cannot change" in app.apply("keys: {KEY: {create_buckets: false}}", status=1).stderr


def test_settings_that_the_file_does_not_name_stay(app) -> None:
    app.apply(GUARDED)
    app.run("bucket set BUCKET --versioning on --keep-old 3d --max 1GB")
    app.assert_matches("buckets: {BUCKET: }\nkeys: {KEY: {secret_env: APP_SECRET}}")


def test_bucket_with_siblings_is_converted_only_by_force(app) -> None:
    app.run("bucket make BUCKET")
    assert "keeps siblings" in app.apply("buckets: {BUCKET: }").stderr
    assert "bucket set" in app.apply("buckets: {BUCKET: {versioning: on}}", "--force", 1).stderr
    text = "buckets: {BUCKET-new: , BUCKET: {conflicts: latest, versioning: on}}"
    assert "add --force.\nNothing was changed." in app.apply(text, status=1).stderr
    assert list_writes(app.cluster) == []
    app.apply(text, "--force")
    assert app.cluster.read(app.fill("/v1/buckets/BUCKET/settings"))["versioning"] == "on"


def test_deleted_bucket_is_not_replaced_while_it_can_be_restored(app) -> None:
    app.apply(PLAIN)
    app.run("bucket rm BUCKET --yes")
    result = app.apply(PLAIN, status=1)
    assert list_writes(app.cluster) == []
    app.run(re.findall("`dynamo (.*)`", result.stderr)[0])
    app.assert_matches(PLAIN)
    app.run("bucket rm BUCKET --yes")
    app.apply(PLAIN, "--force")
    assert app.can("GET", "/BUCKET")


def test_less_safe_erasure_code_needs_force(app) -> None:
    text = "buckets: {BUCKET: {code: 2+1, code_after: 2h}}"
    assert "add --force" in app.apply(text, status=1).stderr
    app.apply(text, "--force")
    app.assert_matches(text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("keys: {KEY: {secret_env: APP_SECRET, read: [typo]}}", "There is no bucket typo."),
        ("buckets: {BUCKET: }\nkeys: {KEY: }", "input:2: There is no key"),
        ("buckets: {BUCKET: , Not_S3: }", "The name of a new S3 bucket has"),
        (GUARDED.replace("AWS: KEY", "AWS: nobody"), "input:5: The Principal nobody is not"),
    ],
)
def test_conflict_with_the_cluster_changes_nothing(app, text, message) -> None:
    assert message in app.apply(text, status=1).stderr
    assert list_writes(app.cluster) == []


def test_files_are_read_beside_the_declaration(app, tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(b"\xef\xbb\xbf00123456789\r\n\r\n")
    statement = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "*"}
    (tmp_path / "p.json").write_text(json.dumps({"Statement": statement}, indent="\t"), "utf-16")
    text = app.fill(
        "buckets:\n BUCKET:\nkeys:\n KEY:\n  secret_file: secret\n  policy_file: p.json\n"
    )
    (tmp_path / "app.yaml").write_text(text, "utf-8-sig", newline="\r\n")
    app.run(f"apply {tmp_path}/app.yaml")
    assert app.can("GET", "/BUCKET", "00123456789")


def test_invalid_file_sends_no_request(app) -> None:
    result = app.apply("buckets:\n  BUCKET:\n    versoning: true\n", status=2)
    assert result.stderr == "standard input:3: versoning is not a setting here. Use versioning.\n"
    assert app.cluster.requests == []


def test_access_key_cannot_apply(app) -> None:
    app.apply(PLAIN)
    assert (
        app.cluster.dynamo("apply -", "buckets: {abc: }", key=f"{app.key}.{SECRET}").exit_code == 4
    )


def test_run_ends_if_another_client_undoes_its_changes(app) -> None:
    def undo(method: str, target: str, body: bytes) -> None:
        if target == app.fill("/v1/buckets/BUCKET") and method == "GET":
            app.cluster.rest("PATCH", target, {"max_bytes": 1})

    app.cluster.before_request = undo
    assert "keeps changing" in app.apply("buckets: {BUCKET: {max: 2}}", status=1).stderr
    assert len(list_writes(app.cluster)) == command.PASSES_MAX


@pytest.mark.long
def test_run_waits_for_a_starting_cluster_but_not_forever(app) -> None:
    app.cluster.is_reachable = False
    started_at = app.cluster.reactor.seconds()
    app.apply(PLAIN, "--wait 20", status=1)
    assert 20 <= round(app.cluster.reactor.seconds() - started_at, 6) < 40
    app.cluster.reactor.callLater(30, setattr, app.cluster, "is_reachable", True)
    assert app.apply(PLAIN).stderr.count("Waiting for the cluster.") == 1
    assert app.can("GET", "/BUCKET")


def test_run_needs_a_majority_and_no_more() -> None:
    app = Application(CommandedS3Cluster())
    app.cluster.cluster.nodes["n3"].stop()
    app.apply(GUARDED)
    app.assert_matches(GUARDED)
    app.cluster.cluster.nodes["n2"].stop()
    app.apply(GUARDED, "--wait 0", status=75)


def test_open_access_is_named() -> None:
    app = Application(CommandedS3Cluster(1, access="open"))
    assert "restrict nobody" in app.apply(GUARDED).stderr
    app.assert_matches(GUARDED)


@pytest.mark.long
def test_each_bucket_and_key_costs_the_same_number_of_requests(cluster) -> None:
    def count_requests(size: int) -> int:
        names = [f"BUCKET-{number}" for number in range(size)]
        keys = (f"key-{name}: {{secret_env: APP_SECRET, read: [{name}]}}" for name in names)
        Application(cluster).apply(
            f"{{buckets: {{{': , '.join(names)}: }}, keys: {{{', '.join(keys)}}}}}"
        )
        return sum(target.startswith("/v1/") for _, target, _ in cluster.requests)

    assert count_requests(20) - count_requests(2) == 18 * 8


@pytest.mark.long
def test_command_does_not_import_twisted() -> None:
    script = "import sys, dynamo.cli.commands.apply; sys.exit('twisted' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0


def test_settings_that_override_public_are_named(app) -> None:
    app.apply("buckets: {BUCKET: }")
    assert app.cluster.s3("PUT", app.fill("/BUCKET?acl"), x_amz_acl="public-read").status == 200
    assert "still gives anonymous" in app.apply("buckets: {BUCKET: {public: no}}", "", 1).stderr
    block = (
        b"<PublicAccessBlockConfiguration><BlockPublicPolicy>true</BlockPublicPolicy>"
        b"<RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>"
    )
    assert app.cluster.s3("PUT", app.fill("/BUCKET?publicAccessBlock"), block).status == 200
    assert "`public` has no effect" in app.apply("buckets: {BUCKET: {public: list}}").stderr
    statement = '{Effect: Allow, Principal: "*", Action: "s3:GetObject", Resource: "*"}'
    text = f"buckets: {{BUCKET: {{policy: {{Statement: [{statement}]}}}}}}"
    assert "public access block" in app.apply(text, status=1).stderr


def test_imported_policy_is_replaced_together_with_a_bucket_policy(app) -> None:
    app.apply(PLAIN)
    node = app.cluster.cluster.nodes["n1"]
    document = json.dumps({"Statement": [{"Effect": "Deny", "Action": "*", "Resource": "*"}]})
    policy = KeyPolicy((("restored", document),))
    app.cluster.cluster.run(node.features.access.keys.set_policy(app.key, policy))
    app.assert_matches(PLAIN)
    app.apply(GUARDED)
    assert [app.can("PUT", f"/BUCKET/{folder}/x") for folder in "abc"] == [False, False, True]


def test_permission_to_observe_is_given_exported_and_taken_away(app) -> None:
    def can_observe() -> bool:
        return app.cluster.rest("GET", "/v1/cluster", token=f"{app.key}.{SECRET}").status == 200

    text = "keys: {KEY: {secret_env: APP_SECRET, observe: true}}"
    assert "allow observe" in app.apply(text).stdout
    assert can_observe()
    app.assert_matches(text)
    assert "observe: true" in app.run("apply --export").stdout
    assert "does not name: observe" in app.apply("keys: {KEY: }").stderr
    assert "disallow observe" in app.apply("keys: {KEY: {observe: false}}", "--dry-run").stdout
    assert can_observe()
    app.apply("keys: {KEY: {observe: false}}")
    assert not can_observe()
