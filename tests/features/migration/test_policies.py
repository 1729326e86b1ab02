"""Whom a converted bucket policy denies, and which keys need the operator's consent."""

import json

import msgspec
import pytest

from dynamo.api.settings import PublicAccessBlock
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.migration.rules.policies import (
    close_public_acls,
    convert_minio_policy,
    list_reached_buckets,
)
from tests.features.access.policies import allow, deny, document


def text(*statements):
    return json.dumps(document(*statements))


def denial(actions="GetObject GetObjectVersion", **tests):
    conditions = {"Bool": {"aws:SecureTransport": "false"}, "StringEquals": tests}
    return deny(actions, "box/*", Principal="*", Condition=conditions)


def test_a_deny_keeps_its_conditions_and_reaches_only_anonymous_clients():
    tests = {"aws:Referer": "a"}
    limited = text(denial(**tests, **{"aws:PrincipalType": "Anonymous"}))
    assert convert_minio_policy(text(denial("GetObject", **tests))) == limited
    with pytest.raises(PolicyError, match="could affect keys"):
        convert_minio_policy(limited)


@pytest.mark.parametrize(
    ("field", "actions", "converted"),
    [
        ("Action", "s3:listbucket", ["s3:listbucket", "s3:ListBucketVersions"]),
        ("Action", ["s3:Get*"], ["s3:Get*"]),
        ("Action", "s3:PutObject", "s3:PutObject"),
        ("NotAction", "s3:GetObject", "s3:GetObject"),
    ],
)
def test_only_a_deny_is_extended_to_versions(field, actions, converted):
    common = {"Principal": "*", "Resource": "arn:aws:s3:::box/*"}
    limit = {"Condition": {"StringEquals": {"aws:PrincipalType": "Anonymous"}}}
    permission = {"Effect": "Allow", "Action": "s3:GetObject", **common}
    policy = convert_minio_policy(text(permission, {"Effect": "Deny", field: actions, **common}))
    assert json.loads(policy)["Statement"] == [
        permission | limit,
        {"Effect": "Deny", field: converted, **common} | limit,
    ]


def block(flags):
    """Return a block whose four flags are the digits of a text, or "" for an empty text."""
    return flags and msgspec.json.encode(PublicAccessBlock(*(f == "1" for f in flags))).decode()


@pytest.mark.parametrize(
    ("own", "source", "result"),
    [
        ("", "", "0100"),
        ("", "0000", "0100"),
        ("", "0011", "0111"),
        ("", "1000", "1000"),
        ("0000", "", "0000"),
        ("0010", "", "0110"),
        ("1000", "1111", "1000"),
        ("1111", "", "1111"),
    ],
)
def test_only_an_open_block_of_the_bucket_s_own_allows_public_acls(own, source, result):
    assert close_public_acls(block(own), block(source)) == block(result)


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
