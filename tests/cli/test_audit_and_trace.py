"""Tests of the subcommands `dynamo audit` and `dynamo trace`."""

import json
from typing import Any

import pytest

from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command

TIME = "2027-01-15T07:59:19.000Z"
DELETE = {
    "time": TIME,
    "key": "DKABCDEFGHIJKLMNOPQRST",
    "name": "app",
    "address": "192.0.2.7",
    "action": "DeleteObject",
    "target": "photos/\x1b[31m",
    "file": "photos/\x1b[31m",
    "outcome": "done",
    "status": 200,
    "kind": "delete",
    "node": "n1",
}
RUNNING = {
    "node": "n1",
    "began": TIME,
    "number": 1,
    "key": "K",
    "name": "app",
    "operation": "PutObject",
    "file": "photos/a",
    "status": None,
    "seconds": 1.5,
    "spent": {"node n3": 1.49, "disk": 0.01},
    "waits_for": "node n3",
}


def page(*entries: Any, **more: Any) -> Reply:
    lists: Any = {"silent": [], "dropped": [], "logs": [], "gaps": []}
    return Reply(200, {"entries": entries, "next": None, "mixed": False, **lists, **more})


def trace(*requests: Any, **more: Any) -> Reply:
    return Reply(200, {"requests": requests, "cut": False, "silent": [], **more})


def test_audit_reads_all_pages_and_says_what_is_missing(store: ScriptedNode) -> None:
    refused = {**DELETE, "kind": "refusal", "outcome": "refused", "status": 403, "left_out": 3}
    store.prepare(
        "GET /v1/audit",
        page(DELETE, next="5-n1", silent=[{"node": "n3", "why": "is away"}]),
        page(refused, dropped=[{"node": "n2", "kind": "delete", "before": TIME}]),
    )
    result = run_command("audit", "photos", "--key", "app", url=store.url)
    assert [" ".join(line.split()) for line in result.stdout.splitlines()[1:]] == [
        r"today 07:59:19 app (DKABCDEF…) delete photos/\x1b[31m 192.0.2.7 n1",
        r"today 07:59:19 app (DKABCDEF…) DeleteObject: refused photos/\x1b[31m 192.0.2.7 n1",
    ]
    assert result.stderr.splitlines() == [
        "3 entries in this period could not be recorded, for example due to rate limiting.",
        "The log of n2 was full, and lacks deletes from before today 07:59.",
        "The entries of n3 are missing (n3: is away).",
    ]
    assert result.exit_code == 75


def test_audit_warns_of_permanent_gaps_and_succeeds(store: ScriptedNode) -> None:
    logs = [{"node": "n1", "since": TIME}, {"node": "n2", "since": None}]
    gaps = [{"node": "n3", "cause": "left", "before": TIME}]
    warning = (
        "Warning: n3 has left the cluster. Its entries from before today 07:59:19 are missing."
    )
    store.prepare("GET /v1/audit", *[page(logs=logs, gaps=gaps)] * 2)
    result = run_command("audit", "--limit", "1,000", url=store.url)
    assert result.stderr.splitlines() == [
        "No matching entries.",
        "It is unknown when the log of n2 begins.",
        "The log begins today 07:59 on n1.",
        warning,
    ]
    as_json = run_command("audit", "--json", url=store.url)
    assert (json.loads(as_json.stdout)["gaps"], as_json.stderr) == (gaps, f"{warning}\n")
    assert result.exit_code == as_json.exit_code == 0


@pytest.mark.parametrize(
    ("since", "until", "warning"),
    [
        ("2027-01-02", "2027-01-01", "Swap them."),
        ("2027-01-01", "2027-01-02", "To include the day, write '2027-01-02 23:59:59'."),
        ("2027-01-01", "2027-01-01", "No matching entries."),
    ],
)
def test_audit_explains_limits_that_exclude_more_than_they_seem(
    store: ScriptedNode, since: str, until: str, warning: str
) -> None:
    store.prepare("GET /v1/audit", page())
    result = run_command("audit", "--since", since, "--until", until, url=store.url)
    assert result.stderr.splitlines()[0].endswith(warning)
    assert result.exit_code == 0


def test_trace_shows_a_request_while_it_runs_and_once_when_it_has_ended(
    store: ScriptedNode,
) -> None:
    ended = {**RUNNING, "status": 200, "seconds": 2.9, "waits_for": None}
    store.prepare(
        "GET /v1/trace",
        trace(RUNNING),
        trace({**RUNNING, "seconds": 2.5}),
        trace(ended),
        trace(silent=[{"node": "n1", "why": "is away"}]),
        trace(ended),
        problem(403, "access_denied", "The token was replaced."),
    )
    result = run_command("trace", url=store.url)
    assert [" ".join(line.split()) for line in result.stdout.splitlines()] == [
        "07:59:19 n1 runs 1.5 s app PutObject photos/a "
        "(node n3 1.5 s, disk 10 ms; waits for node n3)",
        "07:59:19 n1 200 2.9 s app PutObject photos/a (node n3 1.5 s, disk 10 ms)",
    ]
    assert result.stderr.splitlines()[0] == "The requests of n1 are missing: is away."
