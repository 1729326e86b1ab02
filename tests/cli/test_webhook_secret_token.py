"""Tests of the subcommands webhook, secret and token."""

import json
from typing import Any

import pytest

from dynamo.client.login import Login, read_login, store_login
from tests.support.receiver import IP, URL
from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command


@pytest.mark.long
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
    assert "Event delivery for photos will stop" in run("forget shared").stderr
    for words in ("rm photos shared", "rm photos", "forget shared"):
        assert run(f"{words} --yes").exit_code == 0
    assert (run("rm photos").exit_code, run("ls").stdout) == (3, "")


def state(step: int, **more: Any) -> Reply:
    told: Any = {"step": step, "waits_for": {}, "without": [], "configured": [], "next_ca": None}
    exclusion = {"is_withheld": False, "evicted": [], "has_own_ca": False, "requires_proof": False}
    return Reply(200, told | exclusion | more)


def test_secret_rotation_reports_blockers_and_remaining_steps(
    store: ScriptedNode,
) -> None:
    waiting = state(2, waits_for={"n3": "It does not respond."})
    store.prepare("POST /v1/secret/rotate", waiting)
    store.prepare("GET /v1/secret", waiting, waiting, state(3, configured=["n1"]))
    stuck = run_command("secret", "rotate", "--timeout", "0", url=store.url)
    assert (stuck.exit_code, "Waiting for n3." in stuck.stderr) == (1, True)
    ended = run_command("secret", "rotate", url=store.url)
    assert (ended.exit_code, "update the configuration of n1" in ended.stderr) == (0, True)


def test_a_new_token_is_stored_also_if_the_first_response_is_lost(store: ScriptedNode) -> None:
    store_login(Login(store.url, "", "the old token"))
    store.prepare("PUT /v1/token", problem(403, "wrong_token", "The token is wrong."))
    admin = Reply(200, {"client": "admin"})
    store.prepare("GET /v1/access", admin, admin, problem(403, "wrong_token", "It is wrong."))
    result = run_command("token", "rotate", "--yes")
    assert (result.exit_code, result.stdout) == (0, f"{read_login().admin_token}\n")
    assert json.loads(store.requests("PUT")[0].body) == {"token": result.stdout.strip()}
    assert "still works" not in result.stderr


def test_a_rotation_warns_with_yes_and_json(store: ScriptedNode) -> None:
    store.prepare("GET /v1/secret", state(0))
    ends = (state(3, without=["n3"], is_withheld=True), state(3, without=["n3"]))
    store.prepare("POST /v1/secret/rotate", *ends)
    words = ("secret", "rotate", "--without", "n3", "--yes", "--json")
    result = run_command(*words, url=store.url)
    assert (result.exit_code, json.loads(result.stdout)["step"]) == (0, 3)
    assert "next to the encrypted files" in result.stderr
    assert "keep the old secret" in result.stderr
    older = run_command(*words, url=store.url)
    assert (older.exit_code, "n3 may have the new secret" in older.stderr) == (1, True)
