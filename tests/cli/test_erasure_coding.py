"""Tests of what the subcommands say and refuse about erasure codes."""

import json

from tests.cli.test_bucket_and_ring_commands import PLAN
from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command

CODE = {
    "bucket": "photos",
    "code": "4+2",
    "in_use": "3+2",
    "after_s": 0,
    "survives": 2,
    "says": "Large files take less.",
    "coded_bytes": 3 * 10**9,
    "waiting_bytes": 10**6,
    "saved_bytes": 4 * 10**9,
    "exact": True,
    "saved_exact": True,
    "checking": False,
    "waits_for": "",
}


def test_only_given_erasure_coding_options_are_sent(store: ScriptedNode) -> None:
    store.prepare("PUT /v1/buckets/photos/code", Reply(200, CODE))
    result = run_command("bucket", "set", "photos", "--code-after", "0", url=store.url)
    assert (
        "Large files take less.\nFiles above 1 MiB are erasure-coded immediately." in result.stderr
    )
    assert [json.loads(seen.body) for seen in store.requests("PUT")] == [{"after_s": 0}]


def test_mistyped_erasure_coding_scheme_creates_no_bucket(store: ScriptedNode) -> None:
    assert run_command("bucket", "make", "new", "--code", "4-2", url=store.url).exit_code == 2
    assert not store.requests("PUT")


def test_a_rejected_scheme_names_the_option_and_what_was_done(store: ScriptedNode) -> None:
    store.prepare("PUT /v1/buckets/new/code", problem(409, "less", "So ask again with force."))
    result = run_command("bucket", "make", "new", "--code", "2+1", url=store.url)
    assert result.exit_code == 1
    assert "created. Erasure coding is not enabled" in result.stderr
    assert "So add --force." in result.stderr


def test_status_shows_erasure_coded_bytes(store: ScriptedNode) -> None:
    store.prepare("GET /v1/codes", Reply(200, {"buckets": [CODE, CODE | {"code": "off"}]}))
    rows = [
        line for line in run_command("status", url=store.url).stdout.splitlines() if "+2" in line
    ]
    assert rows == ["photos  4+2, for now 3+2  2 nodes    3 GB     1 MB   4 GB"]


def test_wait_continues_until_the_fragments_are_back(store: ScriptedNode) -> None:
    answers = (Reply(200, {"buckets": [CODE | {"checking": c}]}) for c in (True, False))
    store.prepare("GET /v1/codes", *answers)
    assert run_command("wait", url=store.url).stderr == (
        "Fragments in photos are still being checked, rebuilt or moved.\nAll nodes are healthy.\n"
    )


def test_no_node_leaves_if_its_fragments_would_not_fit(store: ScriptedNode) -> None:
    plan = PLAN | {"fragments_fit": False, "warnings": ["n2 would need more."]}
    store.prepare("GET /v1/ring/plan", Reply(200, plan))
    result = run_command("ring", "leave", "n1", "--yes", url=store.url)
    assert "n2 would need more." in result.stderr
    assert "--force" in result.stderr
    assert "Clients are not affected" not in result.stderr
    assert not store.requests("POST")
