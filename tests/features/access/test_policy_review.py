"""Which of AWS's usual elements a policy may have, and which ones cause a warning."""

import json

import pytest

from dynamo.features.access.rules.bucket_policy import parse_identity_policy, parse_policy
from dynamo.features.access.rules.old_formats import list_changed_semantics
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.policy_review import list_warnings
from dynamo.features.access.rules.statements import PolicyRequest
from tests.features.access.policies import allow, document
from tests.support.policies import verdict_of

KMS_KEY = "arn:aws:kms:us-east-1:1:key/a"


def parse(**change):
    statement = {
        name: value for name, value in allow("GetObject", "box/*", **change).items() if value
    }
    text = json.dumps(document(statement))
    return parse_policy(text, "box") if "Principal" in change else parse_identity_policy(text)


@pytest.mark.parametrize(
    "change",
    [
        *(
            {"Action": ["s3:Get*", other]}
            for other in (
                "s3:Describe*",
                "s3-object-lambda:*",
                "s3:GetAccountPublicAccessBlock",
                "kms:Decrypt",
                "iam:*",
            )
        ),
        {"Action": None, "NotAction": ["iam:*", "s3:Put*"]},
        {"Resource": [KMS_KEY, "arn:aws:s3:*:*:accesspoint/*", "arn:*:s3:::box/*"]},
        {"Condition": {"NumericGreaterThan": {"s3:TlsVersion": 1.1}}},
    ],
)
def test_the_s3_part_of_an_aws_policy_works(change):
    policy = parse(**change)
    verdicts = [
        verdict_of(policy, PolicyRequest("app", action, "box/a", lambda _: ["1.3"]))
        for action in ("GetObject", "PutObject")
    ]
    assert verdicts == ["allow", "silent"]
    assert list_warnings(policy) == []


@pytest.mark.parametrize(
    "change",
    [
        *(
            {"Action": each}
            for each in (
                "s3:GetObjects",
                "s4:GetObject",
                "ss3:*",
                "GetObject",
                "s3 :*",
                "*:*",
                "kms:",
                [1],
            )
        ),
        *(
            {"Resource": each}
            for each in ("arn:aws:s3::box/*", "arn:aws:s4:::box/*", "box/*", "arn:aws:s3:eu::box/*")
        ),
        {"Condition": {"Null": {"s3:TlsVersions": True}}},
        {"Action": "kms:*", "Effect": "Alow"},
    ],
)
def test_a_misspelling_is_rejected(change):
    with pytest.raises(PolicyError):
        parse(**change)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (
            {
                "Action": "kms:*",
                "Resource": KMS_KEY,
                "Condition": {"Null": {"kms:ViaService": False}},
            },
            "no Action exists",
        ),
        ({"Action": "s3:ListBucket"}, "no Action applies"),
        ({"Action": "s3:ListAllMyBuckets", "Resource": "arn:aws:s3:::box"}, "no Action applies"),
        ({"Resource": "arn:aws:s3:::box"}, "no Action applies"),
        ({"Resource": KMS_KEY}, "no Action applies"),
        ({"Resource": "arn:aws:s3:::box/* "}, "space"),
        ({"Condition": {"StringLike": {"s3:prefix": "a"}}}, "s3:prefix"),
        ({"Condition": {"StringLike": {"aws:SourceVpc": "a"}}}, "aws:sourcevpc"),
        (
            {
                "Action": "s3:DeleteObject",
                "Condition": {"StringLike": {"s3:ExistingObjectTag/a": "a"}},
            },
            "no value",
        ),
        ({"Principal": {"Service": "logging.s3.amazonaws.com"}}, "no Principal"),
    ],
)
def test_a_statement_that_cannot_match_gives_a_warning(change, words):
    [warning] = list_warnings(parse(**change))
    assert words in warning


@pytest.mark.parametrize(
    ("condition", "is_corrected", "is_public"),
    [
        ({"StringEquals": {"aws:userid": "app"}}, False, False),
        ({"StringEquals": {"aws:userid": "anonymous"}}, True, True),
        ({"Null": {"aws:PrincipalAccount": False}}, True, True),
        ({"StringEquals": {"aws:Referer": "${aws:userid}"}}, True, True),
        ({"ArnEquals": {"aws:PrincipalArn": "arn:aws:iam::app:root"}}, True, False),
        ({"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:root"}}, False, True),
    ],
)
def test_a_condition_that_matches_other_clients_than_before(condition, is_corrected, is_public):
    policy = parse(Principal="*", Condition=condition)
    assert bool(list_changed_semantics(policy, is_bucket_policy=True)) == is_corrected
    assert policy.is_public == is_public


def test_a_deny_is_not_public_and_a_wildcard_names_no_key():
    policy = parse(Effect="Deny", Principal={"AWS": ["arn:aws:iam:::user/*", "app"]})
    assert (policy.is_public, policy.key_ids) == (False, {"app"})


def review(effect, element, *places):
    statement = {"Effect": effect, "Principal": "*", "Action": "s3:GetObject"}
    statement[element] = [f"arn:aws:s3:::{place}" for place in places]
    text = json.dumps(document(allow("GetObject", "box/*", Principal="*"), statement))
    return list_warnings(parse_policy(text, "box"))


@pytest.mark.parametrize(
    ("place", "words"),
    [
        ("box/private/", "Add a *"),
        ("box/private/*, arn:aws:s3:::box/drafts/*", "Write a list"),
        ("box/private/*,box/drafts/*", "Write a list"),
        ("box//private/*", "doubled slash"),
        ("box/private/*\u200b", "U+200B"),
        ("box/pay\xa0roll/*", "U+00A0"),
        ("box/bu\u0308ro/*", "accent"),
        ("box/private\\*", "backslash"),
        ("box/private /*", "space"),
        ("box/“private”/*", "quotation marks"),
    ],
)
def test_a_resource_that_leaves_its_folder_open_gives_a_warning(place, words):
    for effect, element in (("Deny", "Resource"), ("Allow", "NotResource")):
        [warning] = review(effect, element, place)
        assert warning.startswith("In statement 2, ")
        assert words in warning
    assert review("Allow", "Resource", place) == []


@pytest.mark.parametrize(
    "places",
    [
        ["box", "box/*", "box/a.txt", "box/pay roll/*", "box/a, b/*", "box/Ann’s/*"],
        ["box/private/", "box/private/*"],
        ["box/büro/*", "box/bu\u0308ro/*"],
        ["box/cache/https://example.com/*", "box/${aws:username, 'nobody'}/*"],
        ["box/\u0645\u06cc\u200c\u0631\u0648\u0645/*"],
    ],
)
def test_an_ordinary_deny_gives_no_warning(places):
    assert review("Deny", "Resource", *places) == []


@pytest.mark.parametrize("more", [{}, {"Principal": "*"}])
@pytest.mark.parametrize("action", ["s3:ForceDeleteBucket", "s3:ListenBucketNotification"])
def test_an_action_of_minio_is_named_as_such(action, more):
    with pytest.raises(PolicyError, match=f"'{action}' exists only in MinIO. (Name|Remove)"):
        parse(Action=action, **more)
