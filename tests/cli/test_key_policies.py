"""Tests of `dynamo key import` and `dynamo key policy`."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from dynamo.cli.keys.minio_export import list_keys
from tests.features.access.policies import allow, deny, document, write_export
from tests.support.scripted_node import ScriptedNode, run_command

READ = allow("GetObject", "later/*")


def export_of(*statements: Any, **accounts: Any) -> dict[str, Any]:
    account = {"parent": "ann", "secretKey": "its secret", "status": "on", "sessionPolicy": None}
    account["expiration"] = "1970-01-01T00:00:00Z"
    return {
        "policies": {"own": document(*statements)},
        "users": {"ann": {"secretKey": "her secret", "status": "enabled"}},
        "groups": {"team": {"status": "enabled", "members": ["ann"]}},
        "svcaccts": {name: account | more for name, more in accounts.items()},
        "user_mappings": {},
        "group_mappings": {"team": {"policy": "gone,own"}},
    }


def key(store: ScriptedNode, *words: str, **options: Any) -> Result:
    return run_command("key", *words, url=store.url, **options)


def run_import(store: ScriptedNode, export: Any, *options: str) -> Result:
    write_export(Path("iam.zip"), export)
    return key(store, "import", "iam.zip", "--yes", "--json", *options)


def outcomes(result: Result) -> dict[str, str]:
    assert result.exit_code == 0, result.stderr
    return {each["id"]: each["outcome"] for each in json.loads(result.stdout)["keys"]}


def stored(store: ScriptedNode) -> dict[str, Any]:
    return {each["id"]: each for each in json.loads(key(store, "ls", "--json").stdout)["keys"]}


@pytest.mark.long
def test_a_repeated_import_follows_minio(store: ScriptedNode) -> None:
    export = export_of(READ, job={"expiration": "2099-01-01T00:00:00Z"}, off={"status": "off"})
    first = run_import(store, export)
    assert outcomes(first) == {"ann": "created", "job": "created", "off": "skipped"}
    assert "Warning: off: Not imported" in first.stderr
    assert json.loads(key(store, "policy", "job").stdout) == document(READ)
    assert stored(store)["job"]["expires"].startswith("2099")
    assert outcomes(run_import(store, export))["ann"] == "unchanged"
    for part in (export["users"]["ann"], export["groups"]["team"]):
        for status in ("disabled", "enabled"):
            part["status"] = status
            run_import(store, export)
            assert {each["disabled"] for each in stored(store).values()} == {status == "disabled"}
    export["users"]["ann"]["secretKey"] = "her new secret"
    export["svcaccts"] = {}
    assert outcomes(run_import(store, export, "--keep-missing")) == {"ann": "updated"}
    assert outcomes(run_import(store, export)) == {"ann": "unchanged", "job": "disabled"}


def test_a_repeated_import_keeps_what_was_changed_here(store: ScriptedNode) -> None:
    export = export_of(READ, revoked={}, rotated={}, emptied={})
    run_import(store, export)
    key(store, "rm", "revoked", "--yes")
    key(store, "rotate", "rotated", "--yes")
    key(store, "policy", "emptied", "--remove")
    key(store, "policy", "ann", "-", input=json.dumps(document(deny("*", "*"))))
    before, again = stored(store), run_import(store, export)
    assert set(outcomes(again).values()) == {"unchanged", "skipped"}
    assert stored(store) == before
    for text in ("revoked here", "rotated: Its secret", "emptied: Its policy", "ann: Its policy"):
        assert text in again.stderr


def test_an_import_names_what_it_rejects(store: ScriptedNode) -> None:
    key(store, "make", "taken", "--id", "taken")
    key(store, "make", "ann", "--id", "ann", "--secret", "her secret", "--owner", "*")
    ldap = {"parent": "uid=bob", "claims": {"ldapUser": "bob"}}
    export = export_of(READ, taken={}, orphan={"parent": "former"}, ldap=ldap, fine={})
    result = run_import(store, export)
    failed = {each["id"] for each in json.loads(result.stdout)["keys"] if each["problems"]}
    assert (result.exit_code, failed) == (1, {"ann", "taken", "orphan", "ldap"})
    assert stored(store)["taken"]["policy"] is None
    assert list(stored(store)["orphan"]["policy"]["documents"]) == ["import-refused"]
    run_import(store, export, "--root-user", "former")
    assert list(stored(store)["orphan"]["policy"]["documents"]) == ["root"]
    Path("iam.zip").write_text("something else")
    assert key(store, "import", "iam.zip").exit_code == 2


@pytest.mark.parametrize(
    ("statement", "named", "policy"),
    [
        (deny("*", "b/${jwt:sub}/*"), "jwt:sub", "import-refused"),
        (deny("*", "*", Condition={"Null": {"s3:versionid": True}}), "versionid", "import-refused"),
        ({"Effect": "Allow", "Action": ["admin:*"]}, "admin:*", "own"),
        (allow("ListenBucketNotification", "b"), "ListenBucketNotification", "own"),
    ],
)
def test_an_unsupported_statement_is_reported(statement: Any, named: str, policy: str) -> None:
    (found,) = list_keys(export_of(READ, statement), ())
    assert (named in found.problems[0], list(found.policies)) == (True, [policy])


def test_an_invalid_policy_changes_nothing(store: ScriptedNode) -> None:
    key(store, "make", "app", "--id", "app")
    for text, why in (
        ("{", "not valid JSON"),
        ('{"Statement": [], "Statement": []}', "twice"),
        (json.dumps(document(deny("GetObjekt", "*"))), "GetObjekt"),
        (json.dumps(document(allow("*", "*", Principal="*"))), "Remove the Principal"),
    ):
        result = key(store, "policy", "app", "-", input=text)
        assert (result.exit_code != 0, why in result.stderr) == (True, True)
    assert stored(store)["app"]["policy"] is None


def test_an_import_names_an_unknown_expiry_and_keeps_the_one_set_here(store: ScriptedNode) -> None:
    export = export_of(READ, job={"expiration": "2099-01-01T00:00:00Z"}, new={})
    run_import(store, export)
    for account in export["svcaccts"].values():
        del account["expiration"]
    result = run_import(store, export)
    named = [each["id"] for each in json.loads(result.stdout)["keys"] if each["problems"]]
    assert (result.exit_code, named) == (1, ["new"])
    assert "new: It never expires here." in result.stderr
    assert stored(store)["job"]["expires"].startswith("2099")


def test_an_import_names_a_user_that_may_work_despite_a_disabled_group(store: ScriptedNode) -> None:
    export = export_of(READ)
    export["groups"]["team"]["status"] = "disabled"
    export["user_mappings"]["ann"] = {"policy": "own"}
    result = run_import(store, export)
    assert (result.exit_code, "ann" in stored(store)) == (1, False)
    assert "`mc admin group rm ALIAS team ann`" in result.stderr


def test_an_empty_session_policy_is_reported() -> None:
    _, found = list_keys(export_of(READ, job={"sessionPolicy": document()}), ())
    assert ("is empty" in found.problems[0], list(found.policies)) == (True, ["import-refused"])
