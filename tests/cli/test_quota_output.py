"""What the commands say about quotas and the sizes of buckets."""

import json

from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S
from tests.cli.test_mv_and_du import dynamo
from tests.support.s3 import API_PORT
from tests.support.scripted_node import ScriptedNode, problem


def test_a_full_bucket_is_named_and_changes_no_exit_status(store: ScriptedNode) -> None:
    store.fill({"a": bytes(1000)}, "team")
    assert "QUOTA" not in dynamo(store, "bucket ls").stdout
    dynamo(store, "bucket set team --max 1000B")
    assert " 100 % of 1 kB\n" in dynamo(store, "bucket ls").stdout
    assert store.real is not None
    store.real.cluster.pass_time(CACHE_S)
    problems = json.loads(store.real.ask("GET", "/v1/problems", port=API_PORT).body)["problems"]
    store.problems = [p for p in problems if p["code"] == "bucket_near_quota"]
    for command in ("status", "doctor"):
        assert "Bucket 'team' is full" in dynamo(store, command).stdout
    assert "team" not in dynamo(store, "wait").output


def test_du_without_a_path_names_the_bucket_that_it_may_not_list(store: ScriptedNode) -> None:
    refusal = problem(403, "access_denied", "The admin token may not list this bucket.")
    store.prepare("GET /v1/buckets/photos/objects", refusal)
    assert "those of photos. `dynamo bucket ls` shows" in dynamo(store, "du", 4).stderr
    assert "may not list this bucket" in dynamo(store, "du photos", 4).stderr
