"""Policies of upload forms."""

import base64
import json
from collections.abc import Mapping
from typing import Any

import pytest

from dynamo.errors import AccessDenied
from dynamo.features.access.rules.post_policy import BadFormPolicy, decode_policy

NOW = 1_798_761_600.0
"""2027-01-01T00:00:00Z"""

FIELDS = {"bucket": "album", "key": "2027/a", "content-type": "image/png", "x-ignore-me": "x"}
CONDITIONS = [{"bucket": "album"}, ["starts-with", "$key", "2027/"]]
TYPE = ["starts-with", "$Content-Type", "image/"]


def encoded(document: Any) -> str:
    return base64.b64encode(json.dumps(document).encode()).decode()


def check(conditions: list[Any], fields: Mapping[str, str] = {}, now: float = NOW) -> None:
    document = {"expiration": "2027-01-01T00:00:10.000Z", "conditions": conditions}
    decode_policy(encoded(document)).check({**FIELDS, **fields}, now)


def test_a_form_that_fits_its_policy_passes() -> None:
    check([*CONDITIONS, TYPE])
    check([{"BUCKET": "album"}, ["EQ", "$KEY", "2027/a"], {"Content-type": "image/png"}])
    check([*CONDITIONS, TYPE, ["eq", "$x-amz-meta-a", "1"]], {"x-amz-meta-a": "1"})
    check([*CONDITIONS, TYPE, ["eq", "$acl", ""], ["content-length-range", 1, 2]])
    check([*CONDITIONS, TYPE], {"key": "2027/a,b", "content-type": "image/png; a=b"})


@pytest.mark.parametrize(
    ("conditions", "why"),
    [
        ([*CONDITIONS], "Extra input fields: content-type"),
        ([CONDITIONS[1], TYPE], "Extra input fields: bucket"),
        ([*CONDITIONS, TYPE, {"acl": "private"}], r'failed: \["eq", "\$acl", "private"\]'),
        ([*CONDITIONS, ["starts-with", "$Content-Type", "text/"]], "failed"),
        ([*CONDITIONS, TYPE, ["ends-with", "$key", "a"]], "failed"),
        ([*CONDITIONS, TYPE, ["eq", "key", "2027/a"]], "failed"),
        ([*CONDITIONS, TYPE, ["content-length-range", "x", 2]], "failed"),
    ],
)
def test_a_form_that_breaks_its_policy_is_rejected(conditions: list[Any], why: str) -> None:
    with pytest.raises(AccessDenied, match=why) as caught:
        check(conditions)
    assert caught.value.code == "form_policy"


def test_a_dollar_and_a_vertical_tab_may_be_escaped() -> None:
    """AWS asks for that, although JSON has no such escapes."""
    text = r'{"expiration": "2027-01-01T00:00:00Z", "conditions": [{"key": "\$a\\$\v"}]}'
    policy = decode_policy(base64.b64encode(text.encode()).decode())
    policy.check({"key": "$a\\$\v"}, NOW)


def test_every_listed_content_type_must_match() -> None:
    check([*CONDITIONS, TYPE], {"content-type": "image/png, image/gif"})
    with pytest.raises(AccessDenied):
        check([*CONDITIONS, TYPE], {"content-type": "image/png, text/html"})


def test_white_space_does_not_lead_out_of_the_signed_prefix() -> None:
    with pytest.raises(AccessDenied):
        check([*CONDITIONS, TYPE], {"key": " 2027/a"})


def test_policy_expires() -> None:
    with pytest.raises(AccessDenied, match="expired"):
        check([*CONDITIONS, TYPE], now=NOW + 11)


@pytest.mark.usefixtures("_other_time_zone")
def test_an_expiration_without_a_zone_is_in_utc() -> None:
    for text in ("2027-01-01T00:00:00", "2027-01-01T01:00:00+01:00"):
        assert decode_policy(encoded({"expiration": text, "conditions": []})).expires == NOW


def test_the_narrowest_range_of_sizes_counts() -> None:
    ranges = [["content-length-range", 1, 90], ["Content-Length-Range", "5", "100"]]
    document = {"expiration": "2027-01-01T00:00:00Z", "conditions": [*CONDITIONS, *ranges]}
    assert decode_policy(encoded(document)).size_range() == (5, 90)
    document["conditions"] = CONDITIONS
    assert decode_policy(encoded(document)).size_range() == (0, None)


@pytest.mark.parametrize(
    "document",
    [
        [],
        {"conditions": CONDITIONS},
        {"expiration": "2027-01-01T00:00:00Z"},
        {"expiration": "soon", "conditions": CONDITIONS},
        {"expiration": "2027-01-01 00:00:00Z", "conditions": CONDITIONS},
        {"expiration": 5, "conditions": CONDITIONS},
        {"expiration": "2027-01-01T00:00:00Z", "conditions": {}},
        {"expiration": "2027-01-01T00:00:00Z", "conditions": [{}]},
        {"expiration": "2027-01-01T00:00:00Z", "conditions": [{"acl": "a", "key": "b"}]},
        {"expiration": "2027-01-01T00:00:00Z", "conditions": [{"acl": 1}]},
        {"expiration": "2027-01-01T00:00:00Z", "conditions": [["eq", "$key"]]},
        {"expiration": "2027-01-01T00:00:00Z", "conditions": CONDITIONS, "more": 1},
    ],
)
def test_malformed_policies_are_rejected(document: Any) -> None:
    with pytest.raises(BadFormPolicy):
        decode_policy(encoded(document))
    with pytest.raises(BadFormPolicy):
        decode_policy("no base64 at all")
