"""CORS rules: which web pages may use a bucket."""

from __future__ import annotations

import pytest

from dynamo.features.access.rules.cors import CorsRule, decode_rules, encode_rules, find_rule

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
    own = dict(RULES[0].response_headers("https://a.example.com", allows_credentials=True))
    assert own["Access-Control-Allow-Origin"] == "https://a.example.com"
    assert own["Access-Control-Allow-Credentials"] == "true"
    for_all = dict(RULES[1].response_headers("https://a.example.com", allows_credentials=True))
    assert for_all["Access-Control-Allow-Origin"] == "*"
    assert "Access-Control-Allow-Credentials" not in for_all


def test_rules_are_stored_as_text() -> None:
    assert decode_rules(encode_rules(RULES)) == RULES
    assert decode_rules("") == decode_rules("what a newer release wrote") == ()
