"""Tests of the subcommand `dynamo top`, and of how `dynamo trace` names anonymous clients."""

import json
from typing import Any

from tests.cli.test_audit_and_trace import RUNNING, trace
from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command

COUNTS = {"requests": 8160, "errors": 2, "received_bytes": 0, "sent_bytes": 3_400_000}


def usage(**more: Any) -> Reply:
    return Reply(
        200, {"seconds": 300, "keys": [], "buckets": [], "silent": [], "started": []} | more
    )


def test_top_shows_both_tables_and_says_what_is_missing(store: ScriptedNode) -> None:
    keys = [{"key": "DK1", "name": "web\x1b[2J", **COUNTS}, {"key": ",admin", "name": "", **COUNTS}]
    silent = [{"node": "n2", "why": "is down"}]
    buckets = [{"bucket": "/other", **COUNTS}]
    store.prepare("GET /v1/usage", usage(keys=keys, buckets=buckets, silent=silent, started=["n1"]))
    result = run_command("top", "--once", url=store.url)
    assert [" ".join(line.split()) for line in result.stdout.splitlines() if line] == [
        "The last 5 min:",
        "KEY REQUESTS ERRORS RECEIVED SENT",
        r"web\x1b[2J (DK1) 8,160 2 0 B 3.4 MB",
        "(admin) 8,160 2 0 B 3.4 MB",
        "BUCKET REQUESTS ERRORS RECEIVED SENT",
        "(other or missing buckets) 8,160 2 0 B 3.4 MB",
    ]
    assert result.stderr.splitlines() == [
        "The counts of n2 are missing (is down).",
        "n1 has started in this period, and earlier requests are not counted.",
    ]


def test_top_refreshes_with_one_json_object_per_line(store: ScriptedNode) -> None:
    refusal = problem(403, "access_denied", "The token was replaced.")
    store.prepare("GET /v1/usage", usage(seconds=1), usage(seconds=2), refusal)
    lines = run_command("top", "--json", url=store.url).stdout.splitlines()
    assert [json.loads(line)["seconds"] for line in lines[:2]] == [1, 2]


def test_trace_shows_the_address_and_user_agent_of_a_stranger_as_text(store: ScriptedNode) -> None:
    stranger = {"key": "nobody", "name": "", "address": "192.0.2.7", "user_agent": 'a\x9b1m\x1b"'}
    store.prepare("GET /v1/trace", trace(RUNNING | stranger))
    result = run_command("trace", "--once", url=store.url)
    assert r'anonymous 192.0.2.7 "a\x9b1m\u001b\""  PutObject' in result.stdout
