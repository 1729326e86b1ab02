"""Whom a converted bucket policy denies, and which keys need the operator's consent."""

from __future__ import annotations

import json

import pytest

from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.migration.rules.policies import convert_minio_policy, list_reached_buckets
from tests.features.access.policies import allow, deny, document


def text(*statements):
    return json.dumps(document(*statements))


def denial(**tests):
    conditions = {"Bool": {"aws:SecureTransport": "false"}, "StringEquals": tests}
    return deny("GetObject", "box/*", Principal="*", Condition=conditions)


def test_a_deny_keeps_its_conditions_and_reaches_only_anonymous_clients():
    tests = {"aws:Referer": "a"}
    limited = text(denial(**tests, **{"aws:PrincipalType": "Anonymous"}))
    assert convert_minio_policy(text(denial(**tests))) == limited
    with pytest.raises(PolicyError, match="could lock out"):
        convert_minio_policy(limited)


def test_a_name_with_a_star_is_not_everybody():
    assert convert_minio_policy(text(allow("GetObject", "box/*", Principal={"AWS": "a*"}))) == ""


@pytest.mark.parametrize(
    ("statement", "reached"),
    [
        (deny("GetObject", "*"), []),
        (allow("ListAllMyBuckets GetBucketLocation", "*"), []),
        (
            {"Effect": "Allow", "NotAction": "s3:GetBucketLocation", "Resource": "arn:aws:s3:::*"},
            ["box"],
        ),
    ],
)
def test_a_key_reaches_a_bucket_only_if_it_may_learn_more_than_its_name(statement, reached):
    assert list_reached_buckets([text(statement)], "", ["box"]) == reached
