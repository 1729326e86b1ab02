"""The value that is safe for the files of two clusters, setting by setting."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.access.rules.bucket_rules import ACL, BLOCK, OWNERSHIP, POLICY
from dynamo.features.access.rules.cors import CORS
from dynamo.features.backup.permissions.stored import RESTORED
from dynamo.features.backup.rules.restoring import RESTORING
from dynamo.features.encryption.service import BLOCKED_ENCRYPTION
from dynamo.features.erasure_coding.rules.scheme import CODE, OFF
from dynamo.features.feed.rules.subscriptions import LISTENED, NOTIFICATION, REPLICATION
from dynamo.features.lifecycle.rules import LIFECYCLE
from dynamo.features.object_lock.rules import encode_lock_config
from dynamo.features.website.rules import WEBSITE
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING
from dynamo.kernel.model.merging.merged_settings import (
    LEAST_VALUES,
    choose_safe_value,
    list_differing,
    read_settings,
    stamp_of_setting,
    write_settings,
)

WITHHELD = (LIFECYCLE, ACL, WEBSITE, NOTIFICATION, REPLICATION, "a future setting")
STATEMENTS = [{"Effect": effect, "Sid": sid} for effect in ("Allow", "Deny") for sid in "ab"]


def make_policy(statements, version="2012-10-17"):
    return json.dumps({"Version": version, "Statement": statements}) if statements else None


@pytest.mark.parametrize(
    ("name", "first", "second", "safe"),
    [
        *((name, "a", other, None) for name in WITHHELD for other in ("b", None)),
        *((name, "a", None, "a") for name in (ENCRYPTION, BLOCKED_ENCRYPTION, CODE, OWNERSHIP)),
        (LIFECYCLE, "a", "a", "a"),
        ("public", "list", None, None),
        ("conflicts", "latest", None, None),
        ("n", 3, None, None),
        ("n", 5, None, 5),
        ("quorum", "sloppy", None, None),
        ("quorum", "strict", None, "strict"),
        (VERSIONING, "Suspended", None, "Suspended"),
        (VERSIONING, "Suspended", "Enabled", "Enabled"),
        (LOCK, "on", None, "on"),
        (OWNERSHIP, "ObjectWriter", "BucketOwnerEnforced", "BucketOwnerEnforced"),
        (BLOCK, '{"a":true,"b":false}', '{"a":false,"b":true}', '{"a":true,"b":true}'),
        (BLOCK, '{"a":true,"b":false}', None, '{"a":true,"b":false}'),
        (
            POLICY,
            make_policy(STATEMENTS[:2]),
            make_policy(STATEMENTS[:1]),
            make_policy(STATEMENTS[:1]),
        ),
        (POLICY, "damaged", "1", None),
        (POLICY, make_policy(STATEMENTS[0]), None, None),
        (
            POLICY,
            json.dumps({"Statement": STATEMENTS}),
            make_policy(STATEMENTS),
            make_policy(STATEMENTS[2:]),
        ),
        (
            POLICY,
            json.dumps({"Statement": STATEMENTS}),
            None,
            make_policy(STATEMENTS[2:], "2008-10-17"),
        ),
    ],
)
def test_age_does_not_decide(name, first, second, safe):
    assert choose_safe_value(name, first, second, 4) == safe
    assert choose_safe_value(name, second, first, 4) == safe


@pytest.mark.parametrize("older", [None, "on", "GOVERNANCE Days 1"])
def test_locks_stay_on_but_the_younger_default_retention_does_not_spread(older):
    assert choose_safe_value(LOCK, older, "COMPLIANCE Years 7", 3) == (older or "on")


def test_the_least_values_are_those_of_the_features():
    assert {VERSIONING: "Suspended", LOCK: encode_lock_config(None), CODE: OFF} == LEAST_VALUES


@pytest.mark.parametrize("name", ["r", "w", "owner", "max_bytes", CORS])
def test_the_older_value_of_other_settings_stays(name):
    assert (choose_safe_value(name, 1, 2, 3), choose_safe_value(name, None, 2, 3)) == (1, None)


@given(*[st.lists(st.sampled_from(STATEMENTS), unique_by=str)] * 2)
def test_a_policy_loses_no_deny_and_gains_no_allow(first, second):
    text = choose_safe_value(POLICY, make_policy(first), make_policy(second), 3)
    statements = json.loads(text)["Statement"] if text else []
    for statement in STATEMENTS:
        rule = any if statement["Effect"] == "Deny" else all
        assert statements.count(statement) == rule(statement in side for side in (first, second))


def test_an_absent_setting_equals_its_default():
    assert list_differing({"a": 1, "b": 1, "c": None}, {"a": 1, "d": 1}) == ["b", "d"]


def test_only_the_settings_that_are_written_get_a_new_timestamp():
    bucket = Bucket("b").create(1, 1, BucketProperties(conflicts="latest", w=1))
    bucket = write_settings(
        bucket, dict.fromkeys((ACL, CORS, LISTENED, RESTORED, RESTORING), "a"), 2
    )
    assert bucket.stamp == 1
    bucket = write_settings(bucket, {"conflicts": None, "n": 2, ACL: None}, 3)
    assert read_settings(bucket.properties) == {"n": 2, "w": 1, CORS: "a"}
    assert [stamp_of_setting(bucket, name) for name in ("n", ACL, CORS, LOCK)] == [3, 3, 2, 0]
