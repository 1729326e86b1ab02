"""A new grant covers what its spelling suggests, and a new key inherits nothing."""

import json

import pytest

from dynamo.kernel.model.bucket import BucketProperties
from tests.features.access.policies import allow, document, write_export
from tests.features.apply.application import SECRET, list_writes
from tests.support.s3_commands import CommandedS3Cluster

APP = f"app.{SECRET}"
FILE = "keys: {app: {read: [photos/a/, %s]}}"


@pytest.fixture
def store() -> CommandedS3Cluster:
    store = CommandedS3Cluster(1)
    store.succeed("bucket make photos --s3")
    store.succeed(f"key make app --id app --secret {SECRET} --create-buckets")
    return store


def list_prefixes(store: CommandedS3Cluster) -> list[str]:
    keys = store.read("/v1/keys")["keys"]
    grants = [grant for key in keys for grant in (*key["rights"], *key["in_all_buckets"])]
    return [grant["prefix"] for grant in grants if grant["prefix"]]


def list_notes(store: CommandedS3Cluster) -> list[str]:
    source = store.cluster.nodes["n1"].features.access.policy_problems
    return [problem.code for problem in source.problems()]


@pytest.mark.parametrize("command", ["key make other", "key allow app"])
@pytest.mark.parametrize("place", ["photos/customer-1", "*/customer-1", "photos/a/*"])
def test_command_refuses_a_raw_prefix_before_any_change(store, command, place):
    line = f"{command} --read photos/a/ --write '{place}'"
    result = store.dynamo(line)
    assert result.exit_code == 2
    assert f"write {place.removesuffix('/*')}/ instead" in result.stderr
    assert "--raw-prefix" in result.stderr
    assert list_writes(store) == []
    store.succeed(f"{line} --raw-prefix")
    assert place.partition("/")[2] in list_prefixes(store)


@pytest.mark.parametrize("path", ["/v1/buckets/photos/keys/app", "/v1/keys/app/rights"])
def test_node_refuses_a_raw_prefix_only_if_it_is_new(store, path):
    grant = {"right": "read", "prefix": "customer-1"}
    refusal = store.rest("PUT", path, grant)
    assert (refusal.status, json.loads(refusal.body)["code"]) == (400, "raw_prefix")
    assert (list_prefixes(store), list_notes(store)) == ([], [])
    assert store.rest("PUT", path, grant | {"raw_prefix": True}).status == 200
    assert store.rest("PUT", path, grant).status == 200
    assert store.rest("PUT", path, grant | {"right": "write"}).status == 400
    assert store.s3("GET", "/photos?prefix=customer-17/", token=APP).status == 200
    assert list_notes(store) == ["raw_prefix_grants"]


def test_commands_repeat_and_remove_a_stored_raw_prefix(store):
    store.succeed("key allow app --read photos/a1 --read '*/a2' --raw-prefix")
    store.succeed("key allow app --read photos/a1 --read '*/a2'")
    store.succeed(f"key make app --id app --secret {SECRET} --read photos/a1")
    store.succeed("key disallow app photos/a1")
    store.succeed("key disallow app '*/a2'")
    assert (list_prefixes(store), list_notes(store)) == ([], [])


def test_apply_needs_a_new_raw_prefix_marked_and_exports_it_so(store):
    result = store.dynamo("apply -", FILE % "photos/a1")
    assert result.exit_code == 1
    assert '{raw_prefix: "photos/a1"}' in result.stderr
    assert list_writes(store) == []
    store.succeed("apply -", FILE % '{raw_prefix: "photos/a1"}')
    assert "matches the file" in store.succeed("apply -", FILE % "photos/a1").stderr
    export = store.succeed("apply --export --strict").stdout
    empty = CommandedS3Cluster(1)
    secrets = {word: SECRET for word in export.split() if word.startswith("SECRET_OF_")}
    result = empty.dynamo("apply -", export, **secrets)
    assert result.exit_code == 0, result.output
    assert list_prefixes(empty) == ["a/", "a1"]
    store.succeed("apply -", FILE % "photos/a1/")
    assert list_prefixes(store) == ["a/", "a1/"]


def test_check_of_a_plan_refuses_an_unmarked_raw_prefix(store):
    step = {"bucket": "photos", "allow": {"key": "app", "right": "read", "prefix": "a1"}}
    report = json.loads(store.rest("POST", "/v1/apply/check", {"steps": [step]}).body)
    assert "photos/a10/" in report["refusals"][0]["detail"]


def test_id_of_a_revoked_key_needs_an_option(store):
    assert store.s3("PUT", "/sales", token=APP).status == 200
    store.succeed("key rm app --yes")
    refusal = store.rest("POST", "/v1/keys", {"id": "app", "secret": SECRET})
    assert (refusal.status, json.loads(refusal.body)["code"]) == (409, "key_revoked")
    line = f"key make new --id app --secret {SECRET}"
    result = store.dynamo(line)
    assert result.exit_code == 1
    assert "--reuse-id" in result.stderr
    assert "dynamo key rotate" in result.stderr
    assert store.s3("GET", "/sales", token=APP).status == 403
    assert "no permissions" not in store.succeed(f"{line} --reuse-id").stderr
    assert store.s3("GET", "/sales", token=APP).status == 200


@pytest.mark.parametrize("role", ["owner", "principal"])
def test_id_that_a_restored_bucket_names_needs_the_option_too(store, role):
    policy = document(allow("GetObject", "old/*", Principal={"AWS": "gone"}))
    properties = BucketProperties(owner="gone")
    if role == "principal":
        properties = BucketProperties().with_documents(1, {"policy": json.dumps(policy)})
    store.cluster.run(store.cluster.nodes["n1"].coordinator.create_bucket("old", properties))
    assert "the bucket 'old' still names it" in store.dynamo("key make new --id gone").stderr
    result = store.dynamo("apply -", "keys: {gone: {secret_env: APP_SECRET}}", APP_SECRET=SECRET)
    assert (result.exit_code, "A bucket still names" in result.stderr) == (1, True)
    store.succeed("key make other --id gon")
    store.succeed("key make new --id gone --reuse-id")


def restore_buckets(store: CommandedS3Cluster, *names: str) -> None:
    coordinator = store.cluster.nodes["n1"].coordinator
    for name in names:
        store.cluster.run(coordinator.create_bucket(name, BucketProperties(owner="gone")))


@pytest.mark.parametrize(
    ("buckets", "grants", "is_created"),
    [
        ("one: {}, two: {}", "", True),
        ("one: {}", "two/a/", True),
        ("", "'*'", True),
        ("one: {}", "photos", False),
        ("", "two", False),
    ],
)
def test_apply_returns_an_id_if_the_file_covers_its_buckets(store, buckets, grants, is_created):
    restore_buckets(store, "one", "two")
    text = f"buckets: {{{buckets}}}\nkeys: {{gone: {{secret_env: APP_SECRET, read: [{grants}]}}}}"
    result = store.dynamo("apply -", text, APP_SECRET=SECRET)
    is_wider = is_created and bool(grants)  # The declared reader owns these buckets again.
    assert result.exit_code == (0 if is_created and not is_wider else 1), result.output
    assert ("because it has owner two/" in result.output) == is_wider
    assert ("regain what the bucket two allows" in result.output) == is_created
    assert store.s3("GET", "/two", token=f"gone.{SECRET}").status == (200 if is_created else 403)


def test_apply_does_not_return_a_revoked_id(store):
    assert store.s3("PUT", "/sales", token=APP).status == 200
    store.succeed("key rm app --yes")
    text = "keys: {app: {secret_env: APP_SECRET, read: [sales]}}"
    assert "It was revoked" in store.dynamo("apply -", text, APP_SECRET=SECRET).stderr
    assert store.s3("GET", "/sales", token=APP).status == 403


def test_import_skips_an_id_that_a_restored_bucket_names_until_it_is_given_back(store, tmp_path):
    restore_buckets(store, "old")
    users = {name: {"secretKey": SECRET, "status": "enabled"} for name in ("gone", "fresh")}
    parts = ("policies", "groups", "svcaccts", "user_mappings", "group_mappings")
    write_export(tmp_path / "iam.zip", {"users": users} | {part: {} for part in parts})
    line = f"key import {tmp_path / 'iam.zip'} --yes"
    result = store.dynamo(line)
    assert (result.exit_code, "1 created, 1 failed" in result.stderr) == (1, True)
    assert store.s3("GET", "/old", token=f"gone.{SECRET}").status == 403
    store.succeed(result.stderr.partition("secret to `dynamo ")[2].partition("`")[0], SECRET)
    assert "1 unchanged, 1 updated" in store.dynamo(line).stderr
    assert store.s3("GET", "/old", token=f"gone.{SECRET}").status == 200
