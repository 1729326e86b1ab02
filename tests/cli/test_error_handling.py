"""The command in odd surroundings and with mistyped arguments: sentences, and no traceback."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo.cli.removal import files as removal
from dynamo.client.login import Login, login_file, store_login
from tests.support.scripted_node import Reply, run_command


def run_process(store, *args, **env):
    command = [sys.executable, "-m", "dynamo.cli", *args]
    env = {**os.environ, "DYNAMO_NODE": store.url, **env}
    return subprocess.run(command, env=env, capture_output=True, check=False)


@pytest.mark.long
def test_unencodable_character_is_printed_as_a_placeholder(store):
    store.fill({"é😀": b"x"}, "b")
    assert b"\xe9\\U0001f600\n" in run_process(store, "ls", "b", PYTHONIOENCODING="latin-1").stdout
    assert b" - " in run_process(store, "status", PYTHONIOENCODING="latin-1").stdout


def test_undecodable_argument_is_reported(store):
    done = run_process(store, "ls", "b/\udcff")
    assert (done.returncode, b"contains bytes that are invalid" in done.stderr) == (2, True)


def test_a_response_of_another_program_gives_no_traceback(store):
    store.prepare("GET /v1/buckets", Reply(200, b'{"hello": "world"}'))
    done = run_process(store, "ls")
    assert (done.returncode, done.stderr.count(b"\n")) == (1, 1)
    assert b"Check that the address is that of a node" in done.stderr


@pytest.mark.parametrize(
    ("args", "says"),
    [
        ("link b/f --for 30d", "at most 7 days"),
        ("key make k --expires 999999w", "more than a thousand years"),
        ("key make k --owner b/folder", "Use --owner b."),
        ("bucket make b --n two", "is not a replica count"),
        ("ls --node a..b", "is not the address of a node"),
    ],
)
def test_a_mistyped_argument_changes_nothing(store, args, says):
    result = run_command(*args.split(), url=store.url)
    assert (result.exit_code, says in result.stderr, store.requests()) == (2, True, [])


def test_a_key_with_curly_quotes_is_rejected_and_not_shown(store, monkeypatch):
    monkeypatch.setenv("DYNAMO_KEY", "“DK1.hunter2”")
    told = run_command("ls", url=store.url).stderr
    assert told.startswith("DYNAMO_KEY has a character")
    assert "hunter2" not in told


def test_login_preserves_the_replaced_key(store, monkeypatch):
    store_login(Login("http://127.0.0.1:1", "DK1.first"))
    monkeypatch.setenv("DYNAMO_KEY", "DK2.second")
    assert run_command("login", store.url).exit_code == 0
    replaced = Path(f"{login_file()}.replaced")
    assert json.loads(replaced.read_text())["key"] == "DK1.first"
    run_command("login", "--forget")
    assert list(replaced.parent.iterdir()) == []


def test_rm_deletes_only_confirmed_files(store, monkeypatch):
    store.fill({"old/a": b"x"}, "b")
    monkeypatch.setattr(removal, "confirm", lambda *_, **__: store.fill({"old/new": b"x"}, "b"))
    run_command("rm", "-r", "b/old/", url=store.url)
    assert list(store.files("b")) == ["old/new"]


def test_rm_deletes_nothing_before_all_questions_are_answered(store):
    store.fill({"file": b"x", "folder/a": b"x"}, "b")
    assert run_command("rm", "-r", "b/file", "b/folder/", url=store.url).exit_code == 2
    assert len(store.files("b")) == 2


def test_where_does_not_report_a_file_missing_if_its_node_is_down(store):
    away = {"name": "n3", "liveness": "dead", "versions": [], "context": {}, "error": "no answer"}
    store.prepare("GET /v1/ring/b/f", Reply(200, {"preference": ["n3"], "replicas": [away]}))
    result = run_command("where", "b/f", url=store.url)
    assert (result.exit_code, "It may be on n3" in result.stderr) == (75, True)
