"""What a command prints is accepted back, and users' text stays text."""

import json

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.access.rules.bucket_policy import POLICY_BYTES_MAX
from dynamo.text.json_text import compact_json, format_json
from tests.features.access.policies import deny, document
from tests.features.bucket_settings.test_write_back import SETTINGS
from tests.support.s3_commands import CommandedS3Cluster

FORGED = "tmp\nkey contractor: revoke\n"
INVISIBLE = "ä\u202e\u200b\x85\xa0\u2028\x7f\U000e0041"


@pytest.fixture
def node() -> CommandedS3Cluster:
    node = CommandedS3Cluster(1)
    node.succeed("bucket make b --conflicts latest")
    node.succeed("key make app --id app --secret app-secret")
    return node


def put(node, path: str, body: object) -> None:
    answer = node.rest("PUT", f"/v1/buckets/b/{path}", body)
    assert answer.status < 300, answer.body


def make_rule(rule_id: str, prefix: str = "") -> dict[str, object]:
    rule = {"ID": rule_id, "Status": "Enabled", "Filter": {"Prefix": prefix}}
    return {"lifecycle": {"Rules": [rule | {"Expiration": {"Days": 3}}]}}


def make_policy(size: int, **more: str) -> str:
    """Return a policy without whitespace, of exactly `size` bytes."""
    statements = [deny("GetObject", f"b/{n}{INVISIBLE}", **more) for n in range(100)]
    padding = "x" * (size - len(compact_json(document(*statements) | {"Id": ""}).encode()))
    return compact_json(document(*statements) | {"Id": padding})


@pytest.mark.parametrize(
    ("command", "more"), [("bucket policy b", {"Principal": "*"}), ("key policy app", {})]
)
def test_a_printed_policy_is_accepted_up_to_the_limit(node, command, more):
    policy = make_policy(POLICY_BYTES_MAX, **more)
    node.succeed(f"{command} -", policy)
    for option in ("", "--json"):
        printed = node.succeed(f"{command} {option}").stdout
        assert len(printed) > POLICY_BYTES_MAX
        node.succeed(f"{command} --remove")
        node.succeed(f"{command} -", printed)
        assert json.loads(node.succeed(command).stdout) == json.loads(policy)
    result = node.dynamo(f"{command} -", make_policy(POLICY_BYTES_MAX + 1, **more))
    assert (result.exit_code, "at most 20480 bytes" in result.output) == (2, True)


def test_a_file_accepts_the_documents_that_commands_print(node, tmp_path):
    put(node, "settings", SETTINGS | {"public_access_block": {"ignore_public_acls": True}})
    settings = json.loads(node.succeed("bucket show b --json").stdout)["settings"]
    entries = [{name: settings[name]} for name in SETTINGS]
    for index, option in enumerate(("", "--json")):
        (path := tmp_path / str(index)).write_text(node.succeed(f"bucket policy b {option}").stdout)
        entries.append({"policy_file": str(path)})
    for entry in entries:
        result = node.succeed("apply -", json.dumps({"buckets": {"b": entry}}))
        assert result.stderr.endswith("The cluster matches the file.\n"), entry


def test_a_file_accepts_the_values_that_a_plan_has_removed(node):
    put(node, "settings", {"cors": [{"origins": ["https://ä.example"], "methods": ["GET"]}]})
    node.succeed("bucket set b --max 1500")
    export = node.succeed("apply --export").stdout
    lines = node.succeed("apply -", "buckets: {b: {cors: none, max: none}}").stdout.splitlines()
    quota = lines[0].removeprefix("bucket b: max ").removesuffix(" -> none")
    rule = lines[2].removeprefix("  - ")
    node.succeed("apply -", f"buckets: {{b: {{max: {quota}, cors: [{rule}]}}}}")
    assert node.succeed("apply --export").stdout == export


def test_bucket_set_accepts_the_versioning_that_show_prints(node):
    for state in ("on", "paused"):
        node.succeed(f"bucket set b --versioning {state}")
        assert f"versioning {state}" in " ".join(node.succeed("bucket show b").stdout.split())


def test_a_rule_or_a_grant_cannot_add_lines_to_a_plan(node):
    put(node, "settings", make_rule(FORGED, INVISIBLE))
    put(node, "keys/app", {"right": "read", "prefix": FORGED, "raw_prefix": True})
    text = "buckets: {b: {lifecycle: none}}\nkeys: {app: {read: []}}"
    escaped = r"tmp\nkey contractor: revoke\n"
    lines = [
        "bucket b: remove lifecycle",
        f"  rule {escaped} (prefix {format_json(INVISIBLE)}): expiry 3 d -> none",
        f"key app: disallow read b/{escaped}",
    ]
    changes = json.loads(node.succeed("apply - --dry-run --json", text).stdout)["changes"]
    assert changes[0]["summary"].split("\n") == ["remove lifecycle", lines[1]]
    assert node.succeed("apply - --dry-run", text).stdout.splitlines() == lines
    assert node.succeed("apply -", text).stdout.splitlines() == lines


def test_an_export_escapes_invisible_characters_and_keeps_them(node):
    settings = make_rule(FORGED + INVISIBLE, f"{INVISIBLE} \\" * 30)
    put(node, "settings", settings)
    put(node, "keys/app", {"right": "read", "prefix": INVISIBLE, "raw_prefix": True})
    export = node.succeed("apply --export --strict").stdout
    assert export.replace("\n", "").isprintable()
    assert "ä" in export
    assert yaml.safe_load(export)["buckets"]["b"]["lifecycle"] == settings["lifecycle"]
    assert node.succeed("apply -", export).stderr.endswith("The cluster matches the file.\n")


@given(st.text() | st.just("\ud800"))
def test_formatted_json_is_printable_and_means_the_same(text):
    assert format_json(text).isprintable()
    assert json.loads(format_json(text)) == json.loads(compact_json(text).encode()) == text
