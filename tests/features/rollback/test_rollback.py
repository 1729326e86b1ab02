"""The rollback report. `tests/live/test_upgrade_rollback.py` checks it against real releases."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from dynamo.features.access.rules.entries import ALL_BUCKETS, KeyPolicy, Right, StoredKey
from dynamo.features.rollback import rules
from dynamo.kernel.model.formats.entries import REMOTE_PREFIX, WEBHOOK_PREFIX
from dynamo.kernel.storage.state.store_format import BASE_FORMAT, FORMATS
from tests.support.cluster import API_PORT
from tests.support.s3 import S3Cluster


def ask(s3, method, path, body=b""):
    answer = s3.ask(method, path, body, port=API_PORT)
    assert answer.status < 300, answer.body
    return json.loads(answer.body or "null")


def oldest(s3):
    s3.cluster.pass_time(1)
    report = ask(s3, "GET", "/v1/rollback")
    return report["oldest_release"], report["obstacles"][0]["code"]


def test_each_store_format_has_a_release():
    assert set(rules.BY_FORMAT) == {number for number in FORMATS if number >= BASE_FORMAT}


@pytest.mark.long
def test_deleted_and_undeleted_buckets_prevent_a_rollback_until_they_are_purged():
    s3 = S3Cluster()
    assert "undeleted" not in ask(s3, "PUT", "/v1/buckets/logs")
    ask(s3, "PUT", "/v1/buckets/logs/objects/key", b"content")
    assert oldest(s3) == ("0.1.0", "store_format")
    ask(s3, "DELETE", "/v1/buckets/logs")
    assert oldest(s3) == ("0.5.0", "retained_buckets")
    ask(s3, "POST", "/v1/deleted-buckets/logs/undelete")
    assert oldest(s3) == ("0.5.0", "undeleted_buckets")
    assert ask(s3, "GET", "/v1/buckets/logs")["undeleted"] is True
    ask(s3, "DELETE", "/v1/buckets/logs?purge=true")
    assert "undeleted" not in ask(s3, "PUT", "/v1/buckets/logs")
    assert oldest(s3) == ("0.1.0", "store_format")


def test_a_setting_in_the_environment_counts_at_its_default(monkeypatch):
    monkeypatch.setenv("DYNAMO_LIMITS_DELETED_BUCKET_GRACE", "1d")
    assert oldest(S3Cluster(1)) == ("0.5.0", "settings")


@pytest.mark.long
def test_an_unreachable_member_makes_the_release_unknown():
    s3 = S3Cluster()
    s3.cluster.nodes["n3"].kill()
    report = ask(s3, "GET", "/v1/rollback")
    assert (report["oldest_release"], report["unchecked"]) == (None, {"n3": "did not respond"})
    assert report["obstacles"][0]["nodes"] == ["n1", "n2"]


@pytest.mark.parametrize(("key", "needs"), [("aws:SourceIp", "0.5.0"), ("s3:TlsVersion", "0.6.0")])
def test_an_identity_policy_needs_the_release_that_reads_it(key, needs):
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    text = json.dumps({"Statement": [statement | {"Condition": {"Null": {key: "false"}}}]})
    keys = {"id": StoredKey("name", b"", policy=KeyPolicy((("policy", text),)))}
    assert max(each.needs for each in rules.access_key_obstacles(keys)) == needs


def test_a_bucket_policy_with_new_elements_needs_this_release():
    s3 = S3Cluster(1)
    s3.make_bucket("logs")
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::logs/*",
        "Condition": {"NumericLessThan": {"s3:TlsVersion": "1.2"}},
    }
    answer = s3.ask("PUT", "/logs?policy", json.dumps({"Statement": [statement]}).encode())
    assert answer.status == 204, answer.body
    assert oldest(s3) == ("0.6.0", "bucket_policy_elements")


def test_entries_that_release_0_3_mishandles_are_named():
    names = (
        f"{REMOTE_PREFIX}far",
        f"{WEBHOOK_PREFIX}hook",
        Right(ALL_BUCKETS, "id", "read").entry_name,
    )
    s3 = S3Cluster(1)
    s3.make_bucket("logs")
    sample = s3.cluster.nodes["n1"].buckets.get("logs")
    found = rules.bucket_obstacles([replace(sample, name=name) for name in names])
    assert [each.reason.split()[-1] for each in found] == ["far.", "hook.", "id."]
