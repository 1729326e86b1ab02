"""The comparisons of policy conditions, and the variables in policy strings."""

import pytest

from dynamo.features.access.rules.patterns import bind_variable, fill_variables, strip_from_wildcard
from dynamo.features.access.rules.policy_conditions import (
    PolicyError,
    parse_conditions,
    parse_timestamp,
)

KEY = "aws:referer"


def condition(operator, value, key=KEY):
    (parsed,) = parse_conditions({operator: {key: value}})
    return parsed


@pytest.mark.parametrize(
    ("operator", "listed", "sent", "holds"),
    [
        ("StringEquals", "${aws:username}", ["app"], True),
        ("StringEquals", "${aws:username}", ["other"], False),
        ("StringEqualsIgnoreCase", "${aws:useragent}", ["app"], False),
        ("ForAnyValue:StringNotEquals", "a", [], False),
        ("NumericEquals", [1, 2], ["2"], True),
        ("StringEquals", [True], ["true"], True),
        ("ArnLike", "arn:*:s3:::a*", ["arn:aws:s3:::a:b:c"], True),
        ("ArnLike", "arn:aws:s3:::*:b", ["arn:aws:s3:::a:a:b"], True),
        ("ArnLike", "arn:*:s3:::a", ["arn:aws:x:s3:::a"], False),
        ("IpAddress", "192.0.2.9/24", ["192.0.2.1"], True),
        ("IpAddress", "0.0.0.0/0", ["unknown"], False),
    ],
)
def test_comparisons(operator, listed, sent, holds):
    values = {KEY: sent, "aws:username": ["app"]}
    assert condition(operator, listed).holds(lambda key: values.get(key, ())) == holds


@pytest.mark.parametrize(
    "element", [{"Bool": {}}, {"Bool": "a"}, {"Null": {KEY: "no"}}, {"Null": {KEY: [True, False]}}]
)
def test_an_incomplete_condition_is_refused(element):
    with pytest.raises(PolicyError):
        parse_conditions(element)


@pytest.mark.parametrize(
    ("operator", "key", "value", "restricts"),
    [
        ("StringEquals", "aws:userid", "X*", True),
        ("StringLike", "aws:userid", "X", True),
        ("StringEqualsIfExists", "aws:userid", "app", False),
        ("ForAnyValue:StringNotEquals", "aws:userid", "app", False),
        ("IpAddress", "aws:sourceip", "8.0.0.0/8", True),
        ("IpAddress", "aws:sourceip", "8.0.0.0/7", False),
    ],
)
def test_only_fixed_clients_and_narrow_networks_restrict(operator, key, value, restricts):
    assert condition(operator, value, key).restricts_clients == restricts


def test_a_part_of_a_claim_decides_no_wildcard_and_no_variable():
    assert not condition("StringLike", "a?", "jwt:groups").compares_whole_values
    assert condition("StringEquals", "${jwt:sub}", "jwt:groups").decide_by_subset(("a",)) is None
    assert condition("StringNotEquals", "a", "jwt:groups").decide_by_subset(()) is None
    assert condition("StringNotEquals", "${jwt:sub}", "jwt:groups").decide_by_subset(("a",)) is None
    assert condition("Null", "true", "jwt:groups").decide_by_subset(()) is None


@pytest.mark.usefixtures("_other_time_zone")
def test_a_time_without_a_zone_is_in_utc():
    texts = ("60", "60.0", "1970-01-01T00:01:00", "1970-01-01T01:01:00+01:00")
    assert set(map(parse_timestamp, texts)) == {60}


def test_binding_one_variable_keeps_the_others():
    text = "a/${jwt:groups}/${jwt:sub}/${jwt:groups}/z"
    assert bind_variable(text, "jwt:groups", ("g",)) == "a/g/${jwt:sub}/g/z"


def test_a_wildcard_inside_a_variable_is_none():
    assert strip_from_wildcard("a/${*}/${jwt:sub, '?'}/*.txt") == "a/${*}/${jwt:sub, '?'}/"


def test_only_a_claim_is_made_one_path_segment():
    assert fill_variables("${jwt:sub} ${s3:prefix}", lambda _: ["a/b"]) == "a%2Fb a/b"
