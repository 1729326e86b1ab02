"""Lists show whose a service account is, and changes of a MinIO user name or include them."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from click.testing import Result

from dynamo.api.keys import ServiceAccount
from dynamo.cli.keys.key_import import import_key
from dynamo.cli.keys.minio_export import make_root_key
from dynamo.client.node_client import NodeClient
from dynamo.client.node_list import NodeList
from dynamo.features.access.rules.entries import KeyPolicy, StoredKey
from dynamo.features.access.rules.identity_policy import evaluate_key_policy
from dynamo.features.access.rules.statements import PolicyRequest
from tests.cli.test_key_policies import export_of, key, outcomes, run_import, stored
from tests.features.access.policies import allow, deny, document
from tests.support.scripted_node import FakeTime, ScriptedNode, run_command

NAMES = "7QK2 (laptop), narrow"
OWN_FOLDER = document(allow("*", "photos/${aws:username}/*"))


@pytest.fixture
def export(store: ScriptedNode) -> dict[str, Any]:
    """Import the user ann with two accounts, and the user bob with one."""
    accounts: dict[str, Any] = {
        "7QK2": {"name": "laptop"},
        "narrow": {"sessionPolicy": OWN_FOLDER},
        "other": {"parent": "bob"},
    }
    parts = export_of(allow("*", "*"), **accounts)
    parts["users"]["bob"] = {"secretKey": "his secret", "status": "enabled"}
    assert set(outcomes(run_import(store, parts)).values()) == {"created"}
    return parts


def is_allowed(store: ScriptedNode, key_id: str, action: str, path: str) -> bool:
    """Evaluate the stored policy, because the test's node has open access."""
    found = stored(store)[key_id]["policy"]
    documents = tuple(found["documents"].items())
    policy = KeyPolicy(documents, found["session"] or "", found["minio_user"] or "")
    request = PolicyRequest(key_id, action, path, lambda _: ())
    return evaluate_key_policy(policy, request).verdict == "allow"


def apply(store: ScriptedNode, declaration: Any) -> Result:
    result = run_command("apply", "-", url=store.url, input=json.dumps(declaration))
    assert result.exit_code == 0, result.stderr
    return result


def test_lists_show_the_user_and_the_name(store: ScriptedNode, export: Any) -> None:
    header, *rows = key(store, "ls").stdout.splitlines()
    assert header.split() == ["NAME", "ID", "EXPIRES", "LAST", "USED", "PERMISSIONS"]
    listing = {row.split()[1]: row for row in rows}
    assert listing["7QK2"].endswith('policy own (service account "laptop" of ann)')
    assert listing["narrow"].endswith("limited by a session policy (service account of ann)")
    assert listing["ann"].endswith("policy own")
    assert 'own (service account "laptop" of ann)' in key(store, "import", "iam.zip").stdout


def test_an_account_keeps_its_user_without_the_imported_policy(store: ScriptedNode, export: Any):
    key(store, "policy", "7QK2", "--remove")
    assert stored(store)["7QK2"]["service_account"] == {"user": "ann", "name": "laptop"}


def test_a_stored_key_without_an_account_reveals_the_user_in_its_policy() -> None:
    fields = ["job", b"", None, False, "", b"", 0, KeyPolicy((), "", "ann"), False, b"secret"]
    old_key = msgspec.msgpack.decode(msgspec.msgpack.encode(fields), type=StoredKey)
    assert old_key.find_service_account("job") == ServiceAccount("ann")
    assert old_key.find_service_account("ann") is None


def test_yes_revokes_only_the_user_and_the_advice_works(store: ScriptedNode, export: Any) -> None:
    result = key(store, "rm", "ann", "--yes", "--json")
    assert json.loads(result.stdout)["service_accounts"] == ["7QK2", "narrow"]
    assert f"stay valid: {NAMES}. `dynamo key rm ann --service-accounts`" in result.stderr
    assert stored(store).keys() == {"7QK2", "narrow", "bob", "other"}
    again = key(store, "rm", "ann", "--yes")
    assert (again.exit_code != 0, NAMES in again.stderr) == (True, True)
    assert key(store, "rm", "ann", "--service-accounts").exit_code == 2
    assert key(store, "rm", "ann", "--service-accounts", "--yes").exit_code == 0
    assert stored(store).keys() == {"bob", "other"}


@pytest.mark.parametrize(
    ("options", "answers", "remaining"),
    [
        ((), "y\ny\n", set()),
        ((), "y\n\n", {"7QK2", "narrow"}),
        ((), "n\n", {"ann", "7QK2", "narrow"}),
        (("--service-accounts",), "y\n", set()),
    ],
)
def test_a_terminal_is_asked_about_the_accounts(
    store: ScriptedNode, export: Any, monkeypatch, options, answers, remaining
) -> None:
    terminal = SimpleNamespace(isatty=lambda: True)
    monkeypatch.setattr("dynamo.cli.support.session.sys", SimpleNamespace(stdin=terminal))
    result = key(store, "rm", "ann", *options, input=answers)
    assert (NAMES in result.stderr) == ("ann" not in remaining)
    assert stored(store).keys() == {"bob", "other", *remaining}


def test_a_new_policy_reaches_the_accounts_within_their_limits(store: ScriptedNode, export: Any):
    Path("policy.json").write_text(json.dumps(document(allow("GetObject", "photos/*"))))
    assert f"permissions: {NAMES}. To include" in key(store, "policy", "ann", "policy.json").stderr
    assert is_allowed(store, "7QK2", "PutObject", "photos/a")
    assert f"policies from MinIO: {NAMES}" in run_import(store, export).stderr

    assert key(store, "policy", "ann", "policy.json", "--service-accounts").exit_code == 0
    assert "policies from MinIO" not in run_import(store, export).stderr
    assert not is_allowed(store, "7QK2", "PutObject", "photos/a")
    assert is_allowed(store, "narrow", "GetObject", "photos/ann/a")
    assert not is_allowed(store, "narrow", "PutObject", "photos/ann/a")
    assert not is_allowed(store, "narrow", "GetObject", "photos/bob/a")

    assert key(store, "policy", "ann", "--remove", "--service-accounts").exit_code == 0
    run_import(store, export)
    assert not is_allowed(store, "7QK2", "GetObject", "photos/a")


def test_an_account_with_its_own_policy_is_not_widened(store: ScriptedNode, export: Any) -> None:
    key(store, "policy", "7QK2", "-", input=json.dumps(document(deny("*", "*"))))
    wide_policy = json.dumps(document(allow("GetObject", "*")))
    result = key(store, "policy", "ann", "-", "--service-accounts", input=wide_policy)
    assert (result.exit_code, "old permissions: 7QK2 (laptop)." in result.stderr) == (1, True)
    assert not is_allowed(store, "7QK2", "GetObject", "photos/a")
    assert not is_allowed(store, "narrow", "PutObject", "photos/ann/a")


def test_taking_a_grant_or_a_secret_names_the_accounts(store: ScriptedNode, export: Any) -> None:
    for key_id in ("ann", "7QK2", "other"):
        key(store, "allow", key_id, "--read", "photos")
    assert NAMES in key(store, "disallow", "ann", "photos").stderr
    assert stored(store)["7QK2"]["rights"]
    key(store, "disallow", "ann", "photos", "--service-accounts")
    assert [key_id for key_id, each in stored(store).items() if each["rights"]] == ["other"]
    assert f"keep their secrets: {NAMES}" in key(store, "rotate", "ann", "--yes").stderr


def test_an_import_adds_no_account_of_a_revoked_user(store: ScriptedNode, export: Any) -> None:
    key(store, "rm", "ann", "--yes")
    export["svcaccts"]["late"] = export["svcaccts"]["7QK2"]
    result = run_import(store, export)
    assert (outcomes(result)["late"], "late" in stored(store)) == ("skipped", False)
    assert f"stay valid: {NAMES}." in result.stderr


def test_disabling_a_user_names_the_accounts_that_stay(store: ScriptedNode, export: Any) -> None:
    export["users"]["ann"]["status"] = "disabled"
    del export["svcaccts"]["narrow"]
    assert "ann stay valid: narrow." in run_import(store, export, "--keep-missing").stderr


@pytest.mark.parametrize(
    "change",
    [
        {"revoked": True},
        {"expires": "2099-01-01T00:00:00Z"},
        {"policy": document(deny("*", "*"))},
        {"read": []},
    ],
    ids=lambda change: next(iter(change)),
)
def test_apply_names_the_accounts_that_it_leaves(store: ScriptedNode, export: Any, change: Any):
    for key_id in ("ann", "narrow"):
        key(store, "allow", key_id, "--read", "photos")
    assert "service accounts" not in apply(store, {"keys": {"ann": {}}}).stderr
    result = apply(store, {"keys": {"ann": change, "narrow": change, "7QK2": {}}})
    assert "accounts of ann keep their access: 7QK2 (laptop). To include" in result.stderr
    assert ("key policy ann FILE --service-accounts" in result.stderr) == ("revoked" not in change)
    assert ("narrow loses its session policy" in result.stderr) == ("policy" in change)


def test_a_deny_of_a_user_names_the_accounts_that_it_omits(store: ScriptedNode, export: Any):
    policy = document(deny("GetObject", "photos/*", Principal={"AWS": ["ann", "narrow"]}))
    warning = "does not apply to these service accounts of ann: 7QK2 (laptop). To include"
    assert warning in apply(store, {"buckets": {"photos": {"policy": policy}}}).stderr
    words = ("bucket", "policy", "photos", "-")
    assert warning in run_command(*words, url=store.url, input=json.dumps(policy)).stderr


def test_an_account_whose_import_was_refused_is_not_widened(store: ScriptedNode) -> None:
    condition = {"StringEquals": {"s3:ExistingObjectTag/a": "b"}}
    parts = export_of(allow("*", "*", Condition=condition), narrow={"sessionPolicy": OWN_FOLDER})
    assert run_import(store, parts).exit_code == 1
    wide_policy = json.dumps(document(allow("GetObject", "*")))
    result = key(store, "policy", "ann", "-", "--service-accounts", input=wide_policy)
    assert (result.exit_code, "narrow: Its import was refused" in result.stderr) == (1, True)
    assert not is_allowed(store, "narrow", "GetObject", "photos/bob/a")


def test_an_import_leaves_the_root_key_of_a_migration(store: ScriptedNode) -> None:
    parts = export_of(job={"parent": "admin"})
    client = NodeClient(NodeList(store.url, None), FakeTime().timing)
    import_key(client, make_root_key("admin", "root secret"), None)
    assert outcomes(run_import(store, parts)) == {"ann": "created", "job": "created"}
    assert is_allowed(store, "job", "GetObject", "photos/a")
    run_import(store, parts, "--root-user", "other")
    key(store, "policy", "admin", "-", input=json.dumps(OWN_FOLDER))
    assert outcomes(run_import(store, parts)) == {"ann": "unchanged", "job": "updated"}
    assert not stored(store)["admin"]["disabled"]
