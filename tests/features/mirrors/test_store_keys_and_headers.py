"""Tests of how keys, regions and headers are spelled for other stores."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.s3_client.header_encoding import (
    decode_value,
    encode_ascii,
    is_plain,
    is_same_header,
)
from dynamo.features.s3_client.signing import guess_region
from dynamo.text.keys import parse_store_credentials
from dynamo.text.urls import parse_url


@pytest.mark.parametrize(
    "text",
    [
        '{"Version": 1, "AccessKeyId": "a.b", "SecretAccessKey": "c", "SessionToken": "d"}',
        '{"Credentials": {"AccessKeyId": "a.b", "SecretAccessKey": "c", "SessionToken": "d"}}',
        '{"result": {"accessKeyId": "a.b", "secretAccessKey": "c", "sessionToken": "d"}}',
    ],
)
def test_a_temporary_key_is_read_as_stores_hand_it_out(text):
    assert parse_store_credentials(text) == ("a.b", "c", "d")


@pytest.mark.parametrize("text", ["{", '{"AccessKeyId": "a", "SecretAccessKey": 1}'])
def test_json_without_a_key_is_rejected(text):
    with pytest.raises(ValueError, match="give JSON with AccessKeyId"):
        parse_store_credentials(text)


@pytest.mark.parametrize(
    ("host", "region"),
    [
        ("s3.eu-west-1.amazonaws.com", "eu-west-1"),
        ("s3-fips.dualstack.us-gov-east-1.amazonaws.com", "us-gov-east-1"),
        ("bucket.vpce-1a.s3.ap-south-1.vpce.amazonaws.com", "ap-south-1"),
        ("s3.eu-central-003.backblazeb2.com", "eu-central-003"),
        ("s3.amazonaws.com", "us-east-1"),
        ("s3.eu-west-1.example.com", "us-east-1"),
    ],
)
def test_the_region_is_read_from_the_host_unless_one_is_given(host, region):
    url = parse_url(f"https://{host}")
    assert (guess_region(url, "us-east-1"), guess_region(url, "own")) == (region, "own")


@given(st.text(st.characters(codec="utf-8", exclude_characters="\r\n\0"), max_size=80))
def test_any_header_has_an_ascii_encoding_and_metadata_round_trips(text):
    value = text.encode()
    for name in (b"content-disposition", b"x-amz-meta-a"):
        plain = encode_ascii(name, value)
        assert is_plain(plain)
        assert is_same_header(name, value, plain)
    assert "=?" in text or decode_value(b"x-amz-meta-a", plain) == text
