"""How the policies and the requests of imported keys follow MinIO."""

import json

import pytest

from dynamo.features.access.rules.minio_rules import (
    list_unsupported_actions,
    parse_minio_policy,
    to_minio_request,
)
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.statements import PolicyRequest
from tests.features.access.policies import allow, deny, document

READ = allow("GetObject", "box/*")
ALL_BUT_READING = {"Effect": "Allow", "NotAction": READ["Action"], "Resource": READ["Resource"]}


def text(*statements):
    return json.dumps(document(*statements))


@pytest.mark.parametrize(
    ("statement", "actions"),
    [
        (READ | {"Action": "*"}, [{"*"}]),
        (READ | {"Action": ["admin:*", "s3:PutObject"]}, [{"putobject"}]),
        (READ | {"Action": "s3:GetObjectVersion"}, [{"getobjectversion", "getobject"}]),
        (READ | {"Action": "admin:a:b"}, []),
        (ALL_BUT_READING, [{"getobject"}]),
    ],
)
def test_only_the_actions_of_s3_are_kept(statement, actions):
    statements = parse_minio_policy(text(statement)).statements
    assert [set(each.actions.items) for each in statements] == actions


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"Action": 1}, "The Action must be"),
        ({"Action": "GetObject"}, "not supported"),
        ({"Action": "*:GetObject"}, "not supported"),
        ({"Principal": "*"}, "In statement 1:"),
        ({"Condition": {"StringEqualsIfExists": {"aws:referer": "a"}}}, "operator .* imported"),
        ({"Condition": {"StringEquals": {"s3:authType": "a"}}}, "key .* imported"),
        ({"Resource": "arn:aws:s3:::box/${aws:SourceIp}"}, "variable .* imported"),
    ],
)
def test_a_policy_that_could_have_another_effect_is_rejected(changes, why):
    with pytest.raises(PolicyError, match=why):
        parse_minio_policy(text(READ | changes))


def test_only_allowed_actions_are_listed_as_unsupported():
    policy = text(allow("Get* Other", "box"), deny("Denied", "box"), ALL_BUT_READING)
    assert list_unsupported_actions(policy) == ["s3:Other"]


@pytest.mark.parametrize(
    ("asked", "checked"),
    [
        (("GetObjectAcl", "box/a/b"), ("GetBucketPolicy", "box/")),
        (("PutBucketWebsite", "box"), ("PutBucketPolicy", "box/")),
        (("GetObjectVersion", "box/a"), ("GetObject", "box/a")),
    ],
)
def test_a_request_is_checked_as_minio_would(asked, checked):
    request = to_minio_request(PolicyRequest("app", *asked, lambda _: ()), "ann")
    assert (request.action, request.resource) == checked
    keys = ("aws:username", "aws:referer", "s3:prefix")
    assert list(map(request.values, keys)) == [("ann",), ("",), ()]
