"""The commands for mirrors count before they destroy."""

import json

import msgspec
import pytest

from dynamo.api.deliveries import DeliveryStatus
from tests.support.scripted_node import Reply, ScriptedNode, run_command

PATH = "/v1/buckets/docs/mirrors/m"
MIRROR = {
    "bucket": "docs",
    "id": "m",
    "remote": "far",
    "url": "http://far/docs",
    "prefix": "",
    "deletes": True,
    "markers": True,
    "enabled": True,
    "delivery": "d",
}


def differing(key, difference, risk=None):
    told = {"key": key, "difference": difference, "mended": False, "reason": None}
    return {**told, "risk": risk, "held": risk is not None, "due": False}


@pytest.fixture
def mirrored(store: ScriptedNode) -> ScriptedNode:
    found = [
        differing("a", "newer", "foreign"),
        differing("b", "extra", "lost"),
        differing("c", "extra"),
    ]
    for _ in range(2):
        store.prepare("GET /v1/buckets/docs/deliveries", Reply(200, {"deliveries": []}))
        store.prepare("GET /v1/mirrors", Reply(200, {"mirrors": [MIRROR]}))
    page = {"files": 9, "differences": found, "next": None}
    store.prepare(f"POST {PATH}/verify", Reply(200, page))
    return store


@pytest.mark.parametrize(
    ("words", "question"),
    [
        (
            "verify docs --repair",
            "A repair overwrites 1 file and deletes 1 file in http://far/docs",
        ),
        ("resume docs --overwrite", "This overwrites 1 file and deletes 1 file in http://far/docs"),
        ("resume docs --fetch", "This imports 2 files from http://far/docs."),
    ],
)
def test_destructive_command_shows_file_count_and_asks_to_confirm(mirrored, words, question):
    done = run_command("mirror", *words.split(), url=mirrored.url)
    assert (done.exit_code, question in done.stderr) == (2, True)
    assert "--yes" in done.stderr


def test_a_verification_does_not_advise_a_repair_that_could_cost_the_last_copy(mirrored):
    done = run_command("mirror", "verify", "docs", url=mirrored.url)
    assert (done.exit_code, "--fetch" in done.stderr, "--repair" in done.stderr) == (1, True, False)


def prepare_status(store, **fields):
    status = DeliveryStatus(bucket="docs", kind="copy", target="far", id="d", **fields)
    deliveries = {"deliveries": [msgspec.to_builtins(status)]}
    for _ in range(20):
        store.prepare("GET /v1/buckets/docs/deliveries", Reply(200, deliveries))
        store.prepare(
            "GET /v1/mirrors", Reply(200, {"mirrors": [MIRROR | {"bytes_per_second": None}]})
        )
    store.prepare(f"POST {PATH}/verify", Reply(200, {"files": 0, "differences": [], "next": None}))


GAP = {"state": "failing", "gap_ms": 1, "gap_keys": ("a",), "last_error": "Run a repair."}
BLOCKED = {"state": "sending", "waiting": 2, "refused": 1, "refused_keys": ("b",)} | {
    "waiting_deletes": 1,
    "deletes_wait_for": ("b (version 7)",),
}


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        (GAP, "may have missed deletes. Run a repair."),
        (BLOCKED, "1 delete of docs waits for b (version 7), which the source cannot read."),
    ],
)
@pytest.mark.parametrize(("command", "exit_code"), [("ls", 0), ("wait", 1)])
def test_missed_and_blocked_deletes_are_reported(store, command, exit_code, fields, message):
    prepare_status(store, **fields)
    done = run_command("mirror", command, "docs", url=store.url)
    output = done.stdout + done.stderr
    assert (done.exit_code, message in output, "up to date" in output) == (exit_code, True, False)


def test_a_repair_lets_the_mirror_check_its_gap_again(store):
    prepare_status(store, **GAP)
    store.prepare(f"POST {PATH}/verify", Reply(200, {"files": 0, "differences": [], "next": None}))
    store.prepare(f"POST {PATH}/resume", Reply(200, MIRROR))
    assert run_command("mirror", "verify", "docs", "--repair", url=store.url).exit_code == 0
    assert store.requests("POST")[-1].path == f"{PATH}/resume"


TWO_WAY_GAP = GAP | {"gap_keys": (), "last_error": "Look for them."}


def test_a_verification_keeps_the_warning_of_files_that_may_be_back_on_both_sides(store):
    prepare_status(store, **TWO_WAY_GAP)
    done = run_command("mirror", "verify", "docs", url=store.url)
    assert "may have missed deletes. Look for them." in done.stderr
    assert [request.path for request in store.requests("POST")] == [f"{PATH}/verify"]


@pytest.mark.parametrize(
    ("command", "fields", "is_ended"),
    [("resume", TWO_WAY_GAP, True), ("resume", GAP, False), ("verify", GAP, False)],
)
def test_only_a_resume_ends_that_warning(store, command, fields, is_ended):
    prepare_status(store, **fields)
    store.prepare(f"POST {PATH}/resume", Reply(200, MIRROR))
    assert run_command("mirror", command, "docs", url=store.url).exit_code == 0
    assert json.loads(store.requests("POST")[-1].body).get("verified", False) == is_ended


def test_a_verification_waits_until_resolved_conflicts_are_no_longer_reported(store):
    held = DeliveryStatus(bucket="docs", kind="copy", target="far", id="d", state="failing", held=1)
    for _ in range(5):
        reply = Reply(200, {"deliveries": [msgspec.to_builtins(held)]})
        store.prepare("GET /v1/buckets/docs/deliveries", reply)
    prepare_status(store, state="current")
    store.prepare(f"POST {PATH}/resume", Reply(200, MIRROR))
    assert run_command("mirror", "verify", "docs", url=store.url).exit_code == 0
    assert store.requests("POST")[-1].path == f"{PATH}/resume"
    assert "up to date" in run_command("mirror", "ls", "docs", url=store.url).stdout
