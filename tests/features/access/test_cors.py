"""CORS rules: which web pages may use a bucket."""

import pytest
from msgspec.structs import replace

from dynamo.api.settings import CorsRule
from dynamo.features.access.rules.cors import (
    InvalidCors,
    decode_rules,
    encode_json_rules,
    encode_rules,
    find_rule,
    response_headers_of,
)

RULES = (
    CorsRule(("https://*.example.com",), ("GET", "PUT"), ("x-amz-*", "ETag"), ("ETag",), 60, "own"),
    CorsRule(("*",), ("GET",)),
)


@pytest.mark.parametrize(
    ("origin", "method", "headers", "rule"),
    [
        ("https://a.example.com", "PUT", ("X-Amz-Date", "etag"), 0),
        ("https://a.example.com", "PUT", ("cookie",), None),
        ("https://a.example.com", "DELETE", (), None),
        ("https://example.com", "PUT", (), None),
        ("https://example.com", "GET", (), 1),
        ("https://example.com", "GET", ("x-amz-date",), None),
    ],
)
def test_first_matching_rule_applies(
    origin: str, method: str, headers: tuple[str, ...], rule: int | None
) -> None:
    found = find_rule(RULES, origin, method, headers)
    assert found is (None if rule is None else RULES[rule])


def test_credentials_are_only_for_named_origins() -> None:
    own = dict(response_headers_of(RULES[0], "https://a.example.com", allows_credentials=True))
    assert own["Access-Control-Allow-Origin"] == "https://a.example.com"
    assert own["Access-Control-Allow-Credentials"] == "true"
    for_all = dict(response_headers_of(RULES[1], "https://a.example.com", allows_credentials=True))
    assert for_all["Access-Control-Allow-Origin"] == "*"
    assert "Access-Control-Allow-Credentials" not in for_all


def test_rules_are_stored_as_text() -> None:
    assert decode_rules(encode_rules(RULES)) == RULES
    assert decode_rules("") == decode_rules("what a newer release wrote") == ()


def test_a_response_allows_what_the_rule_names() -> None:
    rule = replace(RULES[0], exposed=("ETag", "Date"))
    assert response_headers_of(rule, "https://a.example.com", allows_credentials=False) == [
        ("Access-Control-Allow-Origin", "https://a.example.com"),
        ("Access-Control-Allow-Methods", "GET, PUT"),
        ("Access-Control-Expose-Headers", "ETag, Date"),
        ("Access-Control-Max-Age", "60"),
    ]


def changed(**changes) -> tuple[CorsRule, ...]:
    return (replace(RULES[0], **changes),)


@pytest.mark.parametrize(
    "rules", [RULES * 50, changed(id="i" * 255, max_age_s=0), changed(max_age_s=999_999_999)]
)
def test_rules_at_the_limits_are_accepted(rules) -> None:
    assert decode_rules(encode_json_rules(rules)) == rules


@pytest.mark.parametrize(
    ("rules", "s3_code", "why"),
    [
        ((), "MalformedXML", "1 to 100"),
        (RULES[:1] * 101, "MalformedXML", "1 to 100"),
        (changed(origins=()), "MalformedXML", "needs allowed"),
        (changed(methods=()), "MalformedXML", "needs allowed"),
        (changed(max_age_s=-1), "MalformedXML", "maximum age"),
        (changed(methods=("PATCH",)), "InvalidRequest", "unsupported"),
        (changed(origins=("*.*",)), "InvalidRequest", "more than one"),
        (changed(exposed=("x-*",)), "InvalidRequest", "cannot contain"),
        (changed(id="i" * 256), "InvalidRequest", "The ID"),
        (changed(headers=("a\n",)), "InvalidRequest", "printable"),
    ],
)
def test_other_rules_are_rejected(rules, s3_code, why) -> None:
    with pytest.raises(InvalidCors, match=why) as caught:
        encode_json_rules(rules)
    assert (caught.value.code, caught.value.s3_code) == ("bad_settings", s3_code)
