"""`dynamo status` shows what is sent to webhooks and mirrors."""

import msgspec

from tests.support.fake_cluster import made_up_deliveries
from tests.support.scripted_node import NOW, Reply, ScriptedNode, run_command


def status_lines(store: ScriptedNode, deliveries, *options: str) -> list[str]:
    told = {"deliveries": msgspec.to_builtins(deliveries)}
    store.prepare("GET /v1/deliveries", Reply(200, told))
    return run_command("status", *options, url=store.url).stdout.splitlines()[3:-1]


def test_status_lists_deliveries_and_says_what_fails(store: ScriptedNode) -> None:
    assert status_lines(store, made_up_deliveries(NOW, "a\x1b[2J")) == [
        r"BUCKET   TARGET            STATE              WAITING  BEHIND   SENT",
        r"photos   webhook a\x1b[2J  failing for 3 min   1,000+   3 min      0",
        r"logs     webhook search    not running              –       –      –",
        r"site     webhook cache     unknown                  –       –      –",
        r"photos   mirror site-b     sending             1,000+   3 min  8,204",
        r"backups  mirror site-b     up to date               –       –  8,204",
        r"The webhook a\x1b[2J is failing: Nothing listens at thumbs.example:9000.",
        r"The mirror site-b rejects 1 file of photos: a\x1b[2J.",
    ]


def test_of_many_deliveries_those_that_fail_are_listed(store: ScriptedNode) -> None:
    current, _, failing, *_ = made_up_deliveries(NOW)
    lines = status_lines(store, [current] * 30 + [failing])
    assert (lines[1].split()[:2], len(lines)) == (["photos", "webhook"], 13)
    assert lines[11] == "21 more are not listed (use --all)."
    assert len(status_lines(store, [current] * 30 + [failing], "--all")) == 33
