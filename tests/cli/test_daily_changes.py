"""Tests of the verbs webhook, secret, token and key import."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest

from dynamo.client.login import Login, read_login, store_login
from dynamo.features.access.verbs.minio_export import list_keys
from tests.support.receiver import IP, URL
from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command


def test_webhooks_are_added_listed_and_removed(store: ScriptedNode) -> None:
    def run(words: str) -> Any:
        return run_command("webhook", *words.split(), url=store.url)

    assert run(f"add photos/new/ {URL} --suffix .jpg --only created").exit_code == 0
    assert run(f"allow shared {URL}").exit_code == 0
    rows = [line.split() for line in run("ls").stdout.splitlines()]
    assert rows[1][1:] == [f"http://{IP}:8080", "photos/new/*.jpg", "created"]
    assert rows[2] == ["shared", f"http://{IP}:8080", "no", "bucket"]
    assert run("add photos shared").exit_code == 0
    assert "several webhooks" in run("rm photos").stderr
    assert "events of photos will stop" in run("forget shared").stderr
    for words in ("rm photos shared", "rm photos", "forget shared"):
        assert run(f"{words} --yes").exit_code == 0
    assert (run("rm photos").exit_code, run("ls").stdout) == (3, "")


def state(step: int, **more: Any) -> Reply:
    told: Any = {"step": step, "waits_for": {}, "without": [], "configured": [], "next_ca": None}
    return Reply(200, told | more)


def test_a_rotation_of_the_secret_says_what_it_waits_for_and_what_is_left(
    store: ScriptedNode,
) -> None:
    waiting = state(2, waits_for={"n3": "It does not answer."})
    store.prepare("POST /v1/secret/rotate", waiting)
    store.prepare("GET /v1/secret", waiting, waiting, state(3, configured=["n1"]))
    stuck = run_command("secret", "rotate", "--timeout", "0", url=store.url)
    assert (stuck.exit_code, "It waits for n3." in stuck.stderr) == (1, True)
    ended = run_command("secret", "rotate", url=store.url)
    assert (ended.exit_code, "into the settings of n1" in ended.stderr) == (0, True)


def test_a_new_token_is_stored_also_if_the_first_answer_is_lost(store: ScriptedNode) -> None:
    store_login(Login(store.url, "", "the old token"))
    store.prepare("PUT /v1/token", problem(403, "wrong_token", "The token is wrong."))
    admin = Reply(200, {"client": "admin"})
    store.prepare("GET /v1/access", admin, admin, problem(403, "wrong_token", "It is wrong."))
    result = run_command("token", "rotate", "--yes")
    assert (result.exit_code, result.stdout) == (0, f"{read_login().admin_token}\n")
    assert json.loads(store.requests("PUT")[0].body) == {"token": result.stdout.strip()}
    assert "still works" not in result.stderr


def allow(actions: str, *places: str, **more: Any) -> dict[str, Any]:
    resources = [f"arn:aws:s3:::{place}" for place in places]
    names = [f"s3:{action}" for action in actions.split()]
    return {"Effect": "Allow", "Action": names, "Resource": resources, **more}


def export_of(*statements: Any, **accounts: Any) -> dict[str, Any]:
    account = {"parent": "ann", "secretKey": "its secret", "status": "on"}
    return {
        "policies": {"own": {"Statement": statements}},
        "users": {"ann": {"secretKey": "her secret", "status": "enabled"}},
        "groups": {"team": {"status": "enabled", "members": ["ann"]}},
        "svcaccts": {name: account | more for name, more in accounts.items()},
        "user_mappings": {},
        "group_mappings": {"team": {"policy": "gone,own"}},
    }


@pytest.mark.parametrize(
    ("statements", "rights", "lacks"),
    [
        ([allow("*", "*")], [("owner", None, ""), ("create", None, "")], 0),
        ([allow("GetBucketLocation GetObject", "*")], [("read", None, "")], 0),
        ([allow("*", "b", "b/*")], [("owner", "b", "")], 0),
        ([allow("*", "b/${aws:username}/*")], [("read", "b", "ann/"), ("write", "b", "ann/")], 0),
        ([allow("ListBucket", "b"), allow("Put*", "b/in*")], [("write", "b", "in")], 0),
        ([allow("GetObject", "b/one.txt", "b/*.jpg", "b*")], [], 3),
        ([allow("DeleteObject", "b/*")], [], 1),
        ([allow("GetObject", "b/*", Condition={"IpAddress": {}})], [], 1),
        ([allow("*", "*"), allow("GetObject", "b/*", Effect="Deny")], [], 1),
    ],
)
def test_a_policy_of_minio_gives_no_right_that_it_does_not_fit(
    statements: Any, rights: Any, lacks: int
) -> None:
    (key,) = list_keys(export_of(*statements))
    assert (key.rights, len(key.lacks)) == (rights, lacks)


def test_an_access_key_has_at_most_the_rights_of_its_user() -> None:
    export = export_of(
        allow("GetObject", "*"),
        narrow={"sessionPolicy": {"Statement": [allow("*", "b/*")]}},
        off={"status": "off"},
        of_root={"parent": "root"},
        of_ldap={"parent": "uid=bob", "claims": {"ldapUser": "bob"}},
    )
    assert {key.id: key.rights for key in list_keys(export)} == {
        "ann": [("read", None, "")],
        "narrow": [("read", "b", "")],
        "of_root": [("owner", None, ""), ("create", None, "")],
        "of_ldap": [],
    }


def test_an_import_names_what_it_leaves_out_and_can_be_repeated(store: ScriptedNode) -> None:
    with ZipFile("iam.zip", "w") as archive:
        for name, part in export_of(allow("GetObject", "photos/*", "later/*")).items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(part))
    first = run_command("key", "import", "iam.zip", "--yes", url=store.url)
    assert (first.exit_code, "no bucket named 'later'" in first.stderr) == (1, True)
    store.fill({}, "later")
    assert run_command("key", "import", "iam.zip", "--yes", url=store.url).exit_code == 0
    (key,) = json.loads(run_command("key", "ls", "--json", url=store.url).stdout)["keys"]
    assert sorted(right["bucket"] for right in key["rights"]) == ["later", "photos"]
    Path("iam.zip").write_text("something else")
    assert run_command("key", "import", "iam.zip", url=store.url).exit_code == 2


def test_a_rotation_warns_with_yes_and_json(store: ScriptedNode) -> None:
    store.prepare("GET /v1/secret", state(0))
    ends = (state(3, without=["n3"], is_withheld=True), state(3, without=["n3"]))
    store.prepare("POST /v1/secret/rotate", *ends)
    words = ("secret", "rotate", "--without", "n3", "--yes", "--json")
    result = run_command(*words, url=store.url)
    assert (result.exit_code, json.loads(result.stdout)["step"]) == (0, 3)
    assert "beside the encrypted files" in result.stderr
    assert "keep the old secret" in result.stderr
    older = run_command(*words, url=store.url)
    assert (older.exit_code, "n3 may have the new secret" in older.stderr) == (1, True)
