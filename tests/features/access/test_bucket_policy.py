"""Bucket policies: what they allow and deny, and what is refused instead of ignored."""

import json
import re
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.access.rules.bucket_policy import (
    POLICY_BYTES_MAX,
    parse_policy,
)
from dynamo.features.access.rules.patterns import matches_pattern
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.statements import PolicyRequest, Verdict
from tests.support.policies import verdict_of

KEYS = ("DKA", "DKB", None)
ACTIONS = ("GetObject", "PutObject", "ListBucket")
RESOURCES = ("album", "album/a", "album/a/b", "album/b")


def policy(*statements: Mapping[str, Any]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def statement(**change: Any) -> dict[str, Any]:
    """Return a statement that lets everybody read the bucket's objects, with changes."""
    usual = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    return {**usual, "Resource": "arn:aws:s3:::album/*", **change}


def ask(
    text: str, action: str = "GetObject", resource: str = "album/a", key_id: str | None = None
) -> Verdict:
    """Return what a policy says about a request without values for conditions."""
    return verdict_of(
        parse_policy(text, "album"), PolicyRequest(key_id, action, resource, lambda _: ())
    )


def test_a_policy_for_everybody_reads_one_prefix() -> None:
    text = policy(statement(Resource="arn:aws:s3:::album/public/*"))
    assert ask(text, resource="album/public/x") == "allow"
    assert ask(text, resource="album/private") == "silent"
    assert ask(text, "PutObject", "album/public/x") == "silent"


def test_a_deny_wins_over_every_allow() -> None:
    text = policy(statement(), statement(Effect="Deny", Principal={"AWS": ["DKA"]}))
    assert ask(text, key_id="DKA") == "deny"
    assert ask(text, key_id="DKB") == ask(text) == "allow"


@pytest.mark.parametrize(
    "principal",
    [
        "arn:aws:iam::DKA:root",
        "arn:aws:iam:::user/DKA",
        "arn:aws:iam::DKA:user/DKA",
        "DKA",
    ],
)
def test_each_form_of_a_principal_names_an_access_key(principal: str) -> None:
    text = policy(statement(Principal={"AWS": principal}))
    assert (ask(text, key_id="DKA"), ask(text, key_id="DKB"), ask(text)) == (
        "allow",
        "silent",
        "silent",
    )
    assert parse_policy(text, "album").key_ids == {"DKA"}


def test_negated_elements_exclude_their_matches() -> None:
    everybody_else = statement(Effect="Deny", NotPrincipal={"AWS": "DKA"})
    del everybody_else["Principal"]
    assert ask(policy(everybody_else), key_id="DKA") == "silent"
    assert ask(policy(everybody_else)) == "deny"
    other_actions = statement(NotAction="s3:Get*")
    del other_actions["Action"]
    assert ask(policy(other_actions), "PutObject") == "allow"
    assert ask(policy(other_actions)) == "silent"
    other_files = statement(NotResource="arn:aws:s3:::album/a*")
    del other_files["Resource"]
    assert ask(policy(other_files), resource="album/b") == "allow"
    assert ask(policy(other_files)) == "silent"


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"Effect": "Perhaps"}, "Effect"),
        ({"Principal": {"Service": "x"}}, "Service"),
        ({"Principal": {"AWS": ""}}, "empty"),
        ({"Principal": {"AWS": "arn:aws:iam::1:role/x"}}, "no access key"),
        ({"Principal": []}, "Principal"),
        ({"Action": "s3:Dance"}, "unknown Action"),
        ({"Action": "ec2:*"}, "unknown Action"),
        ({"Action": "s3:ListBucket"}, "does not apply"),
        ({"Resource": "arn:aws:s3:::other/*"}, "not in the bucket"),
        ({"Resource": "album/*"}, "not in the bucket"),
        ({"Resource": "arn:aws:s3:::album/${aws:shoeSize}/*"}, "aws:shoeSize"),
        ({"Resource": "arn:aws:s3:::album/${aws:username"}, "not complete"),
        ({"Resource": ["arn:aws:s3:::album/${aws:username}"] * 11}, "at most 10"),
        ({"Resource": "arn:aws:s3:::${aws:username}/*"}, "not in the bucket"),
        ({"Resource": "arn:aws:s3:::album/" + "*a" * 2000}, "at most 2000"),
        ({"Resource": []}, "Resource"),
        ({"Until": "2027"}, "Until"),
        ({"NotAction": "s3:*"}, "either"),
        ({"Condition": {"StringEquals": {"aws:ShoeSize": "42"}}}, "not supported"),
        ({"Condition": {"ArnLike": {"aws:PrincipalArn": "${aws:userid}"}}}, "Variables"),
        ({"Condition": {"SoundsLike": {"s3:prefix": "a"}}}, "SoundsLike"),
        ({"Condition": {"StringNotLikeEquals": {"s3:prefix": "a"}}}, "StringNotLikeEquals"),
        ({"Condition": {"NumericEquals": {"s3:max-keys": "many"}}}, "many"),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "300.0.0.0/8"}}}, "300"),
        (
            {"Condition": {"StringEquals": {"s3:prefix": json.loads("[" * 600 + "]" * 600)}}},
            "string",
        ),
        ({"Condition": []}, "Condition"),
    ],
)
def test_unsupported_policy_content_is_rejected(change: dict[str, Any], why: str) -> None:
    with pytest.raises(PolicyError, match=re.escape(why)):
        parse_policy(policy(statement(**change)), "album")


@pytest.mark.parametrize(
    "text",
    ["", "[]", "{}", '{"Statement": []}', '{"Statement": [1]}', "[" * 100_000, '{"Version": "1"}'],
)
def test_documents_that_are_no_policies_are_rejected(text: str) -> None:
    with pytest.raises(PolicyError):
        parse_policy(text, "album")


def test_the_longest_policy_can_have_two_wildcards_in_each_resource() -> None:
    text = policy(statement(Resource=[f"arn:aws:s3:::album/{n}*/*" for n in range(700)]))
    assert 20_000 < len(text) < POLICY_BYTES_MAX
    assert ask(text, resource="album/699x/y") == "allow"


def test_an_element_that_is_there_twice_is_rejected() -> None:
    text = policy(statement()).replace('"Effect"', '"Effect": "Deny", "Effect"')
    with pytest.raises(PolicyError, match="twice"):
        parse_policy(text, "album")


@pytest.mark.parametrize(
    ("condition", "value", "verdicts"),
    [
        # The verdicts are for a fitting value, another value, and a request without the value.
        ({"StringEquals": {"s3:prefix": ["a", "b"]}}, ("b", "c"), "allow silent silent"),
        ({"StringNotEquals": {"s3:prefix": ["a", "b"]}}, ("c", "b"), "allow silent allow"),
        ({"StringEqualsIfExists": {"s3:prefix": "a"}}, ("a", "b"), "allow silent allow"),
        ({"StringEqualsIgnoreCase": {"s3:prefix": "A"}}, ("a", "b"), "allow silent silent"),
        ({"StringLike": {"S3:Prefix": "a?c*"}}, ("abcd", "ac"), "allow silent silent"),
        ({"StringNotLike": {"s3:prefix": "a*"}}, ("b", "ab"), "allow silent allow"),
        ({"Null": {"s3:prefix": "true"}}, (None, "a"), "allow silent allow"),
        ({"Null": {"s3:prefix": False}}, ("a", None), "allow silent silent"),
        ({"NumericLessThanEquals": {"s3:max-keys": 10}}, ("10", "11"), "allow silent silent"),
        ({"NumericNotEquals": {"s3:max-keys": 10}}, ("11", "10.0"), "allow silent allow"),
        ({"Bool": {"aws:SecureTransport": True}}, ("true", "false"), "allow silent silent"),
        (
            {"DateGreaterThan": {"aws:CurrentTime": "2027-01-01T00:00:00Z"}},
            ("2027-01-01T00:00:01+00:00", "2026-12-31T23:00:00+00:00"),
            "allow silent silent",
        ),
        (
            {"IpAddress": {"aws:SourceIp": ["192.0.2.0/24", "2001:db8::/32"]}},
            ("::ffff:192.0.2.9", "198.51.100.1"),
            "allow silent silent",
        ),
        (
            {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}},
            ("198.51.100.1", "192.0.2.1"),
            "allow silent allow",
        ),
        (
            {"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/DK?"}},
            ("arn:aws:iam::DKA:user/DKA", "arn:aws:iam::a:b:user/DKA"),
            "allow silent silent",
        ),
    ],
)
def test_a_condition_is_compared_with_the_value_of_the_request(
    condition: dict[str, Any], value: tuple[str | None, str | None], verdicts: str
) -> None:
    text = policy(statement(Condition=condition))
    key = next(iter(next(iter(condition.values())))).lower()
    found = []
    for given_value in (*value, None):
        values = defaultdict(list, {} if given_value is None else {key: [given_value]})
        question = PolicyRequest(None, "GetObject", "album/a", values.__getitem__)
        found.append(verdict_of(parse_policy(text, "album"), question))
    assert found == verdicts.split()


def test_conditions_on_several_values() -> None:
    def verdict(operator: str, *tags: str) -> str:
        text = policy(statement(Condition={operator: {"s3:RequestObjectTagKeys": ["a", "b"]}}))
        question = PolicyRequest(None, "GetObject", "album/a", lambda _: tags)
        return verdict_of(parse_policy(text, "album"), question)

    assert verdict("ForAllValues:StringEquals", "a", "b") == "allow"
    assert verdict("ForAllValues:StringEquals", "a", "c") == "silent"
    assert verdict("ForAllValues:StringEquals") == "allow"
    assert verdict("ForAnyValue:StringEquals", "a", "c") == "allow"
    assert verdict("ForAnyValue:StringEquals") == "silent"
    assert verdict("ForAnyValue:StringNotEquals", "a", "c") == "allow"
    assert verdict("ForAnyValue:StringNotEquals", "a", "b") == "silent"


@pytest.mark.parametrize(
    ("pattern", "fitting", "other"),
    [
        ("home/${aws:username}/*", "home/a*/x", "home/ab/x"),
        ("home/${ aws:UserName }/*", "home/a*/x", "home/ab/x"),
        ("${s3:prefix, 'it''s {me}'}/?", "it's {me}/1", "it's {me}/"),
        ("a${*}b[c]?", "a*b[c]d", "axb[c]d"),
        ("${$}{x}", "${x}", "x"),
        ("${s3:prefix}*", None, "album/a"),
    ],
)
def test_variables_stand_for_values_of_the_request(
    pattern: str, fitting: str | None, other: str
) -> None:
    values = defaultdict(list, {"aws:username": ["a*"]})
    found = []
    for change in (
        {"Resource": f"arn:aws:s3:::album/{pattern}"},
        {"Condition": {"StringLike": {"s3:versionid": pattern}}},
    ):
        parsed = parse_policy(policy(statement(**change)), "album")
        for text in filter(None, (fitting, other)):
            given_values = defaultdict(list, {**values, "s3:versionid": [text]})
            question = PolicyRequest("a*", "GetObject", f"album/{text}", given_values.__getitem__)
            found.append(verdict_of(parsed, question))
    assert found == (["silent"] * 2 if fitting is None else ["allow", "silent"] * 2)


def test_variables_are_literal_in_the_first_policy_version() -> None:
    text = policy(statement(Resource="arn:aws:s3:::album/${aws:username}")).replace("2012", "2008")
    assert (
        ask(text.replace("2008-10-17", "2012-10-17"), resource="album/${aws:username}") != "allow"
    )
    assert ask(text, resource="album/${aws:username}") == "allow"


def test_a_condition_without_a_value_for_its_variable() -> None:
    def verdict(operator: str) -> str:
        change = {"Condition": {operator: {"s3:prefix": "${aws:username}"}}}
        values = defaultdict(list, {"s3:prefix": ["a"]})
        question = PolicyRequest(None, "GetObject", "album/a", values.__getitem__)
        return verdict_of(parse_policy(policy(statement(**change)), "album"), question)

    assert verdict("StringEquals") == verdict("StringLike") == "silent"
    assert verdict("StringNotEquals") == verdict("StringNotLike") == "allow"


def test_tag_matching_is_case_sensitive() -> None:
    text = policy(
        statement(Condition={"StringEquals": {"s3:ExistingObjectTag/Team": "x"}}),
    )
    question = PolicyRequest(
        None, "GetObject", "album/a", {"s3:existingobjecttag/Team": ["x"]}.__getitem__
    )
    assert verdict_of(parse_policy(text, "album"), question) == "allow"


@pytest.mark.parametrize(
    ("change", "public"),
    [
        ({}, True),
        ({"Effect": "Deny"}, False),
        ({"Principal": {"AWS": "DKA"}}, False),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}, False),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}, False),
        ({"Condition": {"IpAddress": {"aws:SourceIp": ["192.0.2.0/24", "0.0.0.0/1"]}}}, True),
        ({"Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}, True),
        ({"Condition": {"StringEquals": {"aws:UserId": "DKA"}}}, False),
        ({"Condition": {"StringLike": {"aws:UserId": "DK*"}}}, True),
        ({"Condition": {"StringEquals": {"aws:UserId": "${aws:userid}"}}}, True),
        ({"Condition": {"StringEquals": {"aws:PrincipalOrgID": "o-1"}}}, False),
        ({"Principal": {"Service": "logging.s3.amazonaws.com"}}, False),
        ({"Condition": {"StringEquals": {"aws:Referer": "https://example.com"}}}, True),
    ],
)
def test_policy_is_public_if_it_allows_anonymous_clients(
    change: dict[str, Any], public: bool
) -> None:
    assert parse_policy(policy(statement(**change)), "album").is_public is public


PATTERNS = st.text("ab*?[]", max_size=8)


@given(pattern=PATTERNS, text=st.text("ab[]", max_size=8))
def test_wildcard_patterns_match_correctly(pattern: str, text: str) -> None:
    parts = ({"*": ".*", "?": "."}.get(char, re.escape(char)) for char in pattern)
    assert matches_pattern(pattern, text) is bool(re.fullmatch("".join(parts), text, re.DOTALL))


def test_no_pattern_is_slow() -> None:
    """A pattern that backtracks would take longer than the test may run."""
    assert not matches_pattern("*a" * 500 + "b?", "a" * 1024)


STATEMENTS = st.builds(
    lambda effect, principal, actions, resources: {
        "Effect": effect,
        "Principal": principal,
        "Action": [f"s3:{name}" for name in actions],
        "Resource": [f"arn:aws:s3:::{name}" for name in resources],
    },
    st.sampled_from(["Allow", "Deny"]),
    st.sampled_from(["*", {"AWS": "DKA"}, {"AWS": ["DKA", "DKB"]}]),
    st.lists(st.sampled_from(ACTIONS), min_size=1),
    st.lists(st.sampled_from(RESOURCES), min_size=1).map(lambda some: ["album", "album/a", *some]),
)


@given(
    st.lists(STATEMENTS, min_size=1, max_size=4),
    st.sampled_from(KEYS),
    st.sampled_from(ACTIONS),
    st.sampled_from(RESOURCES),
)
def test_decision_matches_the_reference_model(
    statements: list[dict[str, Any]], key_id: str | None, action: str, resource: str
) -> None:
    """Any denying statement denies. Without one, any allowing statement allows."""

    def applies(each: dict[str, Any]) -> bool:
        principal = each["Principal"]
        named = principal == "*" or (key_id is not None and key_id in principal["AWS"])
        return (
            named
            and f"s3:{action}" in each["Action"]
            and f"arn:aws:s3:::{resource}" in each["Resource"]
        )

    effects = {each["Effect"] for each in statements if applies(each)}
    expected = "deny" if "Deny" in effects else "allow" if effects else "silent"
    assert ask(policy(*statements), action, resource, key_id) == expected
    assert ask(policy(*reversed(statements)), action, resource, key_id) == expected


@pytest.mark.parametrize(
    ("name", "key_id"), [("user/app", "app"), ("user/a/b/app", "app"), ("group/staff", "ID")]
)
def test_the_refusal_of_a_foreign_arn_names_the_form_that_works(name, key_id):
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::box/*"}
    principal = {"Principal": {"AWS": f"arn:aws:iam::123456789012:{name}"}}
    with pytest.raises(PolicyError, match=f"Write arn:aws:iam:::user/{key_id},"):
        parse_policy(json.dumps({"Statement": [statement | principal]}), "box")
