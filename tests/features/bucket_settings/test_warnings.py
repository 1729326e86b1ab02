"""The warnings and refusals of a change, without a cluster."""

import json
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.cli.settings_preview import Preview, preview_change
from dynamo.errors import CallersFault
from dynamo.features.access.rules.grant_review import list_grant_warnings
from dynamo.text.bucket_kinds import S3_PROPERTIES


def policy(effect: str, *prefixes: str) -> dict:
    resources = [f"arn:aws:s3:::b/{prefix}*" for prefix in prefixes]
    statement = {"Effect": effect, "Principal": "*", "Action": "s3:GetObject"}
    return {"policy": json.dumps({"Statement": [statement | {"Resource": resources}]})}


def conditional(operator: str, key: str, value: str, action: str = "s3:GetObject") -> dict:
    statement = {"Effect": "Allow", "Principal": "*", "Action": action, "Resource": "*"}
    return {
        "policy": json.dumps({"Statement": statement | {"Condition": {operator: {key: value}}}})
    }


def expiry(*rules: tuple[str, int]) -> dict:
    return {"expiry": [{"prefix": prefix, "days": days} for prefix, days in rules]}


def lock(mode: str, **period: int) -> dict:
    return VERSIONED | {"default_retention": {"mode": mode, **period}}


def change(old: dict, new: dict) -> Preview:
    return preview_change("b", preview_change("b", None, S3_PROPERTIES | old).state, new)


VERSIONED = {"versioning": "on"}
KEEP_OLD = {"old_versions": {"days": 2}}
RESTRICTED = {"public_access_block": {"restrict_public_buckets": True}}
OFFICE = conditional("IpAddress", "aws:SourceIp", "10.1.0.0/16")
CAMPUS = conditional("IpAddress", "aws:SourceIp", "10.0.0.0/8", "s3:*Object")
ALL_KEYS = conditional("StringEquals", "aws:PrincipalType", "User")
LEGAL_RULE = {
    "ID": "legal",
    "Status": "Enabled",
    "Filter": {"Prefix": "legal/"},
    "NoncurrentVersionExpiration": {"NoncurrentDays": 3650},
}
LEGAL = VERSIONED | {"lifecycle": {"Rules": [LEGAL_RULE]}}


@pytest.mark.parametrize(
    ("old", "new", "kind", "text"),
    [
        (expiry(("", 90)), expiry(("", 9)), "deletes_sooner", "9 days instead of after 90 days"),
        (expiry(("a/", 9)), expiry(("", 9)), "deletes_sooner", "all files after 9 days"),
        (expiry(("", 9)), expiry(("", 9), ("a/", 90)), "deletes_sooner", "earlier one wins"),
        (LEGAL, KEEP_OLD, "deletes_sooner", "but the period for old versions does so after 2"),
        (LEGAL, {"old_versions": {"days": 2, "kept": 5}}, "deletes_sooner", "'legal'"),
        (VERSIONED, {"versioning": "off"}, "deletes_sooner", "cannot be restored"),
        ({}, KEEP_OLD, "no_effect", "--versioning on"),
        ({}, expiry(("tmp/*", 1)), "no_effect", "not a wildcard"),
        (RESTRICTED, {"public": "read"}, "no_effect", "public access block"),
        ({"public": "read"} | policy("Allow", ""), {"public": None}, "no_effect", "stays public"),
        ({}, {"website": {}}, "no_effect", "not public"),
        ({}, {"cors": [{"origins": ["http://ü.de"], "methods": ["GET"]}]}, "no_effect", "Punycode"),
        ({}, {"n": 1}, "lowers_redundancy", "1 replica of each file instead of 3"),
        ({"n": 5}, {"n": None}, "lowers_redundancy", "instead of 5"),
        ({}, {"w": 1}, "lowers_redundancy", "acknowledge"),
        ({"public": "read"}, {"public": "list"}, "opens_more", "list and read"),
        (policy("Allow", "a"), policy("Allow", "a", "c"), "opens_more", "anyone read"),
        ({}, OFFICE, "opens_more", "anyone read without a key, depending on aws:sourceip"),
        (OFFICE, CAMPUS, "opens_more", "anyone read, write and delete without a key"),
        (RESTRICTED, OFFICE, "opens_more", "anyone read without a key"),
        ({}, ALL_KEYS, "opens_more", "every access key read"),
        ({"public": "read"} | OFFICE, {"public": None}, "no_effect", "read under a condition"),
        (ALL_KEYS, {"website": {}}, "no_effect", "not public"),
        (policy("Deny", "a", "c"), policy("Deny", "a"), "opens_more", "Deny"),
        (RESTRICTED | {"public": "read"}, {"public_access_block": None}, "opens_more", "anyone"),
        ({}, lock("COMPLIANCE", years=7), "irreversible", "7 years"),
        (lock("GOVERNANCE", years=1), lock("GOVERNANCE", days=9), "weakens_protection", "9 days"),
        ({"encryption": True}, {"encryption": False}, "weakens_protection", "encrypt"),
    ],
)
def test_risky_change_warns_once(old: dict, new: dict, kind: str, text: str) -> None:
    preview = change(old, new)
    assert kind in [warning.kind for warning in preview.warnings if text in warning.message]
    repetition = preview_change("b", preview.state, new)
    assert (repetition.state, repetition.changes, repetition.warnings) == (preview.state, [], [])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({}, VERSIONED | KEEP_OLD),
        ({}, {"n": 5, "encryption": True, "tags": {"a": "b"}} | RESTRICTED),
        ({"public": "list"}, {"public": "read"}),
        (policy("Deny", "a"), policy("Deny", "a", "c")),
        (OFFICE, {"website": {}}),
        ({"public": "read"} | ALL_KEYS, {"public": None}),
        ({}, conditional("StringEquals", "aws:username", "app")),
        (lock("GOVERNANCE", days=9), lock("GOVERNANCE", years=1)),
    ],
)
def test_safe_change_has_no_warning(old: dict, new: dict) -> None:
    assert change(old, new).warnings == []


@pytest.mark.parametrize(
    ("new", "text"),
    [
        ({"locks": False}, "cannot be disabled"),
        (lock("GOVERNANCE", days=1, years=1), "either days or years"),
        (lock("GOVERNANCE", years=-1), "1 to 100 years"),
        ({"policy": ""}, "send null"),
        ({"public_access_block": {"BlockPublicPolicy": True}}, "unknown field"),
        ({"website": {"index": "a", "moved": {"host": "example.com"}}}, "no pages"),
    ],
)
def test_invalid_change_is_refused(new: dict, text: str) -> None:
    with pytest.raises(CallersFault, match=text):
        change(VERSIONED | {"locks": True}, new)


PREFIXES = ["", "a", "ab", "b"]
RULES = st.lists(st.tuples(st.sampled_from(PREFIXES), st.integers(1, 3)), max_size=3)


@pytest.mark.long
@given(RULES, RULES)
def test_expiry_warns_exactly_if_some_file_is_deleted_sooner(old: list, new: list) -> None:
    def is_deleted(rules: list, key: str, age: int) -> bool:
        return any(key.startswith(prefix) and days <= age for prefix, days in rules)

    files = product(PREFIXES, range(4))
    is_sooner = any(is_deleted(new, *file) > is_deleted(old, *file) for file in files)
    warnings = change(expiry(*old), expiry(*new)).warnings
    assert any("will delete" in warning.message for warning in warnings) == is_sooner


def test_grant_warns_if_its_prefix_is_unlikely_to_match() -> None:
    kinds = [[w.kind for w in list_grant_warnings("b", p)] for p in ("", "a/", "a", "a/*", "/a/")]
    assert kinds == [[], [], [], ["no_effect"], ["no_effect"]]


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ({"cors": [{"origins": ["https://a.test "], "methods": ["GET"]}]}, "No browser sends"),
        ({"expiry": [{"prefix": "“logs/”", "days": 1}]}, "has quotation marks"),
        ({"expiry": [{"prefix": "logs/ ", "days": 1}]}, "has a space"),
        ({"expiry": [{"prefix": "logs/\u200b", "days": 1}]}, "U+200B"),
    ],
)
def test_a_mistyped_origin_or_prefix_gives_a_warning(body, words):
    [warning] = preview_change("box", None, body).warnings
    assert (warning.kind, words in warning.message) == ("no_effect", True)
