"""The commands for mirrors count before they destroy."""

from __future__ import annotations

import pytest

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
